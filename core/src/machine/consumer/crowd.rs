//! Housekeeping in a *crowd*: a group with so many consumers that they should not all repeat it on every broker.
//!
//! The members take *turns*. Each reads the group's turn record with one `GET` every 2 s. One that finds the last turn over
//! takes the next: it polls for due messages, appoints a [watcher](super::wake), and scans and trims some partitions. It
//! tries again after 1.5 s, so the group keeps the pace of a single consumer. Nothing depends on the number of members, which
//! would be out of date after a mass crash.
//!
//! The record has a *notice*: the numbers of partitions and retry streams, the group's registry entry, and the time of the last
//! *alarm*, which a scan raises if there are entries to claim. When the notice changes, every member does one round of its own.
//! The record ends with the marks of [released](super::released) entries, so consumers outside a crowd read it too.
//!
//! A member with ample credit creates the retry streams before the first retry. Its blocked `XREADGROUP` cannot name a missing
//! stream, and no wake-up reaches it, so that retry would wait for the next notice while the member is idle.
//!
//! A consumer works alone on a broker that is draining, has left the fleet, or refuses any of these commands. So do the
//! consumers of an exclusive group, which share no streams, and those of earlier releases.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::reader::Reader;
use super::streams::partition_of;
use super::{Consumer, Task};
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, TopicTag};
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::reply::{ErrorClass, ErrorReply, Reply, View};
use crate::script::Lua;
use crate::time::Mono;

/// A group is a crowd from this many consumer names on.
const CROWD: usize = 5;
/// The length of a turn, after which any member may take the next.
const TURN_MS: u32 = 1_300;
/// The time after which the member that has the turn tries to take the next.
const RENEW_MS: u32 = 1_500;
/// The longest time between a member's reads of the turn record.
const CHECK_MS: u32 = 2_000;
/// The shortest, which applies outside a crowd. A released entry then moves on within a second.
const SHORT_CHECK_MS: u32 = 800;
/// The time between a member's reads, for each member. Together they read so often that one of them soon sees a release.
const CHECK_MS_PER_MEMBER: u32 = 160;
/// The length of a watcher's term. It outlasts the turn only briefly, because two watchers double the wake-ups of a message.
pub(super) const TERM_MS: u32 = 1_550;
/// The time between two trims of a stream.
const TRIM_MS: u64 = 15_000;
/// How long the group's keys outlive its last member.
pub(super) const KEY_TTL_MS: u32 = 10_000;
/// How far a turn may seem to have begun in the future, before the server's clock counts as changed.
const CLOCK_SLACK_MS: i64 = 500;
/// How long after the end of its turn a member may still be about to take the next.
const RENEWING: Duration = Duration::from_millis(200);
/// How long a consumer works alone after a refusal that is not about the server's state.
const REFUSED_FOR: Duration = Duration::from_secs(60);

/// One reader's part in the crowd on its broker.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    /// The consumers that the last scan listed, including this one. Zero with exclusive partitions.
    size: usize,
    /// The last notice. `None` while the reader works alone.
    notice: Option<String>,
    /// When the turn record is read next.
    next_check: Option<Mono>,
    /// A read of the turn record is outstanding. More would pile up on a slow connection, ahead of the acknowledgements.
    is_checking: bool,
    /// The end of this member's turn.
    turn_until: Mono,
    /// The turn's scan has not raised the alarm yet.
    may_alarm: bool,
    /// The reader has asked for the missing retry streams since the last new notice.
    has_asked_for_streams: bool,
    /// The reader works alone until this time, because the broker refused a command.
    refused_until: Mono,
}

/// The reason for running `turn.lua`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    /// Take the next turn if the last is over.
    Next,
    /// End the last turn, and take the next.
    Inherit,
    Alarm,
    /// Create the missing retry streams.
    RetryStreams,
}

