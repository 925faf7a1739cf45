//! Notices when nothing is left to do, skips idle time, and ends a run that takes too long.
//!
//! An idle client still polls its brokers every second, which would make a long delay slow. A skip therefore suspends the
//! drivers and the announcers, and with them all periodic events. The applications keep running. The skip ends when one of
//! them uses its client, or shortly before a message, a tick or the timeout of a wait is due. The polls of a schedule or
//! a wait do not count as use, and stop with their driver.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flota_core::driver::Client;
use tokio::sync::oneshot;

use super::super::backlog::Backlog;
use super::super::failure::Cause;
use super::super::lock;
use super::{Action, End, Simulation};

// All times in this file are in microseconds.
const CHECK_US: u64 = 500_000;
/// How long no message must move before `settle` returns. A broadcast or a handler's next send has no other trace.
const SETTLE_US: u64 = 2_000_000;
/// How long no application must use its client before a skip begins.
const SKIP_AFTER_US: u64 = 10_000_000;
/// How long before a due message a skip ends. After a week, exclusive consumers need 15 s to get new leases.
const WAKE_EARLY_US: u64 = 20_000_000;
/// How long before the deadline of a client's own timer a skip ends, so that the driver has caught up by then.
const RESUME_EARLY_US: u64 = 1_000_000;
/// The longest skip: two years, which is also tokio's longest timer.
const LONGEST_SKIP_US: u64 = 2 * 365 * 86_400_000_000;
/// The most that a turn during a skip counts towards the time limit. A periodic timer must not keep a test running forever.
const SKIPPED_TURN_US: u64 = 100_000;
/// How long after a fault a client may still be reconnecting, or hold a send that waits for a broker. No probe shows that.
const RECOVERY_US: u64 = 35_000_000;

/// Resolves with whether a client is connected and has no open call.
type Probe = Pin<Box<dyn Future<Output = bool>>>;

#[derive(Default)]
pub(super) struct Idle {
    /// When an application last used its client, or was woken by it.
    active_at: u64,
    /// When work was last found.
    working_at: u64,
    settling: Vec<oneshot::Sender<()>>,
    /// The probes that the last check started.
    probes: Option<Vec<Probe>>,
    skipping_since: Option<u64>,
    /// The start and the end of each finished skip.
    skips: Vec<(u64, u64)>,
    limit: Duration,
    /// The time that counts towards the limit, up to `counted_to`.
    used_us: u64,
    counted_to: u64,
}

impl Idle {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, ..Self::default() }
    }

    pub(super) fn on_activity(&mut self, at: u64) {
        self.active_at = at;
    }

    pub(super) fn on_turn(&mut self, at: u64) {
        if self.skipping_since.is_some() {
            self.count(at, SKIPPED_TURN_US);
        }
    }

    pub(super) fn on_settle(&mut self, at: u64, settled: oneshot::Sender<()>) {
        self.working_at = at;
        self.settling.push(settled);
    }

    /// Exempts the duration of a fault from the time limit.
    pub(super) fn excuse(&mut self, at: u64, for_us: u64) {
        self.counted_to = self.counted_to.max(at + for_us);
    }

    /// All skips of a run that ends at `end`.
    pub(super) fn skips(&self, end: u64) -> Vec<(u64, u64)> {
        self.skips.iter().copied().chain(self.skipping_since.map(|since| (since, end))).collect()
    }

    /// Counts at most `most_us` of the time up to `at`.
    fn count(&mut self, at: u64, most_us: u64) {
        self.used_us += at.saturating_sub(self.counted_to).min(most_us);
        self.counted_to = self.counted_to.max(at);
    }
}

