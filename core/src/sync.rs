//! Synchronisation primitives: std's, or loom's under `--cfg loom`, which explores every interleaving.
//!
//! `Arc` is always std's, because wakers are built from it and methods take `self: &Arc<Self>`. Its reference counting
//! is not under test.

pub(crate) use alloc::sync::Arc;

// Loom is a dependency of tests only.
#[cfg(all(loom, test))]
use ::loom::sync as edition;
#[cfg(not(all(loom, test)))]
use ::std::sync as edition;

pub(crate) mod atomic {
    //! Atomic integers.

    pub(crate) use super::edition::atomic::{AtomicUsize, Ordering};
}

pub(crate) use edition::MutexGuard;

/// A mutex that ignores poisoning. Its data is consistent whenever the lock is free, so a panic in one thread need not
/// spread to the others.
#[derive(Debug)]
pub(crate) struct Mutex<T>(edition::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(edition::Mutex::new(value))
    }

    /// Waits for the lock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(::std::sync::PoisonError::into_inner)
    }
}
