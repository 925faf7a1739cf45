//! The conformance suite over mutual TLS, on both runtimes.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use flota_core::config::{Config, Endpoint};
use flota_core::driver::conformance::{Host, conformance};
use flota_test_support::certs::Authority;
use flota_tokio::{Client, ConnectError, Options, Tls};

use crate::connect::fixtures::{Secured, mutual_tls};
use crate::support::{free_udp_port, require_redis};

#[derive(Clone, Copy)]
enum Runtime {
    Tokio,
    AsyncStd,
}

struct OverTls {
    runtime: Runtime,
    servers: [Secured; 2],
    tls: Tls,
    announcements: SocketAddr,
    _ca: Authority,
}

impl OverTls {
    fn start(runtime: Runtime) -> Self {
        let ca = Authority::new();
        let servers = [Secured::start(&ca), Secured::start(&ca)];
        Self {
            runtime,
            servers,
            tls: mutual_tls(&ca),
            announcements: ([127, 0, 0, 1], free_udp_port()).into(),
            _ca: ca,
        }
    }
}

impl Host for OverTls {
    async fn connect(&self, config: Config) -> Result<Client, ConnectError> {
        let options = Options::from(config).tls(self.tls.clone());
        match self.runtime {
            Runtime::Tokio => flota_tokio::connect_with(options).await,
            Runtime::AsyncStd => flota_async_std::connect_with(options).await,
        }
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        let runtime = self.runtime;
        async move {
            match runtime {
                Runtime::Tokio => tokio::time::sleep(time).await,
                Runtime::AsyncStd => async_std::task::sleep(time).await,
            }
        }
    }

    fn hold_up(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn brokers(&self) -> [Endpoint; 2] {
        self.servers.each_ref().map(|server| server.tls.into())
    }

    fn announcements(&self) -> SocketAddr {
        self.announcements
    }

    fn crash(&mut self) {
        self.servers[0].redis.kill();
    }

    fn restart(&mut self) {
        self.servers[0].redis.start_again();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokio_conforms_over_tls() {
    require_redis!();
    conformance(&mut OverTls::start(Runtime::Tokio)).await.unwrap();
}

#[test]
fn async_std_conforms_over_tls() {
    require_redis!();
    async_std::task::block_on(conformance(&mut OverTls::start(Runtime::AsyncStd))).unwrap();
}