impl Simulation<'_> {
    pub(super) fn check_idle(&mut self) {
        let (now, probes) = (self.world.now(), self.idle.probes.take());
        self.agenda.insert((now + CHECK_US, Action::CheckIdle));
        self.idle.settling.retain(|settled| !settled.is_closed());
        let may_skip = now - self.idle.active_at >= SKIP_AFTER_US;
        if self.idle.settling.is_empty() && !may_skip {
            return;
        }
        let Backlog { ready, due } = Backlog::of(&self.world);
        let is_idle = |mut probe: Probe| poll(&mut probe) == Poll::Ready(true);
        let has_probes = probes.is_some();
        if ready.is_some() || self.faults.are_changing() || !probes.into_iter().flatten().all(is_idle) {
            self.idle.working_at = now;
            return;
        }
        let quiet_us = now - self.idle.working_at.max(lock(&self.shared.history).last_at());
        let wake_at = self.wake_at(due);
        let has_outage = self.faults.has_lasting_outage();
        let is_recovering = self.faults.ended_at().is_some_and(|at| now - at < RECOVERY_US);
        // A broadcast that a listener has yet to read leaves no backlog.
        let may_be_unread = is_recovering && lock(&self.shared.history).has_broadcasts();
        if !has_probes || may_be_unread || quiet_us < if has_outage { RECOVERY_US } else { SETTLE_US } {
            self.probe();
        } else if due.is_none() && !self.idle.settling.is_empty() {
            self.idle.settling.clear();
        } else if may_skip && !is_recovering && !has_outage && wake_at > now + SKIP_AFTER_US {
            self.begin_skip(wake_at);
        }
    }

    /// When a skip must end, given the time at which the first message is due.
    fn wake_at(&self, due: Option<u64>) -> u64 {
        let timer = self.processes.iter().filter_map(|process| Some(process.activity()?.idle_until())).min();
        let timer = timer.and_then(|at| u64::try_from(at.as_micros()).ok()).unwrap_or(u64::MAX);
        timer.saturating_sub(RESUME_EARLY_US).min(due.unwrap_or(u64::MAX).saturating_sub(WAKE_EARLY_US))
    }

    /// Asks each client for its state. A client that has not reconnected may still hold sends.
    fn probe(&mut self) {
        let (brokers, mut probes) = (self.world.stores().count(), Vec::new());
        for process in (0..=self.test()).filter(|process| !self.faults.cuts_off(*process)) {
            let Some(client) = self.processes[process as usize].client() else { continue };
            let mut probe: Probe = Box::pin(is_idle(client.clone(), brokers));
            // A probe is ready at once only if its client is closed.
            probes.extend(poll(&mut probe).is_pending().then_some(probe));
            self.world.schedule_driver(process);
        }
        self.idle.probes = Some(probes);
    }

    fn begin_skip(&mut self, wake_at: u64) {
        let now = self.world.now();
        self.idle.skipping_since = Some(now);
        self.agenda.retain(|(_, action)| *action != Action::CheckIdle);
        self.agenda.insert((wake_at.min(now + LONGEST_SKIP_US + CHECK_US), Action::EndSkip));
        self.world.stop_announcers();
        self.suspend_drivers(true);
    }

    pub(super) fn end_skip(&mut self) {
        let Some(since) = self.idle.skipping_since.take() else { return };
        let now = self.world.now();
        self.idle.skips.push((since, now));
        self.idle.count(now, 0);
        self.idle.active_at = now;
        self.agenda.retain(|(_, action)| *action != Action::EndSkip);
        self.agenda.insert((now + CHECK_US, Action::CheckIdle));
        // The drivers must find an announcement before they notice how much time has passed.
        self.world.start_announcers();
        self.suspend_drivers(false);
    }

    fn suspend_drivers(&mut self, is_suspended: bool) {
        for process in (0..=self.test()).filter(|process| self.processes[*process as usize].client().is_some()) {
            self.world.suspend(process, is_suspended);
        }
    }

    pub(super) fn check_time(&mut self) -> Result<(), End> {
        let now = self.world.now();
        match self.idle.skipping_since {
            Some(since) if now - since >= LONGEST_SKIP_US => {
                let why = match Backlog::of(&self.world).due {
                    Some(_) => {
                        "a message is scheduled for even later; take times from `Env::now`, which starts in 2023"
                    }
                    None => "no message moves and no timer is due",
                };
                return Err(Some(Cause::with_message("the test is still waiting after two years".into(), why.into())));
            }
            Some(_) => {}
            None => self.idle.count(now, u64::MAX),
        }
        if u128::from(self.idle.used_us) <= self.idle.limit.as_micros() {
            return Ok(());
        }
        let why = match Backlog::of(&self.world) {
            Backlog { ready: Some(ready), .. } => ready,
            Backlog { due: Some(due), .. } if due < now => "no consumer takes a message that is due".into(),
            Backlog { due: Some(_), .. } => {
                "a message is not due yet, and timers or clients are too busy for a skip".into()
            }
            _ if self.faults.are_changing() => "a fault has not ended".into(),
            _ if self.idle.settling.is_empty() => "it waits for something other than `settle`".into(),
            _ => "`settle` cannot return, because the services keep sending or calling".into(),
        };
        let title = format!("the test exceeded its time limit of {:?} (`Apps::time_limit`)", self.idle.limit);
        Err(Some(Cause::with_message(title, why)))
    }
}

fn poll(probe: &mut Probe) -> Poll<bool> {
    probe.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

async fn is_idle(client: Client, brokers: usize) -> bool {
    let Ok(state) = client.inspect().await else { return true };
    state.fleet.iter().filter(|broker| broker.ready).count() >= brokers && state.stats.calls == state.stats.calls_ended
}
