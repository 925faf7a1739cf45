//! What a drain notes on its broker, so that a repeated drain can finish the work that keeps keys in order.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Broker;
use crate::driver::admin::{parse, word, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::reply::Reply;
use crate::script::Lua;

pub(super) enum Note {
    /// The group is held on the other brokers, and on this one too if `source`.
    Hold { topic: String, group: String, source: bool },
    /// Moved messages may follow newer ones in a stream of the target with this seed.
    Sort { topic: String, target: u64, stream: Key },
}

impl Note {
    fn encode(&self) -> (String, &str) {
        match self {
            Self::Hold { topic, group, source } => {
                (format!("hold {topic} {group}"), if *source { "all" } else { "others" })
            }
            Self::Sort { topic, target, stream } => (format!("sort {target} {}", stream.as_str()), topic),
        }
    }

    fn decode((field, value): (&str, &str)) -> Option<Self> {
        match field.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["hold", topic, group] => {
                Some(Self::Hold { topic: topic.into(), group: group.into(), source: value == "all" })
            }
            ["sort", target, stream] => {
                Some(Self::Sort { topic: value.into(), target: target.parse().ok()?, stream: stream.into() })
            }
            _ => None,
        }
    }
}

impl Broker {
    pub(super) async fn notes(&self) -> Result<Vec<Note>, Error> {
        let notes = |reply: &Reply| Some(parse::pairs(reply)?.into_iter().filter_map(Note::decode).collect());
        self.read(words(["HGETALL", key::DRAIN_NOTES]), notes).await
    }

    /// Writes a note if the work `is_open`, and otherwise deletes it.
    pub(super) async fn note(&self, note: &Note, is_open: bool) -> Result<(), Error> {
        let (field, value) = note.encode();
        let args = [word(field), word(if is_open { value } else { "" })];
        self.read(Lua::NoteOrder.call(&[key::DRAIN_NOTES.into()], args), parse::any).await
    }
}
