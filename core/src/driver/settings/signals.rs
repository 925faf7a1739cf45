//! The state that a gate shares with its subscription's handlers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, Waker};

use crate::id::DeliveryId;
use crate::sync::Mutex;

#[derive(Debug)]
pub(crate) struct Signals {
    state: Mutex<State>,
    is_holding: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    interrupted: BTreeSet<DeliveryId>,
    wakers: BTreeMap<DeliveryId, Vec<Waker>>,
}

impl Signals {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::new(State::default()), is_holding: AtomicBool::new(false) }
    }

    /// Whether the gate holds messages back, has snoozed some that are not back yet, or tenants wait for a limit.
    pub(crate) fn is_holding(&self) -> bool {
        self.is_holding.load(Ordering::Relaxed)
    }

    pub(crate) fn set_holding(&self, is_holding: bool) {
        self.is_holding.store(is_holding, Ordering::Relaxed);
    }

    pub(crate) fn is_interrupted(&self, delivery: DeliveryId) -> bool {
        self.state.lock().interrupted.contains(&delivery)
    }

    pub(crate) fn poll_interrupted(&self, delivery: DeliveryId, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.interrupted.contains(&delivery) {
            return Poll::Ready(());
        }
        let wakers = state.wakers.entry(delivery).or_default();
        if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) fn interrupt(&self, delivery: DeliveryId) {
        let mut state = self.state.lock();
        state.interrupted.insert(delivery);
        let wakers = state.wakers.remove(&delivery);
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    pub(crate) fn forget(&self, delivery: DeliveryId) {
        let mut state = self.state.lock();
        state.interrupted.remove(&delivery);
        let wakers = state.wakers.remove(&delivery);
        drop(state);
        drop(wakers);
    }
}
