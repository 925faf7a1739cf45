//! The embedded brokers of `flota/testing`.

use flota_bridge::{Failure, TestBrokers};
use napi::Result;
use napi_derive::napi;

use crate::guard;

#[napi]
pub struct Brokers(Option<TestBrokers>);

#[napi]
impl Brokers {
    #[napi(constructor)]
    pub fn new(count: u32) -> Result<Self> {
        guard(|| Ok(Self(Some(TestBrokers::start(count as usize).map_err(Failure::system)?))))
    }

    #[napi]
    pub fn addresses(&self) -> Result<Vec<String>> {
        self.with(|fleet| Ok(fleet.brokers().iter().map(|broker| broker.address().to_string()).collect()))
    }

    #[napi]
    pub fn kill(&self, index: u32) -> Result<()> {
        self.with(|fleet| fleet.kill_broker(index as usize))
    }

    #[napi]
    pub fn restart(&self, index: u32, is_empty: bool) -> Result<()> {
        let restart = if is_empty { TestBrokers::restart_broker_empty } else { TestBrokers::restart_broker };
        self.with(|fleet| restart(fleet, index as usize))
    }

    #[napi(catch_unwind)]
    pub fn close(&mut self) {
        self.0 = None;
    }

    fn with<T>(&self, action: impl FnOnce(&TestBrokers) -> std::io::Result<T>) -> Result<T> {
        guard(|| action(self.0.as_ref().ok_or(Failure::invalid("the fleet is closed"))?).map_err(Failure::invalid))
    }
}
