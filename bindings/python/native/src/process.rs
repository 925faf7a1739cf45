//! Keeps a forked child away from the state of its parent.

use flota_bridge::Failure;

/// A value that only the process that created it can use or drop. A child has none of the threads that serve the value, may find
/// its locks held for ever, and shares its sockets with the parent.
pub(crate) struct Owned<T> {
    process: u32,
    value: Option<T>,
}

impl<T> Owned<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: std::process::id(), value: Some(value) }
    }

    pub(crate) fn get(&self) -> Result<&T, Failure> {
        let value = self.value.as_ref().filter(|_| self.process == std::process::id());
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
