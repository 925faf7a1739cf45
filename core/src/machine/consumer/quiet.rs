//! Housekeeping on a *quiet* broker, where a consumer outside a [crowd](super::crowd) waits with nothing to read.
//!
//! Most topics of an application are quiet most of the time, and a script costs several commands. So a quiet reader *probes*
//! with plain commands: one `EXISTS` for all the keys that were missing at the last poll, and one `ZRANGEBYSCORE` for each
//! index of buckets that was not empty. Only if a probe finds something does the reader [poll](super::bucket) and read the
//! [release marks](super::released). A probe replaces both, and is sent as often as they would be.
//!
//! The poll also returns the server's time and the group's registry entry. A quiet reader asks for these with its
//! [claim scans](super::scan). An operator who pauses a group creates its turn record, so that the next probe leads to a poll.

use alloc::string::ToString;
use core::time::Duration;

use super::Consumer;
use super::reader::Reader;
use crate::command::Command;
use crate::effect::{Cx, TopicTag};
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::reply::{Reply, View};
use crate::time::Mono;

/// How long a quiet reader relies on what a script has found, such as an empty stream or an index that is in use.
pub(super) const TRUSTED_FOR: Duration = Duration::from_secs(300);

/// One reader's probes.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// The commands that await a reply. More would pile up on a slow connection.
    outstanding: u32,
    /// When the last poll was answered.
    polled_at: Mono,
}

impl Probes {
    pub(super) fn on_polled(&mut self, now: Mono) {
        self.polled_at = now;
    }

    /// Records that a command was answered, or that its reply was lost.
    pub(super) fn on_command_ended(&mut self) {
        self.outstanding = self.outstanding.saturating_sub(1);
    }

    pub(super) fn on_detach(&mut self) {
        self.outstanding = 0;
    }
}

impl Reader {
    /// Whether the last scan listed no other consumer of the group.
    pub(super) fn is_only_consumer(&self) -> bool {
        self.crowd.size() == 1
    }
}

impl Consumer {
    /// Whether the reader waits for entries, and has no reason to follow the broker's memory or the end of a drain.
    pub(super) fn is_quiet(&self, at: u32, now: Mono) -> bool {
        let Some(reader) = self.readers.get(at).filter(|_| !self.paused && self.stop.is_none()) else { return false };
        let is_waiting = !reader.fetch.is_idle() && reader.fetch.found_nothing() && reader.takes.found_nothing();
        let is_leaving = reader.session.is_departed() || reader.buckets.is_draining();
        is_waiting
            && reader.is_live()
            && !is_leaving
            && !reader.crowd.is_large()
            && !reader.buckets.expects_due()
            && !reader.trim.may_free_much(now)
            && now < reader.probes.polled_at + TRUSTED_FOR
    }

    /// Finds out whether a poll or a read of the turn record would find anything.
    pub(super) fn probe(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.restart_poll_period(at, cx);
        let Some(reader) = self.readers.get_mut(at).filter(|reader| reader.probes.outstanding == 0) else { return };
        let (topic, group, now) = (self.spec.topic.name(), &self.spec.group, cx.now.mono);
        let mut missing = alloc::vec![key::turn(topic, group)];
        missing.extend(self.watches_drains.then(|| Key::from(key::DRAINING)));
        missing.extend(reader.streams.absent().map(|(key, _)| key.clone()));
        let mut commands = alloc::vec![];
        for (index, retries) in [(key::delay_index(topic), false), (key::retry_index(topic, group), true)] {
            if let Some(horizon) = reader.buckets.horizon(retries, self.spec.claim_period, now) {
                let until = reader.session.server_ms(now + horizon).to_string();
                commands.push(Command::words(["ZRANGEBYSCORE", index.as_str(), "-inf", &until, "LIMIT", "0", "1"]));
            } else {
                missing.push(index);
            }
        }
        commands.push(Command::words(["EXISTS"].into_iter().chain(missing.iter().map(Key::as_str))));
        reader.probes.outstanding = u32::try_from(commands.len()).unwrap_or(u32::MAX);
        for command in commands {
            self.command(at, command, TopicTag::Probe, cx);
        }
    }

    /// Polls unless the reply is 0 or an empty list. After an error, the poll reports the problem.
    pub(super) fn on_probed(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.readers.get_mut(at).into_iter().for_each(|reader| reader.probes.on_command_ended());
        let is_empty = *reply == Reply::Int(0) || reply.view().items().is_some_and(|mut due| due.next().is_none());
        if is_empty || cx.mutant(Mutant::ProbeIgnored) {
            return self.trim_if_due(at, false, cx);
        }
        self.poll_due(at, cx);
        if reply.view().items().is_none() {
            self.read_turn_record(at, cx);
        }
    }

    /// Asks for the server's time and the group's registry entry.
    pub(super) fn refresh_without_poll(&self, at: u32, cx: &mut Cx<'_>) {
        let groups = key::groups(self.spec.topic.name());
        self.command(at, Command::Time, TopicTag::Clock, cx);
        self.command(at, Command::words(["HGET", groups.as_str(), &self.spec.group]), TopicTag::GroupEntry, cx);
    }

    /// Handles the reply `{seconds, microseconds}`.
    pub(super) fn on_clock(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let mut parts = reply.view().items().into_iter().flatten().map_while(View::as_int);
        if let (Some(reader), Some(seconds), Some(micros)) = (self.readers.get_mut(at), parts.next(), parts.next()) {
            reader.session.set_clock(Some(seconds.saturating_mul(1_000).saturating_add(micros / 1_000)), cx.now.mono);
        }
    }

    /// Handles the reply to `HGET`. After an error, the poll reports the problem.
    pub(super) fn on_entry_read(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        match reply {
            Reply::Error(_) => self.poll_due(at, cx),
            _ => self.on_group_entry(at, Some(reply.view().as_str().unwrap_or_default()), cx),
        }
    }
}
