//! Every runtime makes the same of a client: the conformance suite on each, with embedded brokers.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use flota_core::config::{Config, Endpoint};
use flota_core::driver::conformance::{Host, conformance};
use flota_core::driver::{Client, ConnectError};
use flota_sim::embedded::{Embedded, Options};
use flota_test_support::{free_tcp_port, free_udp_port};

/// Two brokers.
struct Brokers {
    first: Option<Embedded>,
    addresses: [SocketAddr; 2],
    port: SocketAddr,
    _second: Embedded,
}

impl Brokers {
    fn start() -> Self {
        let [first, second] = [(); 2].map(|()| {
            let address = ([127, 0, 0, 1], free_tcp_port()).into();
            Embedded::start(Options { address, ..Options::default() }).unwrap()
        });
        let port = ([127, 0, 0, 1], free_udp_port()).into();
        Self { addresses: [first.address(), second.address()], port, first: Some(first), _second: second }
    }

    fn endpoints(&self) -> [Endpoint; 2] {
        self.addresses.map(Endpoint::Ip)
    }

    fn crash(&mut self) {
        self.first.take().unwrap().kill();
    }

    fn restart(&mut self) {
        let options = Options { address: self.addresses[0], ..Options::default() };
        self.first = Some(Embedded::start(options).unwrap());
    }
}

macro_rules! host {
    ($name:ident, $connect:path, $sleep:path) => {
        struct $name(Brokers);

        impl Host for $name {
            fn connect(&self, config: Config) -> impl Future<Output = Result<Client, ConnectError>> {
                $connect(config)
            }

            fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
                $sleep(time)
            }

            #[allow(clippy::disallowed_methods, reason = "a thread that does nothing else is what is wanted")]
            fn hold_up(&self, time: Duration) {
                std::thread::sleep(time);
            }

            fn brokers(&self) -> [Endpoint; 2] {
                self.0.endpoints()
            }

            fn announcements(&self) -> SocketAddr {
                self.0.port
            }

            fn crash(&mut self) {
                self.0.crash();
            }

            fn restart(&mut self) {
                self.0.restart();
            }
        }
    };
}

host!(OnTokio, flota_tokio::connect, tokio::time::sleep);
host!(OnAsyncStd, flota_async_std::connect, async_std::task::sleep);

#[tokio::test]
async fn tokio_conforms_on_one_thread() {
    conformance(&mut OnTokio(Brokers::start())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokio_conforms_on_several_threads() {
    conformance(&mut OnTokio(Brokers::start())).await.unwrap();
}

#[test]
fn async_std_conforms() {
    async_std::task::block_on(conformance(&mut OnAsyncStd(Brokers::start()))).unwrap();
}
