//! Lua scripts outside the closed [`Script`](crate::script::Script) enum, which the driver sends with `EVALSHA`.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::io::Tag;
use crate::command::Command;
use crate::engine::Engine;
use crate::id::{BrokerId, OpId};
use crate::key::Key;
use crate::op::{Call, OpError, Outcome};
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;
use crate::send::Refused;
use crate::time::{Mono, Now};

impl Lua {
    pub(in crate::driver) fn cached_call(self, keys: &[Key], args: impl IntoIterator<Item = Bytes>) -> ScriptCall {
        let keys_words = keys.iter().map(|key| Bytes::copy_from_slice(key.as_str().as_bytes()));
        ScriptCall { script: self, words: [word(keys.len())].into_iter().chain(keys_words).chain(args).collect() }
    }
}

/// A script with its keys and arguments.
pub(crate) struct ScriptCall {
    script: Lua,
    words: Vec<Bytes>,
}

impl ScriptCall {
    /// `EVALSHA` if the broker has the script, and otherwise `EVAL`.
    pub(in crate::driver) fn command(&self, is_loaded: bool) -> Command {
        let head = if is_loaded { ["EVALSHA", self.script.sha1()] } else { ["EVAL", self.script.text()] };
        Command::Raw(head.map(Bytes::from).into_iter().chain(self.words.iter().cloned()).collect())
    }
}

impl fmt::Debug for ScriptCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.script.sha1())
    }
}

pub(in crate::driver) fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

/// The integers of a script's reply, up to its first other item.
pub(super) fn numbers(reply: &Reply) -> Vec<u64> {
    let items = reply.view().items().into_iter().flatten();
    items.map_while(|item| u64::try_from(item.as_int()?).ok()).collect()
}

/// Why a script has no reply.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The broker is not ready, or the connection was lost. The script may have run.
    Unavailable,
    Refused(alloc::boxed::Box<Refused>),
}

/// The outcome of a script.
pub(super) struct Response {
    pub(super) broker: BrokerId,
    pub(super) sent: Mono,
    pub(super) result: Result<Reply, Fault>,
}

/// The scripts that await a reply, each with a tag that identifies its sender. They bypass the client's send backlog.
pub(super) struct Calls {
    pending: BTreeMap<OpId, Pending>,
    finished: VecDeque<(Tag, Response)>,
    /// The scripts that each broker has run. Others are sent as text, because a repeat after `NOSCRIPT` changes the order.
    loaded: BTreeSet<(BrokerId, &'static str)>,
}

struct Pending {
    tag: Tag,
    broker: BrokerId,
    sent: Mono,
    call: ScriptCall,
}

impl Calls {
    pub(super) fn new() -> Self {
        Self { pending: BTreeMap::new(), finished: VecDeque::new(), loaded: BTreeSet::new() }
    }

    pub(super) fn send(&mut self, engine: &mut Engine, now: Now, broker: BrokerId, call: ScriptCall, tag: Tag) {
        let command = call.command(self.loaded.contains(&(broker, call.script.sha1())));
        let op = match tag {
            Tag::Records(_) => engine.submit_with_settlements(now, Call { broker, command }),
            _ => engine.submit(now, Call { broker, command }).ok(),
        };
        match op {
            Some(op) => drop(self.pending.insert(op, Pending { tag, broker, sent: now.mono, call })),
            None => {
                self.finished.push_back((tag, Response { broker, sent: now.mono, result: Err(Fault::Unavailable) }))
            }
        }
    }

    pub(super) fn awaits(&self, op: OpId) -> bool {
        self.pending.contains_key(&op)
    }

    pub(super) fn on_done(&mut self, engine: &mut Engine, now: Now, op: OpId, result: Result<Outcome, OpError>) {
        let Some(Pending { tag, broker, sent, call }) = self.pending.remove(&op) else { return };
        let result = match result {
            Ok(Outcome::Reply(reply)) => {
                self.loaded.insert((broker, call.script.sha1()));
                Ok(reply)
            }
            Err(OpError::Refused(refused)) if refused.error.class() == ErrorClass::NoScript => {
                self.loaded.retain(|(of, _)| *of != broker);
                return self.send(engine, now, broker, call, tag);
            }
            // After a transient error, the engine reports the broker as unavailable and waits for it.
            Err(OpError::Refused(refused)) if !refused.error.class().is_transient() || engine.is_ready(broker) => {
                Err(Fault::Refused(refused))
            }
            _ => Err(Fault::Unavailable),
        };
        self.finished.push_back((tag, Response { broker, sent, result }));
    }

    /// Forgets the loaded scripts, because a server may have restarted or been replaced.
    pub(super) fn on_fleet_changed(&mut self) {
        self.loaded.clear();
    }

    pub(super) fn next_finished(&mut self) -> Option<(Tag, Response)> {
        self.finished.pop_front()
    }

    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }
}
