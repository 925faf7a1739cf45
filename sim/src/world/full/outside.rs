//! The environment of a process's futures: sockets, clocks, timers and, while they are polled, the kernel.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use flota_core::config::Endpoint;
use flota_core::driver::{FleetEvent, FleetEvents};
use flota_core::id::BrokerId;

use super::super::app::{missed, owned};
use super::super::kernel::{AppEvent, Event, Kernel};
use super::super::net::broker_at;
use super::net::End;
use crate::clock::HostClock;
use crate::plan::ServicePlan;
use crate::seen::{Host, Item, Line, What};

/// A future that the executor can run as a task.
pub(super) type Task = Pin<Box<dyn Future<Output = ()>>>;

/// A handle to the state that a process's futures share. They are polled one at a time.
#[derive(Clone)]
pub(super) struct Outside(Rc<RefCell<State>>);

pub(super) struct State {
    /// The simulation's kernel while a future is polled, and a placeholder otherwise.
    pub(super) k: Kernel,
    pub(super) clock: HostClock,
    pub(super) index: u32,
    pub(super) life: u32,
    pub(super) plan: ServicePlan,
    /// Connections, from the dial until the driver drops them.
    pub(super) ends: BTreeMap<Line, End>,
    /// The receive buffer of the announcement socket.
    pub(super) datagrams: VecDeque<(SocketAddr, Bytes)>,
    pub(super) port: Option<Waker>,
    /// The true time at which the driver wants to be woken.
    pub(super) alarm_at: Option<u64>,
    pub(super) alarm: Option<Waker>,
    /// The driver's alarm has fired since the last recorded turn.
    pub(super) time_passed: bool,
    /// The probability of a spurious `Pending` or wake-up, in parts per million.
    pub(super) whims: u32,
    pub(super) spawned: Vec<Task>,
    /// The number of unfinished sends, handlers, calls and operator tasks.
    pub(super) under_way: u32,
    /// The application has begun to shut down. Later the driver ends (`driver_ended`) and the process exits (`dead`).
    pub(super) stopping: bool,
    pub(super) driver_ended: bool,
    pub(super) dead: bool,
    /// A handler has crashed the process.
    pub(super) crashed: bool,
    /// Messages that this process has released once, or retried once from a list queue. Their next delivery succeeds.
    pub(super) released: BTreeSet<Item>,
    pub(super) next_hand: u64,
    pub(super) events: Option<FleetEvents>,
    /// The plan's broker index of each fleet member, derived from its address.
    places: BTreeMap<BrokerId, u32>,
    timers: BTreeMap<u64, Timer>,
    next_timer: u64,
}

#[derive(Default)]
struct Timer {
    rung: bool,
    waker: Option<Waker>,
}

impl Outside {
    pub(super) fn new(index: u32, life: u32, clock: &HostClock, k: &mut Kernel, plan: ServicePlan) -> Self {
        let whims = *k.hosts.pick(&[0, 10_000, 200_000]);
        Self(Rc::new(RefCell::new(State {
            k: k.stand_in(),
            clock: clock.clone(),
            index,
            life,
            plan,
            ends: BTreeMap::new(),
            datagrams: VecDeque::new(),
            port: None,
            alarm_at: None,
            alarm: None,
            time_passed: false,
            whims,
            spawned: Vec::new(),
            under_way: 0,
            stopping: false,
            driver_ended: false,
            dead: false,
            crashed: false,
            released: BTreeSet::new(),
            next_hand: 0,
            events: None,
            places: BTreeMap::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
        })))
    }

    /// Borrows the state. Drop the borrow before calling wakers or futures, which borrow it too.
    pub(super) fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    /// Lends the kernel to the futures that `act` polls.
    pub(super) fn lend<R>(&self, k: &mut Kernel, clock: &HostClock, act: impl FnOnce() -> R) -> R {
        {
            let mut state = self.state();
            std::mem::swap(&mut state.k, k);
            state.clock = clock.clone();
        }
        // Return the kernel on a panic too: the report needs the observations made so far.
        let _back = Back { outside: self, k };
        act()
    }

    pub(super) fn see(&self, what: What) {
        self.state().see(what);
    }

