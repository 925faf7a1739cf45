//! Load-aware round robin: chooses the broker for each message without a key.
//!
//! Brokers take turns in a fixed order, so equal brokers get equal shares. A broker loses its turn in three cases:
//!
//! - It has clearly more unconfirmed messages than the least loaded broker. When the fleet is saturated, this makes the
//!   shares proportional to the brokers' capacities.
//! - A confirmation is [late](super::latency). This reacts to a frozen broker long before its connection times out.
//! - It is slow, or it stays late without a queue. It then gets only probes, until one is confirmed in time.
//!
//! In the first two cases the broker makes up the lost turns later, so short pauses do not change the shares.
//!
//! A write costs more than all other work for a message. In a large fleet, a turn is therefore a *run* of several
//! messages, and the broker skips turns until the others have caught up. A run is limited by a count and not by time,
//! or a slow broker would get the longest runs. It ends early when the broker has confirmed everything, so messages that
//! are sent one after another still rotate.
//!
//! "Clearly more" means by over half the average, and by more than `SLACK`. A broker that is only a few milliseconds
//! farther away is not slow, but gets less under heavy load, because more of its messages are in flight. The longer
//! runs of a fleet with 16 or more brokers apply only until 32 messages are in flight for every broker.

mod load;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use self::load::{Change, Health, Load, Timed};
use super::latency::Threshold;
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::router::{MANY, run_length};
use crate::time::Mono;

/// A broker may always have this many more unconfirmed messages than the least loaded one.
const SLACK: u32 = 4;
/// The most lost turns that a broker makes up.
const MAX_OWED: i32 = 1_024;

/// One rotation over the available brokers, and the load that its messages cause.
#[derive(Debug)]
pub(crate) struct Balancer {
    /// The kind of traffic, for diagnostics.
    traffic: &'static str,
    brokers: Table<BrokerId, Member>,
    /// The number of unconfirmed messages on all brokers.
    unconfirmed: usize,
    /// The position of the next turn among the available brokers.
    next: usize,
    /// The position at which the first round starts, modulo the number of brokers.
    first: usize,
    /// The position and the broker of the current turn.
    current: Option<(usize, BrokerId)>,
    /// The most unconfirmed messages with which a broker gets its turn. `None` if no broker is responsive, so that all
    /// take turns.
    limit: Option<u32>,
    /// The number of messages assigned since `limit` was computed.
    since_limit: usize,
    threshold: Threshold,
    /// The number of latency samples since `threshold` was computed.
    samples: usize,
    /// A buffer for computing `threshold`.
    averages: Vec<u64>,
}

#[derive(Debug, Default)]
struct Member {
    load: Load,
    /// The broker's turns less the messages that it got. Negative after a run.
    owed: i32,
}

impl Balancer {
    /// `traffic` names what the balancer spreads, in the plural.
    pub(crate) fn new(traffic: &'static str) -> Self {
        let (brokers, threshold, averages) = (Table::default(), Threshold::default(), Vec::new());
        Self {
            traffic,
            brokers,
            unconfirmed: 0,
            next: 0,
            first: 0,
            current: None,
            limit: None,
            since_limit: 0,
            threshold,
            samples: 0,
            averages,
        }
    }

    /// Starts the first round at another broker than the first.
    pub(crate) fn starting_at(self, first: usize) -> Self {
        Self { next: usize::MAX, first, ..self }
    }

    /// Chooses one of the `available` brokers, or returns `None` if there is none. The caller reports the message with
    /// [`on_assigned`](Self::on_assigned).
    #[inline]
    pub(crate) fn pick(&mut self, available: &[BrokerId], cx: &Cx<'_>) -> Option<BrokerId> {
        self.pick_avoiding(available, |_| false, cx)
    }

    /// Like [`pick`](Self::pick), but chooses a broker for which `avoid` is true only if it is true for all.
    #[inline]
    pub(crate) fn pick_avoiding(
        &mut self,
        available: &[BrokerId],
        avoid: impl Fn(BrokerId) -> bool,
        cx: &Cx<'_>,
    ) -> Option<BrokerId> {
        if available.len() < 2 {
            (self.next, self.first, self.threshold) = (available.len(), 0, Threshold::default());
            self.current = None;
            return available.first().copied();
        }
        self.update_threshold(available);
        let any_usable = !available.iter().all(|broker| avoid(*broker));
        let usable = |broker| !(any_usable && avoid(broker));
        let current = self.current.filter(|(at, broker)| available.get(*at) == Some(broker) && usable(*broker));
        // Making up turns can take long. With the limit of its start, one broker could take most of the sender's window
        // while the others fall idle.
        if self.since_limit >= available.len() && current.is_some_and(|(_, broker)| self.is_owed_turns(broker)) {
            self.update_limit(available, usable, cx);
        }
        Some(match current {
            Some((_, broker)) if self.continues_turn(broker, self.run(available), cx) => broker,
            _ => self.next_turn(available, usable, cx),
        })
    }

