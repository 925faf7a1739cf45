//! Runs a simulation on its own thread, to see panics that tokio or a runner catches, and tasks that never yield.

use std::cell::RefCell;
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::lock;

/// A panic on a simulation's thread.
pub(super) struct Panic {
    /// The file and line.
    pub(super) location: String,
    pub(super) message: String,
}

/// Collects the first panic on the threads of one simulation.
#[derive(Clone)]
pub(super) struct Panics {
    first: Arc<Mutex<Option<Panic>>>,
    /// Whether panics are also printed, with a backtrace if that is enabled.
    are_printed: bool,
}

thread_local! {
    static PANICS: RefCell<Option<Panics>> = const { RefCell::new(None) };
}

impl Panics {
    /// The collector of this thread, if it belongs to a simulation.
    pub(super) fn current() -> Option<Self> {
        PANICS.try_with(|panics| panics.borrow().clone()).ok().flatten()
    }

    pub(super) fn collect_here(&self) {
        PANICS.set(Some(self.clone()));
    }

    fn record(&self, info: &PanicHookInfo<'_>) {
        let location = info.location().map_or_else(String::new, |at| format!("{}:{}", at.file(), at.line()));
        let message = crate::trial::message_of(info.payload()).to_string();
        lock(&self.first).get_or_insert(Panic { location, message });
    }
}

static IS_HOOKED: AtomicBool = AtomicBool::new(false);

/// Lives in the panic hook, and is dropped when other code replaces the hook without calling it.
struct Hooked;

impl Drop for Hooked {
    fn drop(&mut self) {
        IS_HOOKED.store(false, Ordering::Release);
    }
}

/// Installs the panic hook unless it is in place. Panics on other threads go to the previous hook.
fn hook() {
    static INSTALLING: Mutex<()> = Mutex::new(());
    if IS_HOOKED.load(Ordering::Acquire) {
        return;
    }
    let _installing = lock(&INSTALLING);
    if IS_HOOKED.load(Ordering::Acquire) {
        return;
    }
    let (previous, hooked) = (std::panic::take_hook(), Hooked);
    std::panic::set_hook(Box::new(move |info| {
        let _hooked = &hooked;
        if Panics::current().inspect(|panics| panics.record(info)).is_none_or(|panics| panics.are_printed) {
            previous(info);
        }
    }));
    IS_HOOKED.store(true, Ordering::Release);
}

/// Takes the first panic of this thread's simulation since the last call.
pub(super) fn take_panic() -> Option<Panic> {
    hook();
    PANICS.with_borrow(|panics| lock(&panics.as_ref()?.first).take())
}

/// The progress of a simulation, which the waiting thread watches.
#[derive(Default)]
pub(super) struct Progress {
    steps: AtomicU64,
    /// The process that ran last, and the simulated time.
    place: Mutex<(u32, u64)>,
}

impl Progress {
    pub(super) fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn enter(&self, process: u32, at: u64) {
        *lock(&self.place) = (process, at);
    }
}

/// Runs `simulate` on a new thread. If it makes no step for `limit` of real time, abandons the thread, and returns the
/// process that ran last and the simulated time.
pub(super) fn watch<T: Send + 'static>(
    limit: Duration,
    prints_panics: bool,
    simulate: impl FnOnce(&Progress) -> T + Send + 'static,
) -> Result<T, (u32, u64)> {
    const PERIOD: Duration = Duration::from_millis(100);
    /// The usual stack of a main thread. Unoptimised futures need much of it.
    const STACK: usize = 8 << 20;
    hook();
    let progress = Arc::new(Progress::default());
    let (shared, (sender, result)) = (Arc::clone(&progress), mpsc::channel());
    let thread = std::thread::Builder::new().name("flota-sim".to_string()).stack_size(STACK).spawn(move || {
        Panics { first: Arc::default(), are_printed: prints_panics }.collect_here();
        let _ = sender.send(simulate(&shared));
    });
    let thread = thread.expect("cannot start the simulation's thread");
    // Periods are counted instead of measured, so that a suspended test process does not look stuck.
    let (mut steps, mut stuck) = (0, Duration::ZERO);
    while stuck < limit {
        match result.recv_timeout(PERIOD) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => {
                let before = std::mem::replace(&mut steps, progress.steps.load(Ordering::Relaxed));
                stuck = if steps == before { stuck + PERIOD } else { Duration::ZERO };
            }
            Err(RecvTimeoutError::Disconnected) => {
                let panic = thread.join().expect_err("the thread sends a result unless it panics");
                panic!("the simulator {}", crate::trial::text_of(&*panic));
            }
        }
    }
    Err(*lock(&progress.place))
}
