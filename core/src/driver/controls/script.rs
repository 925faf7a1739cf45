//! Sends the scripts of the job controls, and matches the replies with their senders.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use super::io::Tag;
use crate::command::Command;
use crate::driver::message::Fault;
use crate::engine::Engine;
use crate::id::{BrokerId, OpId};
use crate::op::{Call, OpError, Outcome};
use crate::reply::Reply;
use crate::time::{Mono, Now};

pub(in crate::driver) fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

/// The integers of a script's reply, up to its first other item.
pub(in crate::driver) fn numbers(reply: &Reply) -> Vec<u64> {
    let items = reply.view().items().into_iter().flatten();
    items.map_while(|item| u64::try_from(item.as_int()?).ok()).collect()
}

/// The outcome of a script.
pub(super) struct Response {
    pub(super) broker: BrokerId,
    pub(super) sent: Mono,
    pub(super) result: Result<Reply, Fault>,
}

/// The scripts that await a reply, each with a tag that identifies its sender. They bypass the client's send backlog.
#[derive(Default)]
pub(super) struct Calls {
    pending: BTreeMap<OpId, Pending>,
    finished: VecDeque<(Tag, Response)>,
}

struct Pending {
    tag: Tag,
    broker: BrokerId,
    sent: Mono,
}

impl Calls {
    pub(super) fn send(&mut self, engine: &mut Engine, now: Now, broker: BrokerId, command: Command, tag: Tag) {
        let op = match tag {
            Tag::Records(_) => engine.submit_with_settlements(now, Call { broker, command }),
            _ => engine.submit(now, Call { broker, command }).ok(),
        };
        match op {
            Some(op) => drop(self.pending.insert(op, Pending { tag, broker, sent: now.mono })),
            None => {
                self.finished.push_back((tag, Response { broker, sent: now.mono, result: Err(Fault::Unavailable) }))
            }
        }
    }

    pub(super) fn awaits(&self, op: OpId) -> bool {
        self.pending.contains_key(&op)
    }

    pub(super) fn on_done(&mut self, engine: &Engine, op: OpId, result: Result<Outcome, OpError>) {
        let Some(Pending { tag, broker, sent }) = self.pending.remove(&op) else { return };
        let result = match result {
            Ok(Outcome::Reply(reply)) => Ok(reply),
            // After a transient error, the engine reports the broker as unavailable and waits for it.
            Err(OpError::Refused(refused)) if !refused.error.class().is_transient() || engine.is_ready(broker) => {
                Err(Fault::Refused(refused))
            }
            _ => Err(Fault::Unavailable),
        };
        self.finished.push_back((tag, Response { broker, sent, result }));
    }

    pub(super) fn next_finished(&mut self) -> Option<(Tag, Response)> {
        self.finished.pop_front()
    }

    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }
}
