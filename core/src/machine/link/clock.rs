//! Adds the broker's time to new entries while their ids cannot tell it. See [`stored`].
//!
//! A topic registration reports whether a stream's ids are ahead of the server's clock. Channels have no registration,
//! and a clock can be corrected between two, so the ids in the replies to `XADD` are watched as well.

use alloc::string::ToString;
use alloc::sync::Arc;

use super::Links;
use crate::command::{Add, Command};
use crate::effect::{Cx, Own, Route};
use crate::id::{BrokerId, ConnId};
use crate::reply::{Reply, StreamId, View};
use crate::time::Mono;
use crate::topic::stored::{self, is_ahead};

/// One server's clock, and how far the ids of its streams are ahead of it.
#[derive(Debug, Default)]
pub(super) struct ServerClock {
    /// Server time minus local monotonic time.
    offset_ms: i64,
    /// The latest time in an id that was ahead, or 0 once the clock has passed it.
    ahead_ms: u64,
    /// The time in an id that seemed ahead. The clock may have jumped forward instead, so `TIME` decides.
    suspected_ms: u64,
}

impl ServerClock {
    pub(super) fn new(offset_ms: i64) -> Self {
        Self { offset_ms, ..Self::default() }
    }

    /// Adds the server's time to an entry, if its id may be ahead.
    pub(super) fn stamp(&mut self, add: &mut Add, now: Mono) {
        if self.ahead_ms == 0 {
            return;
        }
        let now_ms = self.now_ms(now);
        if now_ms >= self.ahead_ms {
            self.ahead_ms = 0;
            return;
        }
        let extra = Arc::make_mut(add.extra.get_or_insert_default());
        extra.headers.push((stored::FIELD.into(), now_ms.to_string().into()));
    }

    fn now_ms(&self, now: Mono) -> u64 {
        (now.0 / 1_000).saturating_add_signed(self.offset_ms)
    }

    /// Records a reading of the server's clock, and the time in an entry id.
    fn observe(&mut self, server_ms: i64, id_ms: u64, now: Mono) {
        self.offset_ms = server_ms.saturating_sub_unsigned(now.0 / 1_000);
        if is_ahead(id_ms, self.now_ms(now)) {
            self.ahead_ms = self.ahead_ms.max(id_ms);
        }
    }
}

impl Links {
    /// Takes the server's time, and the time of ids that are ahead, from the reply to `ensure.lua`.
    pub(super) fn note_registration(&mut self, broker: BrokerId, reply: &Reply, now: Mono) {
        let mut times = reply.view().items().into_iter().flatten().skip(5).map_while(View::as_int);
        if let (Some(link), Some(server_ms)) = (self.links.get_mut(broker), times.next()) {
            link.clock.observe(server_ms, times.next().and_then(|ms| ms.try_into().ok()).unwrap_or(0), now);
        }
    }

    /// Reads the server's clock if the id of a new entry seems to be ahead. Only the last reply of a burst is examined.
    pub(super) fn note_entry(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get(id).filter(|conn| conn.unanswered() == 0) else { return };
        let Some(entry) = reply.view().as_bytes().and_then(StreamId::parse) else { return };
        let Some(clock) = self.links.get_mut(conn.broker).map(|link| &mut link.clock) else { return };
        if entry.ms > clock.ahead_ms.max(clock.suspected_ms) && is_ahead(entry.ms, clock.now_ms(cx.now.mono)) {
            clock.suspected_ms = entry.ms;
            self.emit(id, Command::Time, Route::Own(Own::Clock), cx);
        }
    }

    pub(super) fn on_clock(&mut self, id: ConnId, reply: &Reply, now: Mono) {
        let link = self.conns.get(id).and_then(|conn| self.links.get_mut(conn.broker));
        if let (Some(link), Some(server_ms)) = (link, time_ms(reply)) {
            let suspected_ms = core::mem::take(&mut link.clock.suspected_ms);
            link.clock.observe(server_ms, suspected_ms, now);
        }
    }
}

/// The reply to `TIME`, in milliseconds.
pub(super) fn time_ms(reply: &Reply) -> Option<i64> {
    let mut parts = reply.view().items()?.filter_map(View::as_int);
    let (seconds, micros) = (parts.next()?, parts.next()?);
    Some(seconds.saturating_mul(1_000).saturating_add(micros / 1_000))
}
