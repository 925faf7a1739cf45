//! The tokio runtime of one simulated process. Its clock is paused, and follows the simulation in whole milliseconds.
//!
//! Each process needs its own runtime, because a crash must drop exactly the tasks that it has spawned. Tokio reports
//! neither a runtime's next deadline nor whether a task has run, so this module finds out both in other ways.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use flota_core::driver::HandlerResult;
use tokio::runtime::Builder;
use tokio::time::Instant;

use super::blocking::Blocking;
use super::lock;

/// The future that stands for a program's `main`.
pub(super) type Main = Pin<Box<dyn Future<Output = HandlerResult>>>;

/// The most task polls before simulated time moves on. A task that waits in a loop of `yield_now` needs time to pass.
const POLLS: u32 = 100;

/// The result of [`Runtime::run`].
pub(super) enum Turn {
    /// No task was ready.
    Idle,
    /// Tasks have run, and all are waiting now.
    Ran,
    /// Tasks have run, and some are still ready.
    Busy,
    /// The main future has returned.
    Exited(HandlerResult),
}

pub(super) struct Runtime {
    /// `None` only while the runtime is dropped.
    main: Option<Main>,
    main_woken: Arc<Flag>,
    tokio: tokio::runtime::Runtime,
    blocking: Arc<Blocking>,
    /// The waker to call once tokio has moved its clock past this time.
    waiting: Arc<Mutex<Option<(Instant, Waker)>>>,
    /// The time of tokio's clock on the simulation's scale.
    now_ms: u64,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Runtime {
    pub(super) fn new(now_ms: u64, seed: u64, main: Main) -> Self {
        let waiting: Arc<Mutex<Option<(Instant, Waker)>>> = Arc::default();
        let waiter = Arc::clone(&waiting);
        let mut builder = Builder::new_current_thread();
        // With these intervals, `block_on` regains control after every task poll, and tasks woken from outside run first.
        builder.enable_time().start_paused(true).event_interval(1).global_queue_interval(1);
        // A wake-up keeps tokio from moving its clock, so an unconditional one would stop time.
        builder.on_thread_unpark(move || {
            let moved = lock(&waiter).take_if(|(start, _)| Instant::now() > *start);
            moved.into_iter().for_each(|(_, waker)| waker.wake());
        });
        let blocking = Blocking::install(&mut builder);
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        #[cfg(not(tokio_unstable))]
        let _ = seed;
        let tokio = builder.build().expect("a runtime without I/O needs no resources");
        Self { main: Some(main), main_woken: Arc::new(Flag(AtomicBool::new(true))), tokio, blocking, waiting, now_ms }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The number of spawned tasks that have not finished.
    pub(super) fn tasks(&self) -> usize {
        self.tokio.metrics().num_alive_tasks()
    }

    /// Whether a driver or another process has woken a task.
    pub(super) fn is_woken(&self) -> bool {
        is_woken(&self.tokio, &self.main_woken)
    }

    /// Moves the clock to `until_ms`, or less far if a timer may be due earlier. No task may be ready.
    pub(super) fn wait(&mut self, until_ms: u64) {
        let waited = self.tokio.block_on(async {
            let start = Instant::now();
            let mut limit = pin!(tokio::time::sleep(Duration::from_millis(until_ms - self.now_ms)));
            // An idle runtime moves a paused clock to its next deadline.
            let moved = poll_fn(|cx| {
                *lock(&self.waiting) = Some((start, cx.waker().clone()));
                if Instant::now() > start { Poll::Ready(()) } else { limit.as_mut().poll(cx) }
            });
            moved.await;
            *lock(&self.waiting) = None;
            start.elapsed()
        });
        self.now_ms += waited.as_millis() as u64;
    }

    /// Moves the clock to `now_ms`, and polls tasks until all of them wait.
    pub(super) fn run(&mut self, now_ms: u64) -> Turn {
        let Self { main, main_woken, tokio, blocking, .. } = self;
        let gap = Duration::from_millis(now_ms - std::mem::replace(&mut self.now_ms, now_ms));
        let waker = Waker::from(Arc::clone(main_woken));
        let mut polls = u32::from(is_woken(tokio, main_woken));
        tokio.block_on(async {
            if !gap.is_zero() {
                tokio::time::advance(gap).await;
            }
            while polls < POLLS {
                let before = polls;
                if let Some(main) = main.as_mut().filter(|_| main_woken.0.swap(false, Ordering::Relaxed)) {
                    polls += 1;
                    if let Poll::Ready(result) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                        return Turn::Exited(result);
                    }
                }
                polls += poll_ready_tasks().await;
                if polls == before && !is_woken(tokio, main_woken) && !blocking.run() {
                    return if polls == 0 { Turn::Idle } else { Turn::Ran };
                }
            }
            Turn::Busy
        })
    }
}

fn is_woken(tokio: &tokio::runtime::Runtime, main: &Flag) -> bool {
    main.0.load(Ordering::Relaxed) || tokio.metrics().global_queue_depth() > 0
}

/// Lets tokio poll the tasks that are ready, and returns their number. They are queued ahead of an empty task.
async fn poll_ready_tasks() -> u32 {
    let last = tokio::spawn(async {});
    let mut polls = 0;
    poll_fn(|cx| {
        if last.is_finished() {
            return Poll::Ready(polls - 1);
        }
        polls += 1;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.blocking.close();
        // Destructors may spawn tasks.
        let _context = self.tokio.enter();
        self.main = None;
    }
}

/// When to look next for the due timers of a process that has been waiting for `waited_ms`, counted from the same start.
///
/// The steps grow with the wait, and end at round times, which most timers have. Others are up to 5% late.
pub(super) fn next_look_ms(waited_ms: u64) -> u64 {
    let most = (waited_ms / 20).clamp(1, (waited_ms / 1_000).max(1_000));
    let unit = 10_u64.pow(most.ilog10());
    let step = [5 * unit, 2 * unit].into_iter().find(|step| *step <= most).unwrap_or(unit);
    (waited_ms / step + 1) * step
}
