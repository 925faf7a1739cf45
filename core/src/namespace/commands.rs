//! Adds the prefix to the keys and connection names of an outgoing command.

use alloc::string::ToString;
use alloc::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::{Names, Namespace, raw};
use crate::command::Command;
use crate::command::list::OnList;
use crate::key::{self, Key};

impl Namespace {
    /// Rewrites a command for the server, and returns where its reply will have prefixed names.
    #[inline(never)]
    pub(crate) fn add_prefix(&mut self, command: &mut Command) -> Option<Names> {
        match command {
            Command::Add(add) => self.prefix_key(&mut add.key),
            Command::Ack(ack) => self.prefix_key(&mut ack.key),
            Command::Consumers(key, _) => self.prefix_key(key),
            Command::Eval(eval, _) => self.prefix_keys(&mut Arc::make_mut(eval).keys),
            Command::ReadGroup(read) => {
                self.prefix_keys(&mut read.keys);
                return Some(Names::Streams);
            }
            Command::Read(read) => {
                self.prefix_keys(read.from.iter_mut().map(|(key, _)| key));
                return Some(Names::Streams);
            }
            Command::List(command) => return self.prefix_list(command),
            Command::Raw(words) => return raw::add_prefix(&self.prefix, words),
            Command::Hello(hello) => hello.name = self.prefixed(&hello.name).into(),
            Command::SetName(name) => *name = self.prefixed(name).into(),
            // These two variants have no field for their key.
            Command::NameStore(id) => {
                let id = Uuid::from_bytes(**id).to_string();
                *command = raw_command(&["SET", self.prefixed(key::STORE), &id, "NX"]);
            }
            Command::ReadStore => *command = raw_command(&["GET", self.prefixed(key::STORE)]),
            Command::Auth(_)
            | Command::ClientId
            | Command::Info
            | Command::Ping
            | Command::Time
            | Command::Unblock(_)
            | Command::Kill(_) => {}
        }
        None
    }

    fn prefix_list(&mut self, command: &mut OnList) -> Option<Names> {
        match command {
            OnList::Push(list, _) | OnList::LeftMany(list, _) => self.prefix_key(list),
            OnList::Take { from, to, .. } | OnList::TakeLeft { from, to, .. } => self.prefix_keys([from, to]),
            OnList::Delete(keys) => self.prefix_keys(keys),
            OnList::Pop { from, .. } => {
                self.prefix_key(from);
                return Some(Names::First);
            }
            OnList::Left { from, .. } => {
                self.prefix_keys(from);
                return Some(Names::First);
            }
        }
        None
    }

    fn prefix_keys<'a>(&mut self, keys: impl IntoIterator<Item = &'a mut Key>) {
        keys.into_iter().for_each(|key| self.prefix_key(key));
    }

    fn prefix_key(&mut self, key: &mut Key) {
        *key = self.prefixed(key.as_str()).into();
    }
}

fn raw_command(words: &[&str]) -> Command {
    Command::Raw(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}
