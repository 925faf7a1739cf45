//! The extension module of Flota for Python. It converts between Python values and those of [`flota_bridge`], which documents
//! the methods. `src/flota/_native.pyi` declares their types.
//!
//! Only `send_blocking` waits for the network. Otherwise Python waits on a socket, so signals, asyncio and gevent work as usual.

#![forbid(unsafe_code)]

mod blocking;
mod monitoring;
mod plain;
mod process;
mod queue;
mod testing;
mod wakeup;

use flota_bridge::Failure;
use pyo3::prelude::*;

pyo3::create_exception!(
    flota._native,
    Refused,
    pyo3::exceptions::PyException,
    "Its argument is the JSON of a failure."
);

/// Turns a failure or a panic into an exception.
fn guard<T>(action: impl FnOnce() -> Result<T, Failure>) -> PyResult<T> {
    Failure::catch(action).map_err(|failure| Refused::new_err(failure.to_json()))
}

#[pymodule(gil_used = true)]
mod _native {
    use flota_bridge::{Dialect, MessageId, Trace};
    use pyo3::prelude::*;

    #[pymodule_export]
    use super::Refused;
    #[pymodule_export]
    use super::monitoring::{Child, Children, MetricsServer, Reporter};
    #[pymodule_export]
    use super::queue::{Handle, Listener, Queue};
    #[pymodule_export]
    use super::testing::Brokers;
    use super::{guard, plain, process};

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    #[pyfunction]
    fn delay(options: &str) -> PyResult<Option<f64>> {
        guard(|| Ok(Dialect::Python.delay(options)?.map(|delay| delay.as_secs_f64())))
    }

    #[pyfunction]
    fn unique_id(name: &str) -> String {
        MessageId::of(name.as_bytes()).to_string()
    }

    #[pyfunction]
    fn on_fork() {
        process::refresh_id();
    }

    #[pyfunction]
    fn is_plain(value: &Bound<'_, PyAny>) -> bool {
        plain::is_plain(value, plain::MAX_DEPTH)
    }

    #[pyfunction]
    fn is_traceparent(text: &str) -> bool {
        text.parse::<Trace>().is_ok()
    }
}
