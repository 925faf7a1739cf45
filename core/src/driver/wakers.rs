//! Storing and waking wakers that a lock guards, and racing two futures.
//!
//! No waker is woken or dropped under a lock: it may hold the last reference to a task, whose drop may take the lock again.

use core::future::poll_fn;
use core::pin::pin;
use core::task::{Poll, Waker};

use crate::sync::MutexGuard;

/// Stores `waker` in a `slot` of the guarded state, releases the lock, and returns `Pending`.
#[inline]
pub(super) fn park<S, T>(
    mut guard: MutexGuard<'_, S>,
    slot: fn(&mut S) -> &mut Option<Waker>,
    waker: &Waker,
) -> Poll<T> {
    let replaced = refresh(slot(&mut guard), waker);
    drop(guard);
    drop(replaced);
    Poll::Pending
}

/// Stores `waker` unless an equivalent one is stored. Returns the replaced waker, which the caller must drop after
/// releasing the lock.
pub(super) fn refresh(stored: &mut Option<Waker>, waker: &Waker) -> Option<Waker> {
    match stored {
        Some(old) if old.will_wake(waker) => None,
        _ => stored.replace(waker.clone()),
    }
}

/// Releases the lock, and then wakes a waker that was taken under it.
#[inline]
pub(super) fn wake_unlocked<S>(waker: Option<Waker>, guard: MutexGuard<'_, S>) {
    drop(guard);
    wake(waker);
}

pub(super) fn wake(sleeper: Option<Waker>) {
    if let Some(waker) = sleeper {
        waker.wake();
    }
}

/// The output of the future that completes first: `Ok` for `first`, which is also polled first, and `Err` for `second`.
pub(super) async fn race<A, B>(first: impl Future<Output = A>, second: impl Future<Output = B>) -> Result<A, B> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| match first.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => second.as_mut().poll(cx).map(Err),
    })
    .await
}
