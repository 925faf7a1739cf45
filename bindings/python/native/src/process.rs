//! Keeps a forked child away from the state of its parent.

use std::sync::atomic::{AtomicU32, Ordering};

use flota_bridge::Failure;

/// The id of this process, when it last created a value or was forked by Python.
static KNOWN_ID: AtomicU32 = AtomicU32::new(0);

/// Updates and returns [`KNOWN_ID`].
pub(crate) fn refresh_id() -> u32 {
    let id = std::process::id();
    KNOWN_ID.store(id, Ordering::Relaxed);
    id
}

/// A value that only the process that created it can use or drop. A child has none of the threads that serve the value, may find
/// its locks held for ever, and shares its sockets with the parent.
pub(crate) struct Owned<T> {
    process: u32,
    value: Option<T>,
}

impl<T> Owned<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: refresh_id(), value: Some(value) }
    }

    pub(crate) fn get(&self) -> Result<&T, Failure> {
        self.get_in(std::process::id())
    }

    /// Like [`get`](Self::get) without its system call, for the start and end of each job. It misses a fork that skips Python's
    /// hooks, which servers such as uWSGI make between handlers and not within one.
    pub(crate) fn get_in_handler(&self) -> Result<&T, Failure> {
        self.get_in(KNOWN_ID.load(Ordering::Relaxed))
    }

    fn get_in(&self, process: u32) -> Result<&T, Failure> {
        let value = self.value.as_ref().filter(|_| self.process == process);
        value
            .ok_or_else(|| Failure::invalid("a forked process cannot use a job, listener or test broker of its parent"))
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if self.process != std::process::id() {
            std::mem::forget(self.value.take());
        }
    }
}
