//! A model of the life cycle of jobs. It knows only what the test has done and what handlers have seen.

use std::collections::BTreeSet;

use flota_core::driver::app::JobStatus;
use flota_core::driver::app::TrackedState::{self, *};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Replace,
    Start,
    Succeed,
    Reject,
    /// The message has an expiry.
    Expire,
    Cancel,
    /// The worker had met no loss of scripts when the run succeeded, so it sent the record without the script's text.
    RecordByDigest,
}

/// The states before, the event, and the state after. Time or a fault can bring about a row without an event.
const TABLE: [(&[TrackedState], Option<Event>, TrackedState); 9] = [
    (&[Scheduled], None, Waiting),
    (&[Scheduled], Some(Event::Replace), Replaced),
    (&[Waiting, Retrying, Stalled], None, Running),
    (&[Waiting, Retrying, Stalled], Some(Event::Expire), Expired),
    (&[Running], Some(Event::Succeed), Done),
    (&[Running], Some(Event::Reject), Dead),
    (&[Running], None, Retrying),
    (&[Running], None, Stalled),
    (&[Scheduled, Waiting, Running, Retrying, Stalled], Some(Event::Cancel), Cancelled),
];

/// What the handler does with a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Script {
    Succeed,
    Slow,
    Reject,
    FailOnce,
    SnoozeOnce,
}

#[derive(Debug)]
pub(super) struct Run {
    /// The body, which is also the result or the error. A replay has that of its dead letter.
    pub(super) label: String,
    pub(super) script: Script,
    first: TrackedState,
    /// Before this time, no handler may have the run.
    due_ms: u64,
    events: BTreeSet<Event>,
    /// When a cancellation that covers the run had succeeded.
    cancelled_ms: Option<u64>,
}

/// The runs of one message id.
#[derive(Debug, Default)]
pub(super) struct Model {
    runs: Vec<Run>,
}

impl Run {
    pub(super) fn has(&self, event: Event) -> bool {
        self.events.contains(&event)
    }

    pub(super) fn note(&mut self, event: Event) {
        self.events.insert(event);
    }

    /// `checked_ms` is the earliest time at which the consumer can have made its start check.
    pub(super) fn start(&mut self, checked_ms: u64) {
        let is_late = self.cancelled_ms.is_some_and(|at| at < checked_ms.max(self.due_ms));
        // A cancellation does not cover a further copy of a run that has ended.
        assert!(
            !is_late || self.has(Event::Succeed) || self.has(Event::Reject),
            "a cancelled run was started: {self:?}"
        );
        self.note(Event::Start);
    }

    /// Whether the run can be in `state`, with the result or the error of `status`.
    fn can_show(&self, state: TrackedState, status: &JobStatus, now_ms: u64) -> bool {
        let text = status.result.as_deref().or(status.error.as_deref().map(str::as_bytes));
        text.map_or(!matches!(state, Done | Dead), |text| text == self.label.as_bytes())
            && self.reachable(now_ms).contains(&state)
    }

    /// The states to which the run's events lead.
    fn reachable(&self, now_ms: u64) -> Vec<TrackedState> {
        let mut states = vec![self.first];
        for (from, event, to) in TABLE {
            let is_possible = event.map_or(self.due_ms <= now_ms, |event| self.has(event));
            if is_possible && from.iter().any(|state| states.contains(state)) {
                states.push(to);
            }
        }
        states
    }
}

impl Model {
    pub(super) fn begin(&mut self, label: &str, script: Script, due_ms: Option<u64>) -> &mut Run {
        let (first, label) = (if due_ms.is_some() { Scheduled } else { Waiting }, label.into());
        self.runs.push(Run {
            label,
            script,
            first,
            due_ms: due_ms.unwrap_or(0),
            events: BTreeSet::new(),
            cancelled_ms: None,
        });
        self.latest()
    }

    pub(super) fn latest(&mut self) -> &mut Run {
        self.runs.last_mut().unwrap()
    }

    /// The run that a send has begun, or else the last with its label.
    pub(super) fn run(&mut self, label: &str, is_replay: bool) -> &mut Run {
        let mut runs = self.runs.iter_mut().filter(|run| run.label == label);
        if is_replay { runs.next_back() } else { runs.next() }.unwrap()
    }

    /// The last replay may have begun no run, so the status may still be that of the one before.
    pub(super) fn doubt_replay(&mut self) {
        let [.., before, replay] = &mut self.runs[..] else { unreachable!() };
        replay.events.extend(&before.events);
    }

    /// An event for the runs that exist.
    pub(super) fn note_all(&mut self, event: Event) {
        self.runs.iter_mut().for_each(|run| run.note(event));
    }

    pub(super) fn confirm_cancellation(&mut self, now_ms: u64) {
        self.runs.iter_mut().for_each(|run| _ = run.cancelled_ms.get_or_insert(now_ms));
    }

    /// Whether a status is one of the latest run.
    pub(super) fn is_true(&self, status: &JobStatus, now_ms: u64) -> bool {
        self.runs.last().unwrap().can_show(status.state, status, now_ms)
    }

    /// Whether the latest run has an expiry, and the status would be true without that run.
    pub(super) fn lacks_expiring_run(&self, status: &JobStatus) -> bool {
        let (latest, earlier) = self.runs.split_last().unwrap();
        latest.has(Event::Expire)
            && (status.state == Unknown || earlier.iter().any(|run| run.can_show(status.state, status, u64::MAX)))
    }

    /// Whether the status is that of a success whose record a server has refused, while it took the acknowledgement.
    pub(super) fn may_lack_record(&self, status: &JobStatus) -> bool {
        let latest = self.runs.last().unwrap();
        latest.has(Event::RecordByDigest)
            && (status.state == Stalled || status.state == Unknown && latest.has(Event::Cancel))
    }

    /// Checks that each run has had a reason to end.
    pub(super) fn check_ended(&self) {
        for run in &self.runs {
            assert!(run.reachable(u64::MAX).iter().any(|state| state.is_final()), "a run was dropped: {run:?}");
        }
    }
}
