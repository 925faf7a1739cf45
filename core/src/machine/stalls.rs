//! Reports each lasting stall once, and its recovery once.
//!
//! The engine feeds in failures and successes. This machine only reports: it never changes how work is done.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::diagnostic::remedy::OUT_OF_DESCRIPTORS;
use crate::effect::{Cx, Timer};
use crate::id::{BrokerId, Id, SubId};
use crate::mutant::Mutant;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// A stall is over after this long without a failure, so that a flapping broker counts as one stall.
const STABLE: Duration = Duration::from_secs(1);

/// An activity that can stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// Finding any broker.
    Discover,
    /// Finding, following or joining the fleet through the roster.
    Bootstrap,
    /// All use of a broker.
    Connect(BrokerId),
    /// Storing messages on a broker.
    Store(BrokerId),
    /// One subscription's reads from a broker.
    Read(BrokerId, SubId),
    /// Sends to a broker that require this many replicas.
    Replicate(BrokerId, u32),
    /// Sending announcements to one address, or to those that have no warning of their own.
    Announce(Option<SocketAddr>),
}

/// The step of an activity that failed or succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Dial,
    Prepare,
    Lease,
    /// The activity itself. Its success ends a stall in any step.
    Work,
}

/// One failure of an activity.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) step: Step,
    /// When progress stopped. For a timeout this is earlier than now.
    pub(crate) since: Mono,
    /// The warning to report if the stall lasts.
    pub(crate) warning: Diagnostic,
}

#[derive(Debug)]
pub(crate) struct Stalls {
    threshold: Duration,
    stalls: BTreeMap<Activity, Stall>,
    /// Stalls that have not ended.
    open: usize,
    /// Registered on first use.
    timer: Option<TimerSlot>,
}

#[derive(Debug)]
struct Stall {
    /// The latest cause, with the time of the first.
    failure: Failure,
    ended: Option<Mono>,
    /// How long after its end the stall counts as over.
    stable: Duration,
    reported: bool,
}

impl Stalls {
    pub(crate) fn new(threshold: Duration) -> Self {
        Self { threshold, stalls: BTreeMap::new(), open: 0, timer: None }
    }

