//! Where answers that come through one broker are waited for: one connection, however many calls are under way.
//!
//! Answers share a list, the *inbox*, and name their calls. Servers of other systems name none: for them a call has a list
//! of its own, its *channel*, and all channels are waited for together with the inbox.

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

/// Answers that are taken at once, at first and at most, and about how many bytes.
const FIRST: usize = 16;
const MOST: usize = 256;
const MOST_BYTES: usize = 4 << 20;
/// Requests that leave as one command.
const TOGETHER: usize = 64;
/// One of so many bytes waits for no others.
const LARGE: usize = 16 << 10;
/// The longest wait while there are channels: a call that begins just as a wait does is not heard of before it ends.
const BLOCK_WITH_CHANNELS: Duration = Duration::from_millis(250);

/// What a process knows of one broker as a caller.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) at: Endpoint,
    /// A connection to wait on was asked for.
    pub(super) opened: bool,
    /// It is there.
    pub(super) lane: bool,
    /// The first connection attempt counts as failed from this time.
    pub(super) connect_by: Mono,
    pub(super) inbox: Key,
    channels: BTreeMap<Key, CallId>,
    /// Calls that are under way there.
    pub(super) calls: u32,
    /// … and of these, those whose requests are about to leave.
    pub(super) placed: Vec<Placed>,
    read: Option<Read>,
    /// It refuses to be waited at.
    pub(super) rests_until: Option<Mono>,
    /// The longest of the last answers: the next ones may be as long. Forgotten little by little.
    longest: usize,
}

/// A request, and where it is to lie.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) call: CallId,
    pub(super) list: Key,
    pub(super) request: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// For the first answer in any of the lists.
    Waits,
    /// The same, and since then a call has begun with a channel of its own.
    WaitsForFew,
    /// What lies in the inbox already.
    Takes,
}

impl Desk {
    pub(super) fn new(at: Endpoint, inbox: Key) -> Self {
        Self {
            at,
            opened: false,
            lane: false,
            connect_by: Mono::NEVER,
            inbox,
            channels: BTreeMap::new(),
            calls: 0,
            placed: Vec::new(),
            read: None,
            rests_until: None,
            longest: MOST_BYTES / FIRST,
        }
    }

    /// Whether the requests that wait here are as many as one command should have, or as large.
    pub(super) fn has_enough(&self) -> bool {
        let is_large = |placed: &Placed| placed.request.len() >= LARGE;
        self.placed.len() >= TOGETHER || self.placed.last().is_some_and(is_large)
    }

    pub(super) fn add_channel(&mut self, channel: Key, call: CallId) {
        self.channels.insert(channel, call);
        if self.read == Some(Read::Waits) {
            self.read = Some(Read::WaitsForFew);
        }
    }

    pub(super) fn remove_channel(&mut self, channel: &Key) {
        self.channels.remove(channel);
    }

    /// Whose channel it is.
    pub(super) fn caller_at(&self, channel: &[u8]) -> Option<CallId> {
        self.channels.get(&Key::from(core::str::from_utf8(channel).ok()?)).copied()
    }

    /// Whether its connection is there, and no read blocks what would be sent on it.
    pub(super) fn is_free(&self) -> bool {
        self.lane && self.read.is_none()
    }

    /// A read has its answer, or will have none. Whether it was for what lay there already.
    pub(super) fn end_read(&mut self) -> bool {
        self.read.take() == Some(Read::Takes)
    }

    /// A read has no answer: that may have been too large to arrive.
    pub(super) fn lose_read(&mut self) {
        if self.end_read() {
            self.longest = self.longest.saturating_mul(4).min(MOST_BYTES);
        }
    }

    /// A read has brought answers of which the longest had so many bytes.
    pub(super) fn note_longest(&mut self, bytes: usize) {
        self.longest = bytes.max(self.longest - self.longest / 4);
    }

    /// Waits for answers as long as there are calls. `more`: there may be some already.
    pub(super) fn listen(&mut self, broker: BrokerId, more: bool, cx: &mut Cx<'_>) {
        if self.calls == 0 || !self.lane || self.rests_until.is_some() {
            return;
        }
        let sub = SubId::CALLER;
        if self.read == Some(Read::WaitsForFew) {
            // It ends at once, and the next one is for all.
            self.read = Some(Read::Waits);
            return cx.effect(Effect::Unblock { sub, broker });
        }
        if self.read.is_some() {
            return;
        }
        let command = if more {
            let most = (MOST_BYTES / self.longest.max(1)).clamp(1, MOST);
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
