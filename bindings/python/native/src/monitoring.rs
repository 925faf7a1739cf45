//! The server of metrics and probes, and the reports of a supervisor's children.

use pyo3::prelude::*;

use crate::guard;
use crate::process::Owned;

#[pyclass(frozen, module = "flota._native")]
pub(crate) struct MetricsServer(Owned<flota_bridge::MetricsServer>);

#[pymethods]
impl MetricsServer {
    #[new]
    fn new(address: &str, children: Option<&Children>) -> PyResult<Self> {
        guard(|| {
            let children = children.map(|children| children.0.get()).transpose()?;
            Ok(Self(Owned::new(flota_bridge::MetricsServer::start(address, children)?)))
        })
    }

    fn address(&self) -> PyResult<String> {
        guard(|| Ok(self.0.get()?.address()))
    }

    fn on_shutdown(&self) {
        self.0.get().into_iter().for_each(flota_bridge::MetricsServer::on_shutdown);
    }

    /// Does nothing in a forked child.
    fn close(&self) {
        self.0.get().into_iter().for_each(flota_bridge::MetricsServer::close);
    }
}

#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Children(Owned<flota_bridge::Children>);

#[pymethods]
impl Children {
    #[new]
    fn new() -> Self {
        Self(Owned::new(flota_bridge::Children::default()))
    }

    fn add(&self) -> PyResult<Child> {
        guard(|| Ok(Child(Owned::new(self.0.get()?.add()?))))
    }
}

#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Child(Owned<flota_bridge::Child>);

#[pymethods]
impl Child {
    fn fileno(&self) -> PyResult<i32> {
        guard(|| Ok(self.0.get()?.descriptor()))
    }

    fn spawned(&self) -> PyResult<()> {
        guard(|| self.0.get().map(flota_bridge::Child::spawned))
    }

    fn status(&self) -> PyResult<(u64, bool, u64, u64, f64)> {
        let it = guard(|| Ok(self.0.get()?.status()))?;
        Ok((it.reports, it.is_stuck, it.attempts, it.memory_bytes, it.grace.as_secs_f64()))
    }

    fn close(&self) -> PyResult<()> {
        guard(|| self.0.get().map(flota_bridge::Child::close))
    }
}

#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Reporter(Owned<flota_bridge::Reporter>);

#[pymethods]
impl Reporter {
    #[new]
    fn new(fd: i32) -> PyResult<Self> {
        guard(|| Ok(Self(Owned::new(flota_bridge::Reporter::start(fd)?))))
    }

    /// Does nothing in a forked child.
    fn close(&self) {
        self.0.get().into_iter().for_each(flota_bridge::Reporter::close);
    }
}