    fn is_owed_turns(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|member| member.owed > 0)
    }

    /// The length of a run. Once the load is enough for a short run on every broker, longer runs would save little.
    fn run(&self, available: &[BrokerId]) -> u32 {
        let is_busy = self.unconfirmed >= available.len() * run_length(MANY) as usize;
        run_length(if is_busy { available.len().min(MANY) } else { available.len() })
    }

    /// Whether a broker's run goes on, or it has turns to make up.
    fn continues_turn(&mut self, broker: BrokerId, run: u32, cx: &Cx<'_>) -> bool {
        let (member, extra) = (self.brokers.get_or_default(broker), run - 1);
        // Without a limit, the first broker to respond again would make up its turns with the sender's whole window.
        let limit = self.limit.unwrap_or(if member.owed > 0 { 0 } else { u32::MAX });
        let goes_on = member.owed > -extra.cast_signed()
            && (1..=limit.saturating_add(extra)).contains(&member.load.unconfirmed())
            && member.load.health(self.threshold, cx.now.mono) == Health::Responsive
            && !member.load.latency().is_late(self.threshold);
        member.owed -= i32::from(goes_on);
        goes_on || cx.mutant(Mutant::RunForGood)
    }

    /// Advances to the next broker that takes its turn. This ends because each round admits the least loaded broker
    /// and raises what it is owed.
    fn next_turn(&mut self, available: &[BrokerId], usable: impl Fn(BrokerId) -> bool, cx: &Cx<'_>) -> BrokerId {
        loop {
            if self.next >= available.len() {
                self.next = core::mem::take(&mut self.first) % available.len();
            }
            // A round of runs is long. With the limit of its start, several slow brokers could take a run each while the
            // fast ones fall idle.
            if self.next == 0 || (available.len() >= MANY && self.since_limit >= available.len()) {
                self.update_limit(available, &usable, cx);
            }
            let (at, broker) = (self.next, available[self.next]);
            self.next += 1;
            if usable(broker) && self.takes_turn(broker, run_length(available.len()), cx) {
                self.current = Some((at, broker));
                return broker;
            }
        }
    }

    fn takes_turn(&mut self, broker: BrokerId, run: u32, cx: &Cx<'_>) -> bool {
        let (limit, threshold) = (self.limit, self.threshold);
        let member = self.brokers.get_or_default(broker);
        // A longer run, from before the fleet shrank, would keep the broker idle for more rounds than `apart` allows.
        member.owed = member.owed.max(1 - run.cast_signed());
        if member.owed < 0 {
            member.owed += 1;
            return false;
        }
        let Some(limit) = limit else { return true };
        match member.load.health(threshold, cx.now.mono) {
            Health::Responsive if member.load.unconfirmed() <= limit => true,
            Health::Responsive | Health::Overdue => {
                member.owed = (member.owed + 1).min(MAX_OWED);
                false
            }
            health @ (Health::Slow | Health::ProbeDue) => {
                member.owed = 0;
                member.load.on_rested();
                health == Health::ProbeDue && !cx.mutant(Mutant::SlowNeverProbed)
            }
        }
    }

    /// Recomputes [`limit`](Self::limit). Doing so once per round, or after as many messages as there are brokers, keeps
    /// the cost per message constant.
    fn update_limit(&mut self, available: &[BrokerId], usable: impl Fn(BrokerId) -> bool, cx: &Cx<'_>) {
        self.limit = self.current_limit(available, usable, cx.now.mono).filter(|_| !cx.mutant(Mutant::LoadIgnored));
        self.since_limit = 0;
    }

    fn current_limit(&self, available: &[BrokerId], usable: impl Fn(BrokerId) -> bool, now: Mono) -> Option<u32> {
        let (mut least, mut total, mut count) = (u32::MAX, 0_u32, 0);
        for broker in available.iter().filter(|broker| usable(**broker)) {
            let unconfirmed = match self.brokers.get(*broker) {
                Some(member) if member.load.health(self.threshold, now) != Health::Responsive => continue,
                Some(member) => member.load.unconfirmed(),
                None => 0,
            };
            (least, total, count) = (least.min(unconfirmed), total.saturating_add(unconfirmed), count + 1);
        }
        // The rest of a run comes on top of the limit.
        let slack = total.checked_div(2 * count)?.saturating_sub(self.run(available) - 1).max(SLACK);
        Some(least.saturating_add(slack))
    }

    /// Recomputes the threshold for late replies after the first sample, and then after one sample per broker.
    #[inline]
    pub(crate) fn update_threshold(&mut self, available: &[BrokerId]) {
        let needed = if self.threshold == Threshold::default() { 1 } else { available.len() };
        if self.samples >= needed {
            self.samples = 0;
            self.averages.clear();
            let members = available.iter().filter_map(|broker| self.brokers.get(*broker));
            self.averages.extend(members.filter_map(|member| member.load.latency().average()));
            self.threshold = Threshold::of(&mut self.averages);
        }
    }

    /// Counts a message towards a broker's load until it is confirmed or has failed. Keyed messages count too.
    #[inline]
    pub(crate) fn on_assigned(&mut self, broker: BrokerId, now: Mono) {
        self.unconfirmed += 1;
        self.since_limit = self.since_limit.wrapping_add(1);
        self.brokers.get_or_default(broker).load.on_assigned(now);
    }

    /// Records that a broker has stored `count` messages. Returns a diagnostic, without the broker's address, if the
    /// broker has become slow or has recovered.
    #[inline]
    pub(crate) fn on_confirmed(&mut self, broker: BrokerId, count: u32, now: Mono) -> Option<Box<Diagnostic>> {
        self.unconfirmed = self.unconfirmed.saturating_sub(count as usize);
        let timed = self.brokers.get_mut(broker)?.load.remove(count)?;
        self.on_sample(broker, timed, now)
    }

    /// Handles the one confirmation per round trip that is timed. It is out of line to keep the others cheap.
    #[cold]
    fn on_sample(&mut self, broker: BrokerId, timed: Timed, now: Mono) -> Option<Box<Diagnostic>> {
        let load = &mut self.brokers.get_mut(broker)?.load;
        load.on_sample(timed, self.threshold, now);
        self.samples += 1;
        let change = load.take_change(self.threshold, now)?;
        Some(describe(change, load, self.threshold, self.traffic).into())
    }

    /// Records that `count` messages were refused, lost or cancelled. They give no latency sample, because a broker that
    /// fails fast is not fast.
    pub(crate) fn on_failed(&mut self, broker: BrokerId, count: u32) {
        self.unconfirmed = self.unconfirmed.saturating_sub(count as usize);
        if let Some(member) = self.brokers.get_mut(broker) {
            member.load.on_failed(count);
        }
    }

    /// Starts a new round. Only a mutant uses this.
    pub(crate) fn restart(&mut self) {
        (self.next, self.current) = (0, None);
    }

    /// The number of unconfirmed messages on all brokers.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn unconfirmed(&self) -> usize {
        let sum = self.brokers.iter().map(|(_, member)| member.load.unconfirmed() as usize).sum();
        assert_eq!(self.unconfirmed, sum, "the total of unconfirmed messages");
        sum
    }
}

#[cold]
fn describe(change: Change, load: &Load, threshold: Threshold, traffic: &str) -> Diagnostic {
    let ms = |time: core::time::Duration| format!("{}.{} ms", time.as_millis(), time.subsec_micros() % 1_000 / 100);
    let (latency, median) = (ms(load.latency().latest()), ms(threshold.median()));
    match change {
        Change::Slow => {
            let message = format!(
                "the broker confirms {traffic} after {latency}, and the fleet's median is {median}; other brokers take \
                 its share until it recovers"
            );
            Diagnostic::warning("broker_slow", message)
                .with_remedy("check its CPU, disk and network, because messages with a key still go there")
        }
        // At the level of the warning, so that a log that shows one also shows the other.
        Change::Recovered => Diagnostic::warning(
            "broker_fast_again",
            format!("the broker confirms {traffic} after {latency}, and gets its full share again"),
        ),
    }
}