impl Crowd {
    pub(super) fn is_large(&self) -> bool {
        self.size >= CROWD
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn is_member(&self) -> bool {
        self.notice.is_some()
    }

    /// Whether the reader polls for due messages now: it works alone, or has the turn.
    pub(super) fn is_on_duty(&self, now: Mono) -> bool {
        !self.is_member() || now < self.turn_until
    }

    pub(super) fn on_check_ended(&mut self) {
        self.is_checking = false;
    }
}

/// The next time at which the consumer `name` does something once per `period`; `now` if that is zero. The phase depends on
/// the name, so that members take turns, and a member's commands to all brokers share a wake-up.
pub(super) fn next_slot(name: &str, period: Duration, now: Mono) -> Mono {
    let period = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
    if period == 0 {
        return now;
    }
    let phase = fnv1a(name.as_bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32) % period;
    now + Duration::from_micros(period - (now.0 % period + phase) % period)
}

impl Consumer {
    /// Shortens a time of the turns if `claim_period` is below its default of 5 s.
    fn paced(&self, ms: u32) -> u32 {
        let period_ms = u32::try_from(self.spec.claim_period.as_millis()).unwrap_or(u32::MAX);
        ms * period_ms.clamp(100, 5_000) / 5_000
    }

    /// Handles the consumer `names` that a scan of the first partition listed.
    pub(super) fn on_counted(&mut self, at: u32, names: usize, is_listed: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|reader| !reader.exclusive) else { return };
        let was_large = reader.crowd.is_large();
        reader.crowd.size = names + usize::from(!is_listed);
        let is_joining = reader.crowd.is_large() && !was_large;
        // Otherwise a consumer would be listed only after its first message.
        if let Some(stream) = reader.streams.key(0).filter(|_| !is_listed && self.stop.is_none()) {
            let create = Command::words(["XGROUP", "CREATECONSUMER", stream.as_str(), &self.spec.group, &self.name]);
            self.command(at, create, TopicTag::Enlist, cx);
        }
        if is_joining {
            self.check_turn(at, cx);
        }
    }