    /// Records the driver's queued fleet events, so that they precede any action that results from them.
    pub(super) fn tell_fleet(&self) {
        let Some(mut events) = self.state().events.take() else { return };
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(event)) = pin!(events.next()).poll(&mut cx) {
            self.state().told(event);
        }
        self.state().events = Some(events);
    }

    /// Sleeps for `us` microseconds of true time.
    pub(super) fn sleep(&self, us: u64) -> Sleep {
        Sleep { outside: self.clone(), us, number: None }
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.state().spawned.push(Box::pin(task));
    }
}

/// A guard that returns the lent kernel when dropped.
struct Back<'a> {
    outside: &'a Outside,
    k: &'a mut Kernel,
}

impl Drop for Back<'_> {
    fn drop(&mut self) {
        if let Ok(mut state) = self.outside.0.try_borrow_mut() {
            std::mem::swap(&mut state.k, self.k);
        }
    }
}

impl State {
    pub(super) fn see(&mut self, what: What) {
        self.k.see(Host::Service(self.index), what);
    }

    fn told(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Broker(event) => {
                self.learn_place(event.broker, &event.address);
                let (id, address, change) = (event.broker, event.address.clone(), event.change.clone());
                self.see(What::Fleet { id, address, change });
            }
            FleetEvent::Partition(event) => {
                let owned = owned(&event, self.k.plan.brokers.len());
                self.see(What::Partition(Box::new(owned)));
            }
            FleetEvent::Warning(warning) => self.see(What::Warned(Box::new((*warning).clone()))),
            FleetEvent::Gap(gap) => {
                let missed = missed(&gap, &self.k.plan, self.index);
                self.see(What::Missed(Box::new(missed)));
            }
            FleetEvent::Skipped(events) => {
                self.see(What::Gap(format!("room for {events} events of a fleet that nobody was slow to read")));
            }
        }
    }

    /// Whether an I/O call spuriously returns `Pending`. It never does while the alarm is due: before firing timers, a
    /// driver may assume that a pending socket is empty.
    pub(super) fn hesitates(&mut self) -> bool {
        let due = self.alarm_at.is_some_and(|at| at <= self.k.at);
        !due && self.k.hosts.chance(self.whims)
    }

    /// How many of `most` bytes a read or write transfers: at least one.
    pub(super) fn some_of(&mut self, most: usize) -> usize {
        if most > 1 && self.k.hosts.chance(self.k.plan.network.cut) {
            1 + self.k.hosts.below(most as u64 - 1) as usize
        } else {
            most
        }
    }

    /// A random delay before a handler starts, in microseconds.
    pub(super) fn lag_us(&mut self) -> u64 {
        if self.k.hosts.chance(200_000) { self.k.hosts.below(50_000) } else { 0 }
    }

    /// A random grace period for the handlers of a consumer that stops.
    pub(super) fn grace(&mut self) -> Duration {
        Duration::from_millis(self.k.hosts.below(2_000))
    }

    fn learn_place(&mut self, id: BrokerId, address: &Endpoint) {
        if let Some(place) = broker_at(address, self.k.plan.brokers.len()) {
            self.places.insert(id, place);
        }
    }

    pub(super) fn place(&self, id: BrokerId) -> Option<u32> {
        self.places.get(&id).copied()
    }

    /// Fires a timer and returns its waker.
    pub(super) fn ring(&mut self, number: u64) -> Option<Waker> {
        let timer = self.timers.get_mut(&number)?;
        timer.rung = true;
        timer.waker.take()
    }
}

/// See [`Outside::sleep`].
pub(super) struct Sleep {
    outside: Outside,
    us: u64,
    number: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (us, known) = (self.us, self.number);
        let mut guard = self.outside.state();
        let state = &mut *guard;
        let number = match known {
            Some(number) => number,
            None => {
                let number = state.next_timer;
                state.next_timer += 1;
                state.timers.insert(number, Timer::default());
                let (service, life) = (state.index, state.life);
                state.k.after(us, Event::App(service, life, AppEvent::Timer(number)));
                number
            }
        };
        let rung = match state.timers.get_mut(&number) {
            Some(timer) if !timer.rung => {
                timer.waker = Some(cx.waker().clone());
                false
            }
            _ => true,
        };
        drop(guard);
        self.number = Some(number);
        if rung { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let timer = self.outside.state().timers.remove(&number);
            drop(timer);
        }
    }
}
