//! A caller's state on one broker: its reply lists and unsent requests.
//!
//! One connection reads the replies of all calls. Replies share one list, the *inbox*, and carry the id of their call,
//! so thousands of concurrent calls cost as much as one. Servers of other systems do not repeat the id. For them each
//! call has its own list, a *channel*, and one `BLPOP` waits on the inbox and all channels.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use crate::command::Command;
use crate::command::list::OnList;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, CallId, SubId};
use crate::key::Key;
use crate::time::Mono;

/// The initial and maximum number of replies in one read, and its approximate maximum size.
const FIRST: usize = 16;
const MAX_BATCH: usize = 256;
const MAX_BYTES: usize = 4 << 20;
/// The maximum number of requests in one command.
const MAX_REQUESTS: usize = 64;
/// A request of this size is sent without waiting for others.
const LARGE: usize = 16 << 10;
/// The longest blocking read while there are channels. A channel that is added just as a read starts is not read until
/// that read ends.
const BLOCK_WITH_CHANNELS: Duration = Duration::from_millis(250);

/// A caller's state on one broker.
#[derive(Debug)]
pub(super) struct CallerSession {
    pub(super) at: Endpoint,
    /// The read connection was requested.
    pub(super) opened: bool,
    /// The read connection is up.
    pub(super) read_up: bool,
    /// The first connection attempt counts as failed from this time.
    pub(super) connect_by: Mono,
    pub(super) inbox: Key,
    channels: BTreeMap<Key, CallId>,
    /// The number of open calls on this broker.
    pub(super) calls: u32,
    /// The requests that are not sent yet.
    pub(super) placed: Vec<Placed>,
    read: Option<Read>,
    /// The end of the backoff after a read was refused.
    pub(super) backoff_until: Option<Mono>,
    /// A decaying maximum of recent reply sizes, which limits the size of the next read.
    longest: usize,
}

/// A request and its destination list.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) call: CallId,
    pub(super) list: Key,
    pub(super) request: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// A blocking read on the inbox and all channels.
    Waits,
    /// A blocking read that lacks a channel added since it started.
    WaitsIncomplete,
    /// A non-blocking read of several replies from the inbox.
    Takes,
}

impl CallerSession {
    /// Whether replies cannot be read from the broker, so that a call placed there would probably time out.
    pub(super) fn is_unreadable(&self, now: Mono) -> bool {
        self.backoff_until.is_some() || (!self.read_up && self.connect_by <= now)
    }

    pub(super) fn new(at: Endpoint, inbox: Key) -> Self {
        Self {
            at,
            opened: false,
            read_up: false,
            connect_by: Mono::NEVER,
            inbox,
            channels: BTreeMap::new(),
            calls: 0,
            placed: Vec::new(),
            read: None,
            backoff_until: None,
            longest: MAX_BYTES / FIRST,
        }
    }

    /// Whether the unsent requests fill a command.
    pub(super) fn has_enough(&self) -> bool {
        let is_large = |placed: &Placed| placed.request.len() >= LARGE;
        self.placed.len() >= MAX_REQUESTS || self.placed.last().is_some_and(is_large)
    }

    pub(super) fn add_channel(&mut self, channel: Key, call: CallId) {
        self.channels.insert(channel, call);
        if self.read == Some(Read::Waits) {
            self.read = Some(Read::WaitsIncomplete);
        }
    }

    pub(super) fn remove_channel(&mut self, channel: &Key) {
        self.channels.remove(channel);
    }

    /// The call that owns a channel.
    pub(super) fn caller_at(&self, channel: &[u8]) -> Option<CallId> {
        self.channels.get(&Key::from(core::str::from_utf8(channel).ok()?)).copied()
    }

    /// Whether the read connection is up and has no outstanding read.
    pub(super) fn is_free(&self) -> bool {
        self.read_up && self.read.is_none()
    }

    /// Ends the outstanding read. Returns whether it was a non-blocking one.
    pub(super) fn end_read(&mut self) -> bool {
        self.read.take() == Some(Read::Takes)
    }

    /// Ends a read that got no reply. The reply may have been too large to receive, so the next read is smaller.
    pub(super) fn lose_read(&mut self) {
        if self.end_read() {
            self.longest = self.longest.saturating_mul(4).min(MAX_BYTES);
        }
    }

    /// Records the size of the largest reply of a read.
    pub(super) fn note_longest(&mut self, bytes: usize) {
        self.longest = bytes.max(self.longest - self.longest / 4);
    }

    /// Starts a read for replies if there are open calls. `more` means that replies may already be waiting.
    pub(super) fn listen(&mut self, broker: BrokerId, more: bool, cx: &mut Cx<'_>) {
        if self.calls == 0 || !self.read_up || self.backoff_until.is_some() {
            return;
        }
        let sub = SubId::CALLER;
        if self.read == Some(Read::WaitsIncomplete) {
            // Unblock the read, so that the next one includes all channels.
            self.read = Some(Read::Waits);
            return cx.effect(Effect::Unblock { sub, broker });
        }
        if self.read.is_some() {
            return;
        }
        let command = if more {
            let most = (MAX_BYTES / self.longest.max(1)).clamp(1, MAX_BATCH);
            OnList::LeftMany(self.inbox.clone(), u32::try_from(most).unwrap_or(u32::MAX))
        } else {
            let longest = if self.channels.is_empty() { Duration::MAX } else { BLOCK_WITH_CHANNELS };
            let block_ms = u32::try_from(cx.config.timing.block.min(longest).as_millis()).unwrap_or(u32::MAX);
            let from: Vec<Key> = core::iter::once(&self.inbox).chain(self.channels.keys()).cloned().collect();
            OnList::Left { from, block_ms }
        };
        self.read = Some(if more { Read::Takes } else { Read::Waits });
        cx.effect(Effect::ReaderCommand { sub, broker, command: Command::List(command), route: Route::Replies });
    }
}
