//! Polls a future on the calling thread.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use flota_bridge::Failure;
use pyo3::prelude::*;

use crate::guard;

const SIGNAL_CHECK: Duration = Duration::from_millis(100);

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

thread_local!(static WAKER: Waker = Arc::new(Unpark(thread::current())).into());

/// Waits without the GIL. An exception of a signal handler drops the future.
pub(crate) fn block_on<T>(py: Python<'_>, future: impl Future<Output = Result<T, Failure>>) -> PyResult<T> {
    let mut future = pin!(future);
    loop {
        let poll = |waker: &Waker| Ok(future.as_mut().poll(&mut Context::from_waker(waker))?);
        if let Poll::Ready(value) = guard(|| WAKER.with(poll))? {
            return Ok(value);
        }
        py.detach(|| thread::park_timeout(SIGNAL_CHECK));
        py.check_signals()?;
    }
}
