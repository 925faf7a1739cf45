//! Connections that wait for keys: parked, served in the order they came, timed out.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::call::{Block, Stop};
use super::client::Blocked;
use super::commands::Command;
use super::execute::Mode;
use super::{Broker, ClientId, Out, ServerTime, Value};

impl Broker {
    /// Times out blocked commands. If a client receives expiry notifications, also removes expired keys; otherwise a
    /// key is removed only when it is accessed.
    pub fn tick(&mut self, at: ServerTime, out: &mut Vec<Out>) {
        if self.tells_of_expiry() {
            self.db.purge(at);
            self.tell_of_expired();
        }
        out.append(&mut self.pending);
        let over: Vec<ClientId> =
            self.deadlines.range(..=(at.0, ClientId(u64::MAX))).map(|(_, client)| *client).collect();
        for client in over {
            if let Some(blocked) = self.unpark(client) {
                out.push(Out::Reply(client, blocked.block.otherwise));
            }
        }
    }

    /// The time at which to call [`Self::tick`] next: the earliest timeout, rounded up to the server's tick interval. A
    /// time in the past means that output is already waiting.
    #[must_use]
    pub fn next_tick(&self) -> Option<ServerTime> {
        if !self.pending.is_empty() {
            return Some(ServerTime(0));
        }
        let over = self.deadlines.first().map(|(due_us, _)| *due_us);
        let expiries = self.db.items.values().filter(|_| self.tells_of_expiry()).filter_map(|item| item.expires_ms);
        let expired = expiries.min().map(|ms| self.next_beat(u64::try_from(ms).unwrap_or(0).saturating_mul(1_000)));
        over.into_iter().chain(expired).min().map(ServerTime)
    }

    /// Runs a `WAIT` whose outcome the caller knows: the connection gets `reply` after `blocks_us`. The model has no
    /// replicas of its own, so [`execute`](Self::execute) does not know the command.
    #[doc(hidden)]
    pub fn wait_for_replicas(
        &mut self,
        at: ServerTime,
        client: ClientId,
        blocks_us: u64,
        reply: Value,
        out: &mut Vec<Out>,
    ) {
        static WAIT: Command = Command::container("WAIT");
        let Some(state) = self.clients.get_mut(&client) else { return };
        if self.condition.read_only {
            out.push(Out::Reply(client, Value::error("ERR WAIT cannot be used with replica instances.")));
        } else if blocks_us == 0 {
            out.push(Out::Reply(client, reply));
        } else {
            let block =
                Block { keys: Vec::new(), timeout_ms: blocks_us.div_ceil(1_000), args: Vec::new(), otherwise: reply };
            state.blocked = Some(Box::new(Blocked { command: &WAIT, block, due_us: Some(at.0 + blocks_us) }));
            self.deadlines.insert((at.0 + blocks_us, client));
        }
    }

    /// A number that increases with every change to the data.
    #[doc(hidden)]
    pub fn write_count(&self) -> u64 {
        self.db.dirty
    }

    /// When the server looks after what is due then.
    fn next_beat(&self, due_us: u64) -> u64 {
        let beat = self.profile.tick_us.max(1);
        due_us.div_ceil(beat).saturating_mul(beat)
    }

    /// A command has to wait.
    pub(super) fn park(&mut self, at: ServerTime, client: ClientId, command: &'static Command, block: Block) {
        let end_us = at.0.saturating_add(block.timeout_ms.saturating_mul(1_000));
        let due_us = (block.timeout_ms > 0).then(|| self.next_beat(end_us));
        let Some(state) = self.clients.get_mut(&client) else { return };
        for key in block.keys.iter().collect::<BTreeSet<_>>() {
            self.waiting.entry(key.clone()).or_default().push_back(client);
        }
        state.blocked = Some(Box::new(Blocked { command, block, due_us }));
        self.deadlines.extend(due_us.map(|due_us| (due_us, client)));
    }

    /// A wait ends, whatever the reason.
    pub(super) fn unpark(&mut self, client: ClientId) -> Option<Blocked> {
        let blocked = self.clients.get_mut(&client)?.blocked.take()?;
        if let Some(due_us) = blocked.due_us {
            self.deadlines.remove(&(due_us, client));
        }
        for key in &blocked.block.keys {
            if let Some(queue) = self.waiting.get_mut(key) {
                queue.retain(|other| *other != client);
                if queue.is_empty() {
                    self.waiting.remove(key);
                }
            }
        }
        Some(*blocked)
    }

    /// Serves whoever waits for keys that became ready, in the order in which they did. Serving one may make others
    /// ready.
    pub(super) fn serve(&mut self, at: ServerTime, out: &mut Vec<Out>) {
        while !self.db.ready.is_empty() {
            if self.waiting.is_empty() {
                self.db.ready.clear();
                return;
            }
            let mut seen = BTreeSet::new();
            for key in std::mem::take(&mut self.db.ready) {
                if seen.insert(key.clone()) {
                    self.serve_key(at, &key, out);
                }
            }
        }
    }

    fn serve_key(&mut self, at: ServerTime, key: &Bytes, out: &mut Vec<Out>) {
        let Some(queue) = self.waiting.get(key) else { return };
        for client in queue.clone() {
            let Some(Blocked { command, block, due_us }) =
                self.clients.get_mut(&client).and_then(|state| state.blocked.take()).map(|blocked| *blocked)
            else {
                continue;
            };
            let mode = Mode { may_block: true, in_script: false, ready: Some(key) };
            let reaction = self.call(at, client, command, &block.args, mode);
            self.flush_effects(at);
            let restored = Box::new(Blocked { command, block, due_us });
            if let Some(state) = self.clients.get_mut(&client) {
                state.blocked = Some(restored);
            }
            let reply = match reaction {
                // Nothing for this one. It keeps its place.
                Err(Stop::Block(_)) => continue,
                Ok(value) => value,
                Err(Stop::Error(text)) => Value::Error(text),
            };
            self.unpark(client);
            out.append(&mut self.pending);
            out.push(Out::Reply(client, reply));
        }
    }
}
