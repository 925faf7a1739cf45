//! The server of metrics and probes.

use napi::Result;
use napi_derive::napi;

use crate::guard;

#[napi]
pub struct MetricsServer(flota_bridge::MetricsServer);

#[napi]
impl MetricsServer {
    #[napi(constructor)]
    pub fn new(address: String) -> Result<Self> {
        guard(|| flota_bridge::MetricsServer::start(&address, None).map(Self))
    }

    #[napi(catch_unwind)]
    pub fn address(&self) -> String {
        self.0.address()
    }

    #[napi(catch_unwind)]
    pub fn on_shutdown(&self) {
        self.0.on_shutdown();
    }

    #[napi(catch_unwind)]
    pub fn close(&self) {
        self.0.close();
    }
}