    pub(super) fn on_check_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at).and_then(|reader| reader.crowd.next_check).is_some_and(|due| due <= cx.now.mono) {
            self.check_turn(at, cx);
        }
    }

    /// Reads the turn record, and plans the next read.
    fn check_turn(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        if reader.is_detached() {
            return self.work_alone(at, cx);
        }
        let is_alone = !reader.crowd.is_large() || reader.session.is_departed();
        // Only a consumer that has just joined could release entries then, and the probes for due messages see that too.
        let is_only_consumer = reader.is_only_consumer();
        if !self.is_quiet(at, cx.now.mono) {
            self.read_turn_record(at, cx);
        } else if !is_only_consumer {
            self.probe(at, cx);
        }
        if is_alone {
            self.work_alone(at, cx);
        }
        self.plan_next_check(at, cx);
    }

    pub(super) fn read_turn_record(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let may_check = reader.is_live() && self.stop.is_none() && cx.now.mono >= reader.crowd.refused_until;
        if may_check && !core::mem::replace(&mut reader.crowd.is_checking, true) {
            let record = key::turn(self.spec.topic.name(), &self.spec.group);
            self.command(at, Command::words(["GET", record.as_str()]), TopicTag::CheckTurn, cx);
        }
    }

    /// Plans the next read of the turn record.
    pub(super) fn plan_next_check(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(crowd) = self.readers.get(at).map(|reader| &reader.crowd) else { return };
        let period_ms = if crowd.is_large() {
            let members = u32::try_from(crowd.size).unwrap_or(u32::MAX);
            u64::from(self.paced(members.saturating_mul(CHECK_MS_PER_MEMBER).min(CHECK_MS)))
        } else {
            // A `claim_period` above the default lowers the load of an idle consumer here too.
            let claim_period_ms = u32::try_from(self.spec.claim_period.as_millis()).unwrap_or(u32::MAX);
            u64::from(SHORT_CHECK_MS) * u64::from(claim_period_ms.max(5_000)) / 5_000
        };
        let next = next_slot(&self.name, Duration::from_millis(period_ms), cx.now.mono);
        let renewal = if cx.now.mono < crowd.turn_until { crowd.turn_until } else { Mono::NEVER };
        self.plan_check(at, renewal.min(next), cx);
    }

    fn plan_check(&mut self, at: u32, when: Mono, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let Some(other) = reader.crowd.next_check.replace(when) {
            self.agenda.remove(&(other, Task::CheckTurn(at)));
        }
        self.plan(when, Task::CheckTurn(at), cx);
    }

    /// Handles the turn record `BEGAN NUMBER NOTICE|MARK…`, and tries to take the next turn if the last is over.
    pub(super) fn on_turn_checked(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.readers.get_mut(at).into_iter().for_each(|reader| reader.crowd.on_check_ended());
        if let Reply::Error(error) = reply {
            return self.on_crowd_refused(at, error, cx);
        }
        let record = reply.view().as_str().unwrap_or_default();
        let (record, marks) = record.split_once('|').unwrap_or((record, ""));
        self.on_marks(at, marks, cx);
        let in_crowd = |reader: &&Reader| reader.crowd.is_large() && !reader.session.is_departed();
        let Some(reader) = self.readers.get(at).filter(in_crowd) else { return };
        let began = record.split(' ').next().and_then(|ms| ms.parse::<i64>().ok());
        let age = began.map(|began| reader.session.server_ms(cx.now.mono).saturating_sub(began));
        // After a change of the server's clock, the script's reply corrects the reader's estimate.
        if age.is_some_and(|age| (-CLOCK_SLACK_MS..i64::from(self.paced(TURN_MS))).contains(&age)) {
            self.on_record(at, record, cx);
        } else {
            self.send_turn(at, Request::Next, cx);
        }
    }

    /// Makes all members scan, if this member's turn has found entries to claim. It may not have the credit for them.
    pub(super) fn raise_alarm(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get_mut(at).is_some_and(|reader| core::mem::take(&mut reader.crowd.may_alarm)) {
            self.send_turn(at, Request::Alarm, cx);
        }
    }

    /// Asks an idle member to take over, if this stopping consumer has the turn.
    pub(super) fn give_up_turn(&mut self, at: u32, cx: &mut Cx<'_>) {
        let until = self.readers.get_mut(at).map(|reader| core::mem::take(&mut reader.crowd.turn_until));
        if until.is_some_and(|until| until > Mono(0) && cx.now.mono < until + RENEWING) {
            self.push_wake_ups(at, &["turn".into()], cx);
        }
    }

    /// Takes the turn that a stopping member has given up. If this consumer is stopping too, it gives the turn up again.
    pub(super) fn inherit_turn(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.readers.get_mut(at).into_iter().for_each(|reader| reader.crowd.turn_until = cx.now.mono);
        self.send_turn(at, Request::Inherit, cx);
    }

    fn send_turn(&mut self, at: u32, request: Request, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at).filter(|reader| reader.is_live() && self.stop.is_none()) else {
            return;
        };
        let (topic, group) = (self.spec.topic.name(), &*self.spec.group);
        let own = [key::turn(topic, group), key::wake_ups(topic, group)];
        let shared = [key::groups(topic), key::meta(topic), key::DRAINING.into()];
        let keys: Vec<Key> = own.into_iter().chain(shared).chain(reader.streams.retry_keys().cloned()).collect();
        let turn_ms = if request == Request::Inherit { 0 } else { self.paced(TURN_MS) };
        let (alarm, create) = (request == Request::Alarm, request == Request::RetryStreams);
        let numbers = [turn_ms, self.paced(TERM_MS), KEY_TTL_MS, alarm.into(), create.into()];
        let numbers = numbers.map(|number| number.to_string());
        let args: Vec<&str> = [group].into_iter().chain(numbers.iter().map(String::as_str)).collect();
        self.command(at, Command::script(Lua::Turn, &keys, &args), TopicTag::Turn, cx);
    }

    /// Handles the reply `{the server's time, the record, 1 if this member has taken the turn}`, which is nil if the broker
    /// is draining.
    pub(super) fn on_turn(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        if let Reply::Error(error) = reply {
            return self.on_crowd_refused(at, error, cx);
        }
        let mut parts = reply.view().items().into_iter().flatten();
        let (Some(now_ms), Some(record)) = (parts.next(), parts.next().and_then(View::as_str)) else {
            // No watcher was appointed. Each member wakes the next, which asks for the turn and so learns of the drain.
            if self.readers.get(at).is_some_and(|reader| reader.crowd.is_member()) {
                self.push_wake_ups(at, &["turn".into()], cx);
            }
            return self.work_alone(at, cx);
        };
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.session.set_clock(now_ms.as_int(), cx.now.mono);
        self.on_record(at, record, cx);
        if parts.next().and_then(View::as_int) == Some(1) {
            self.keep_house(at, record.split(' ').nth(1).and_then(|number| number.parse().ok()).unwrap_or(0), cx);
        }
    }

    /// Does the work of the turn with this `number`. The partitions take turns too, which evens out the broker's load.
    fn keep_house(&mut self, at: u32, number: u64, cx: &mut Cx<'_>) {
        let length_ms = u64::from(self.paced(RENEW_MS));
        let until = cx.now.mono + Duration::from_millis(length_ms);
        // The rest of `claim_period` is for the alarm to reach the members.
        let scans = u64::try_from(self.spec.claim_period.as_millis() * 3 / 5).unwrap_or(u64::MAX) / length_ms;
        let Some(reader) = self.readers.get_mut(at) else { return };
        (reader.crowd.turn_until, reader.crowd.may_alarm) = (until, true);
        if !reader.is_live() {
            // The end of its registration scans, polls and plans the next check.
            return;
        }
        let streams: Vec<u16> = reader.readable().map(|(_, stream)| stream).collect();
        let is_due = |stream, turns: u64| u64::from(partition_of(stream)) % turns.max(1) == number % turns.max(1);
        for stream in streams {
            if is_due(stream, scans) {
                self.scan_stream(at, stream, cx);
            }
            if is_due(stream, TRIM_MS / length_ms) && !cx.mutant(Mutant::QuietNeverTrimmed) {
                self.trim_stream(at, stream, cx);
            }
        }
        self.refresh_partition_count(at, cx);
        self.send_due_poll(at, false, cx);
        self.plan_check(at, until, cx);
    }

    /// Makes the reader a member, and does a round of its own if the notice is new.
    fn on_record(&mut self, at: u32, record: &str, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|reader| reader.is_live()) else { return };
        let notice = record.splitn(3, ' ').nth(2).unwrap_or_default();
        if cx.now.mono >= reader.crowd.refused_until && reader.crowd.notice.as_deref() != Some(notice) {
            (reader.crowd.notice, reader.crowd.has_asked_for_streams) = (Some(notice.into()), false);
            self.query_partition_count(at, cx);
            self.scan(at, cx);
            self.poll_due(at, cx);
        }
        if !self.is_scarce() {
            self.create_retry_streams(at, cx);
        }
    }

    fn create_retry_streams(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|reader| reader.crowd.is_member()) else { return };
        let lacks_stream = reader.is_active() && reader.streams.absent().next().is_some();
        if lacks_stream && !core::mem::replace(&mut reader.crowd.has_asked_for_streams, true) {
            self.send_turn(at, Request::RetryStreams, cx);
        }
    }

    pub(super) fn on_crowd_refused(&mut self, at: u32, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let is_lasting = matches!(
            error.class(),
            ErrorClass::NoPerm | ErrorClass::WrongType | ErrorClass::UnknownCommand | ErrorClass::Other
        );
        let is_first =
            is_lasting && core::mem::replace(&mut reader.crowd.refused_until, cx.now.mono + REFUSED_FOR) == Mono(0);
        if is_first && reader.crowd.is_large() {
            let (topic, group, error) = (self.spec.topic.name(), &self.spec.group, error.text());
            let message = format!(
                "each consumer of topic {topic} for group {group} polls by itself, which loads the broker: {error}"
            );
            let warning =
                Diagnostic::warning("sharing_refused", message).with_broker(reader.session.endpoint().clone());
            cx.report(warning.with_remedy("allow LPUSH and BRPOP on the keys streaming:mq:lease:*"));
        }
        self.work_alone(at, cx);
    }

    fn work_alone(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get_mut(at).is_some_and(|reader| reader.crowd.notice.take().is_some()) {
            self.scan(at, cx);
            self.poll_due(at, cx);
            self.wake(at, cx);
        }
    }

    /// Whether the reader leaves claim scans, polls and trims to the member that has the turn.
    pub(super) fn takes_turns(&self, at: u32, cx: &Cx<'_>) -> bool {
        self.readers.get(at).is_some_and(|reader| reader.crowd.is_member()) && !cx.mutant(Mutant::EveryoneKeepsHouse)
    }
}