    /// Whether any activity is stalled. If none is, the caller can skip reporting successes.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.open > 0
    }

    pub(crate) fn is_stalled(&self, activity: Activity) -> bool {
        self.stalls.get(&activity).is_some_and(|stall| stall.ended.is_none())
    }

    /// The warning of each current stall, reported or not.
    pub(crate) fn current(&self) -> impl Iterator<Item = &Diagnostic> {
        self.open().map(|(_, failure)| &failure.warning)
    }

    /// The current stalls, except those that an outage of their broker hides.
    pub(crate) fn open(&self) -> impl Iterator<Item = (Activity, &Failure)> {
        self.stalls
            .iter()
            .filter(|(activity, stall)| stall.ended.is_none() && self.outage(**activity).is_none_or(Stall::has_ended))
            .map(|(activity, stall)| (*activity, &stall.failure))
    }

    pub(crate) fn on_failure(&mut self, activity: Activity, failure: Failure, cx: &mut Cx<'_>) {
        // A new connection does not prove that reads are answered, and another timeout would take as long to detect as
        // this one did.
        let stable = STABLE + cx.now.mono.since(failure.since);
        let mut stall = Stall { failure, ended: None, stable, reported: false };
        if let Some(old) = self.remove(activity)
            && (old.reported || old.ended.is_none_or(|ended| stall.failure.since < ended + STABLE))
        {
            stall.failure.since = old.failure.since;
            stall.reported = old.reported;
        }
        if let Activity::Connect(broker) = activity {
            self.adopt_read_warnings(broker, &mut stall);
        }
        self.stalls.insert(activity, stall);
        self.open += 1;
        self.schedule(activity, cx);
    }

    pub(crate) fn on_success(&mut self, activity: Activity, step: Step, cx: &mut Cx<'_>) {
        let is_due = self.is_due(activity, cx.now.mono);
        let Some(stall) = self.stalls.get_mut(&activity).filter(|stall| stall.ended.is_none()) else { return };
        if step == Step::Work || step == stall.failure.step {
            // A timeout is already overdue when it is detected, and a redial can succeed before the timer fires.
            if is_due {
                stall.report(cx);
            }
            stall.ended = Some(cx.now.mono);
            if step != Step::Dial {
                stall.stable = STABLE;
            }
            self.open -= 1;
            self.schedule(activity, cx);
        }
    }

    /// Drops the stall of an activity that is no longer wanted.
    pub(crate) fn cancel(&mut self, activity: Activity, cx: &mut Cx<'_>) {
        if let Some(recovery) = self.remove(activity).and_then(|stall| stall.recovery(activity)) {
            cx.report(recovery);
        }
    }

    /// Drops the stalls of a broker that has left the fleet. If one was reported, warns that no recovery will follow.
    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let address = self.remove_all(broker);
        if address.is_some() {
            let left = Diagnostic::warning("broker_gone", "the broker left the fleet without recovering");
            cx.report(left.with_broker(address).with_remedy("if it held messages, start it again with its data"));
        }
    }

    /// Drops the stalls of a broker whose store is now served by `successor`, and reports that as their recovery.
    pub(crate) fn on_replaced(&mut self, broker: BrokerId, successor: &Endpoint, cx: &mut Cx<'_>) {
        if let Some(address) = self.remove_all(broker) {
            let message = format!("recovered: {successor} has taken over the broker's data");
            cx.report(Diagnostic::warning("recovered", message).with_broker(address));
        }
    }

    /// Drops the stalls of a broker that was empty when it stopped.
    pub(crate) fn on_drained(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(address) = self.remove_all(broker) {
            let message = "recovered: the broker was drained before it stopped, and is not needed";
            cx.report(Diagnostic::warning("recovered", message).with_broker(address));
        }
    }

    /// Drops all stalls and returns the recoveries that were still waiting out [`STABLE`].
    pub(crate) fn finish(&mut self) -> impl Iterator<Item = Diagnostic> + use<> {
        self.open = 0;
        core::mem::take(&mut self.stalls).into_iter().filter_map(|(activity, stall)| stall.recovery(activity))
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Cx<'_>) {
        // `Connect` sorts first, so an outage that is over is removed before the stalls that it hid are examined.
        for activity in self.stalls.keys().copied().collect::<Vec<_>>() {
            if !self.is_due(activity, cx.now.mono) {
                self.schedule(activity, cx);
            } else if let Some(stall) = self.stalls.get_mut(&activity).filter(|stall| stall.ended.is_none()) {
                stall.report(cx);
            } else {
                self.cancel(activity, cx);
            }
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == Some(slot)
    }

    fn is_due(&self, activity: Activity, now: Mono) -> bool {
        self.deadline(activity).is_some_and(|at| at <= now)
    }

    /// When a stall is to be reported, or removed after its end.
    fn deadline(&self, activity: Activity) -> Option<Mono> {
        let stall = self.stalls.get(&activity).filter(|_| self.threshold != Duration::MAX)?;
        match (stall.ended, activity) {
            (Some(ended), _) => Some(ended + stall.stable),
            _ if stall.reported || self.outage(activity).is_some() => None,
            // Services expire a silent broker within seconds, so the announcer does not wait.
            (None, Activity::Announce(_)) => Some(stall.failure.since),
            (None, _) => Some(stall.failure.since + self.threshold),
        }
    }

    /// The outage of the whole broker, which hides the stalls of its other activities.
    fn outage(&self, activity: Activity) -> Option<&Stall> {
        let (Activity::Store(broker) | Activity::Read(broker, _) | Activity::Replicate(broker, _)) = activity else {
            return None;
        };
        self.stalls.get(&Activity::Connect(broker))
    }

    /// A frozen broker times out on its read connections first. Their warning then covers the outage too.
    fn adopt_read_warnings(&mut self, broker: BrokerId, outage: &mut Stall) {
        let read = |n| Activity::Read(broker, SubId::from_parts(n, n));
        for (_, stall) in self.stalls.range_mut(read(0)..=read(u32::MAX)) {
            if stall.reported && stall.failure.warning.remedy() == outage.failure.warning.remedy() {
                stall.reported = false;
                outage.reported = true;
                outage.failure.since = outage.failure.since.min(stall.failure.since);
            }
        }
    }

    fn schedule(&mut self, activity: Activity, cx: &mut Cx<'_>) {
        /// Each expiry scans all stalls. This spacing bounds the cost when thousands of brokers fail together.
        const SPACING: Duration = Duration::from_millis(100);
        if let Some(at) = self.deadline(activity) {
            let timer = *self.timer.get_or_insert_with(|| cx.timers.register(Timer::Stalls));
            cx.timers.arm_no_later(timer, at.max(cx.now.mono + SPACING));
        }
    }

    /// Removes the stalls of a broker. Returns its address if one of them was reported.
    fn remove_all(&mut self, broker: BrokerId) -> Option<Endpoint> {
        let mut address = None;
        self.stalls.retain(|activity, stall| {
            let keep = activity.broker() != Some(broker);
            if !keep {
                self.open -= usize::from(stall.ended.is_none());
                if stall.reported {
                    address = stall.failure.warning.broker().cloned();
                }
            }
            keep
        });
        address
    }

    fn remove(&mut self, activity: Activity) -> Option<Stall> {
        let stall = self.stalls.remove(&activity)?;
        self.open -= usize::from(stall.ended.is_none());
        Some(stall)
    }
}

impl Stall {
    fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    fn report(&mut self, cx: &mut Cx<'_>) {
        self.reported = true;
        if !cx.mutant(Mutant::StallUnreported) {
            cx.report(self.failure.warning.clone());
        }
    }

    /// The recovery to report, if the stall was reported and has ended.
    fn recovery(&self, activity: Activity) -> Option<Diagnostic> {
        let seconds = self.ended.filter(|_| self.reported)?.since(self.failure.since).as_secs();
        let state = match activity {
            Activity::Discover => "a broker was found",
            Activity::Bootstrap => "the roster can be used",
            Activity::Connect(_) if self.failure.warning.code() == OUT_OF_DESCRIPTORS => "the broker is connected",
            Activity::Connect(_) => "the broker is available again",
            Activity::Store(_) => "the broker accepts messages again",
            Activity::Read(..) => "reading has resumed",
            Activity::Replicate(..) => "replicated sends have resumed",
            Activity::Announce(Some(to)) => &format!("announcements to {to} have resumed"),
            Activity::Announce(None) => "announcements to the other addresses have resumed",
        };
        let recovery = Diagnostic::warning("recovered", format!("recovered after {seconds} s: {state}"));
        Some(recovery.with_broker(self.failure.warning.broker().cloned()))
    }
}

impl Activity {
    fn broker(self) -> Option<BrokerId> {
        match self {
            Self::Connect(broker) | Self::Store(broker) | Self::Read(broker, _) | Self::Replicate(broker, _) => {
                Some(broker)
            }
            Self::Discover | Self::Bootstrap | Self::Announce(_) => None,
        }
    }
}
