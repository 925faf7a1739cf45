//! The embedded brokers of `flota.testing`.

use flota_bridge::{Failure, TestBrokers};
use pyo3::prelude::*;

use crate::guard;
use crate::process::Owned;

#[pyclass(module = "flota._native")]
pub(crate) struct Brokers(Option<Owned<TestBrokers>>);

#[pymethods]
impl Brokers {
    #[new]
    fn new(count: usize) -> PyResult<Self> {
        guard(|| Ok(Self(Some(Owned::new(TestBrokers::start(count).map_err(Failure::system)?)))))
    }

    fn addresses(&self) -> PyResult<Vec<String>> {
        self.with(|fleet| Ok(fleet.brokers().iter().map(|broker| broker.address().to_string()).collect()))
    }

    fn kill(&self, index: usize) -> PyResult<()> {
        self.with(|fleet| fleet.kill_broker(index))
    }

    fn restart(&self, index: usize, is_empty: bool) -> PyResult<()> {
        self.with(|fleet| if is_empty { fleet.restart_broker_empty(index) } else { fleet.restart_broker(index) })
    }

    fn close(&mut self) {
        self.0 = None;
    }
}

impl Brokers {
    fn with<T>(&self, action: impl FnOnce(&TestBrokers) -> std::io::Result<T>) -> PyResult<T> {
        let fleet = self.0.as_ref().ok_or(Failure::invalid("the brokers have stopped"));
        guard(|| action(fleet?.get()?).map_err(Failure::invalid))
    }
}
