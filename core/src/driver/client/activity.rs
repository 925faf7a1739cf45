//! The client's sleeps and polling loops, and their record, with which a simulation can skip the time in between.

use alloc::vec::Vec;
use core::future::poll_fn;
use core::pin::pin;
use core::time::Duration;

use super::{Client, Stopped};
use crate::driver::message::{Answers, Completion, ControlRequest, Mailbox, Query, ToDriver};
use crate::sync::{Arc, Mutex};

/// What a client is doing. Only for `flota-sim`, in which tasks and the driver never run at the same time.
#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "only the simulator uses it")]
pub struct Activity {
    inbox: Arc<Mailbox>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The time of the current turn, on the simulation's clock.
    now: Duration,
    /// The requests in the inbox that precede this turn, or come from polling loops.
    ignored: usize,
    waits: Vec<Wait>,
}

#[derive(Clone, Copy, PartialEq)]
enum Wait {
    /// A polling loop.
    Loop,
    /// A polling loop is between two polls.
    Pause,
    /// A task must continue at this time.
    Until(Duration),
}

impl Activity {
    /// Starts to record the activity of `client` and of its future clones.
    pub fn attach(client: &mut Client) -> Arc<Self> {
        let activity = Self { inbox: Arc::clone(client.inbox()), state: Mutex::new(State::default()) };
        Arc::clone(client.activity.insert(Arc::new(activity)))
    }

    /// Call this before the application's tasks run.
    pub fn begin_turn(&self, now: Duration) {
        let mut state = self.state.lock();
        (state.now, state.ignored) = (now, self.inbox.queued());
    }

    /// Whether a task has used the client in this turn, outside polling loops.
    pub fn has_requests(&self) -> bool {
        self.inbox.queued() > self.state.lock().ignored
    }

    /// Whether the client has a polling loop.
    pub fn is_polling(&self) -> bool {
        self.state.lock().waits.contains(&Wait::Loop)
    }

    /// The time until which no sleep or polling loop needs the driver, provided that no message moves.
    pub fn idle_until(&self) -> Duration {
        let State { now, waits, .. } = &*self.state.lock();
        let count = |kind| waits.iter().filter(|wait| **wait == kind).count();
        if count(Wait::Pause) < count(Wait::Loop) {
            return *now;
        }
        waits.iter().fold(Duration::MAX, |first, wait| if let Wait::Until(at) = wait { first.min(*at) } else { first })
    }
}

impl Client {
    /// Waits on the driver's clock.
    pub(in crate::driver) async fn sleep(&self, after: Duration) -> Result<(), Stopped> {
        self.sleep_between(after, after).await
    }

    /// Runs a loop that polls the brokers and waits with [`poll_pause`](Self::poll_pause). Its requests do not keep a
    /// simulation from skipping time, so it must not send messages.
    pub(in crate::driver) async fn polling<T>(&self, work: impl Future<Output = T>) -> T {
        let (mut work, _loop) = (pin!(work), self.record(|_| Wait::Loop));
        poll_fn(|cx| {
            let Some(activity) = &self.activity else { return work.as_mut().poll(cx) };
            let before = activity.inbox.queued();
            let poll = work.as_mut().poll(cx);
            activity.state.lock().ignored += activity.inbox.queued().saturating_sub(before);
            poll
        })
        .await
    }

    /// Waits for the shorter of `pause` and `limit` in a [polling](Self::polling) loop. A simulation in which nothing else
    /// happens extends the pause up to `limit`, which may be [`Duration::MAX`].
    pub(in crate::driver) async fn poll_pause(&self, pause: Duration, limit: Duration) -> Result<(), Stopped> {
        let _pause = self.record(|_| Wait::Pause);
        self.sleep_between(pause.min(limit), limit).await
    }

    /// Like [`poll_pause`](Self::poll_pause), but the pause lasts until `poll` completes.
    pub(in crate::driver) async fn pausing<T>(&self, poll: impl Future<Output = T>, limit: Duration) -> T {
        let _pause = (self.record(|_| Wait::Pause), self.record(|now| Wait::Until(now.saturating_add(limit))));
        poll.await
    }

    /// Asks the brokers within `period`, together with this client's other polls. There must be a query.
    pub(in crate::driver) async fn shared_poll(
        &self,
        period: Duration,
        queries: Vec<Query>,
    ) -> Result<Answers, Stopped> {
        assert!(!queries.is_empty(), "a round ends with its last reply");
        let request = |ticket| ToDriver::Control(ControlRequest::Poll(period, queries, ticket).into());
        match self.inbox().push_with_ticket(request).await {
            Ok(Completion::Polled(answers)) => Ok(*answers),
            _ => Err(Stopped),
        }
    }

    async fn sleep_between(&self, after: Duration, limit: Duration) -> Result<(), Stopped> {
        let _limit = self.record(|now| Wait::Until(now.saturating_add(limit)));
        match self.handle.timer(after).await {
            Ok(Completion::Timer(_)) => Ok(()),
            _ => Err(Stopped),
        }
    }

    /// In a simulation, records `wait(now)` until the result is dropped.
    fn record(&self, wait: impl FnOnce(Duration) -> Wait) -> Option<Recorded<'_>> {
        let activity = self.activity.as_deref()?;
        let mut state = activity.state.lock();
        let wait = wait(state.now);
        state.waits.push(wait);
        Some(Recorded(activity, wait))
    }
}

struct Recorded<'a>(&'a Activity, Wait);

impl Drop for Recorded<'_> {
    fn drop(&mut self) {
        let waits = &mut self.0.state.lock().waits;
        if let Some(at) = waits.iter().position(|wait| *wait == self.1) {
            waits.swap_remove(at);
        }
    }
}
