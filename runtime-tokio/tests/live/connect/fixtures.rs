//! Servers with a TLS listener, and waiting for a client's verdict on a broker.

use std::net::SocketAddr;

use flota_core::output::Unready;
use flota_test_support::certs::{Authority, Identity};
use flota_tokio::{Client, Diagnostic, Diagnostics, Options, Tls, connect_with};

use crate::support::{Redis, eventually, free_tcp_port, within};

/// The name in the servers' certificate. It does not resolve.
pub(crate) const NAME: &str = "broker.invalid";

/// A server that requires mutual TLS on `tls`. Its plaintext port is for the test's own queries.
pub(crate) struct Secured {
    pub(crate) redis: Redis,
    pub(crate) tls: SocketAddr,
}

impl Secured {
    pub(crate) fn start(ca: &Authority) -> Self {
        Self::with(ca, &ca.issue(&format!("server{}", free_tcp_port()), &[NAME]), &[])
    }

    pub(crate) fn with(ca: &Authority, identity: &Identity, more: &[&str]) -> Self {
        let port = free_tcp_port();
        let args = ca.server_args(port, identity);
        let args: Vec<&str> = args.iter().map(String::as_str).chain(more.iter().copied()).collect();
        Self { redis: Redis::with(&args), tls: ([127, 0, 0, 1], port).into() }
    }

    pub(crate) fn options(&self, tls: Tls) -> Options {
        Options::from_url(&self.tls.to_string()).unwrap().tls(tls)
    }
}

pub(crate) fn mutual_tls(ca: &Authority) -> Tls {
    let client = ca.issue("client", &[]);
    Tls::new().ca_file(ca.ca()).client_cert(client.cert, client.key).server_name(NAME)
}

/// A client whose brokers are all ready.
pub(crate) async fn ready(options: Options) -> Client {
    let client = connect_with(options).await.unwrap();
    eventually(|| client.fleet(), |fleet| !fleet.is_empty() && fleet.iter().all(|broker| broker.ready)).await;
    client
}

/// Why the only broker cannot be used. A loaded machine gets enough time to finish the handshake.
pub(crate) async fn refusal(mut options: Options) -> Unready {
    options.config_mut().timing.connect = std::time::Duration::from_secs(10);
    let client = connect_with(options).await.unwrap();
    within(client.until(|fleet| fleet.iter().any(|broker| broker.ready || broker.unready.is_some()))).await.unwrap();
    client.fleet()[0].unready.clone().expect("the broker is ready")
}

pub(crate) async fn reported(diagnostics: &mut Diagnostics, code: &str) -> Diagnostic {
    loop {
        let diagnostic = within(diagnostics.next()).await.unwrap();
        if diagnostic.code() == code {
            return diagnostic;
        }
    }
}
