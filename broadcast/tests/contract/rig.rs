//! What the suite needs from each backend, and helpers for all tests.

use std::time::Duration;

use flota_broadcast::{Channel, Error, ErrorKind, Options};
use flota_test_support::checks_timing;

use crate::proxy::Link;
use crate::recorder::Recorder;
use crate::servers::{Certificates, LOGIN};

/// The limit for one step of progress, such as the next message. Long enough for a NATS consumer to expire on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// A timeout for a test that waits for it to pass. It also limits connecting, which takes longer on a busy machine.
pub(crate) fn short_timeout(idle_machine_seconds: u64) -> Options {
    Options::new().timeout(Duration::from_secs(if checks_timing() { idle_machine_seconds } else { 8 }))
}

/// A running broker, and a link to it that a test can break.
pub(crate) trait Rig: Sized {
    /// Whether a subscriber catches up after a short outage, and so needs no gap.
    const KEEPS_POSITION: bool = false;

    async fn start() -> Self;

    /// Starts a broker that [`restart`](Self::restart) may kill, if [`start`](Self::start) shares one between tests.
    async fn start_unshared() -> Self {
        Self::start().await
    }

    /// The URL of a connection over the link.
    fn url(&self) -> String;

    /// The URL of a connection that stays up when the link breaks. `None` if the broker is inside the process.
    fn direct_url(&self) -> Option<String>;

    fn set_link(&self, link: Link);

    /// The bytes that the broker has sent over the link.
    fn received_bytes(&self) -> usize;

    /// Kills the broker, and starts an empty one in its place.
    async fn restart(&mut self);

    /// Counts everything that the broker holds for the subscribers of `channel` that connected over the link.
    async fn subscriber_state(&self, channel: &str) -> usize;

    /// Whether the broker rejects a message of 17 MB.
    fn limits_size(&self) -> bool {
        true
    }

    /// Whether the broker drops the messages of a subscriber that is 6,000 messages and 48 MB behind, with a backlog of 1,500.
    fn limits_backlog(&self) -> bool {
        true
    }
}

/// A name that no other test uses, because some brokers are shared. The dot checks that every backend accepts one.
pub(crate) fn unique_name() -> String {
    format!("flota-test.{:x}", fastrand::u64(..))
}

pub(crate) async fn open(url: &str, name: &str) -> Channel {
    open_with(url, name, Options::new()).await
}

pub(crate) async fn open_with(url: &str, name: &str, options: Options) -> Channel {
    try_open(url, name, options).await.unwrap()
}

pub(crate) async fn try_open(url: &str, name: &str, options: Options) -> Result<Channel, Error> {
    flota_broadcast::connect_with(url, options).await?.channel(name).await
}

/// Fails the test if `future` takes longer than [`PATIENCE`].
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Polls state that has no change notification.
pub(crate) async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    soon(what, poll).await;
}

/// Runs blocking work without stopping the proxies and clients on the test's runtime.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

#[track_caller]
pub(crate) fn assert_error(error: &Error, kind: ErrorKind, words: &[&str]) {
    assert_eq!(error.kind(), kind, "{error}");
    for word in words {
        assert!(error.to_string().contains(word), "{word:?} is missing from: {error}");
    }
}

/// Checks a server on `port` that requires mutual TLS and [`LOGIN`].
pub(crate) async fn check_tls_and_login(scheme: &str, port: u16, certificates: &Certificates) {
    let url =
        |login: &str, ca: &str, identity: &str| format!("{scheme}://{login}@127.0.0.1:{port}?tls_ca={ca}{identity}");
    let (ca, client) = (certificates.authority.ca(), &certificates.client);
    let identity = format!("&tls_cert={}&tls_key={}", client.cert, client.key);

    let channel = open(&url(LOGIN, &ca, &identity), &unique_name()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("secret").await.unwrap();
    recorder.expect(["secret"]).await;

    let error = flota_broadcast::connect(&url("app:hunter2", &ca, &identity)).await.unwrap_err();
    assert_error(&error, ErrorKind::Refused, &[&port.to_string()]);
    assert!(!format!("{error:?}").contains("hunter2"), "{error}");

    let stranger = Certificates::new();
    let error = flota_broadcast::connect(&url(LOGIN, &stranger.authority.ca(), &identity)).await.unwrap_err();
    assert_error(&error, ErrorKind::Refused, &["certificate"]);

    // In TLS 1.3 the server's alert races with its reset, so the kind of this error varies.
    flota_broadcast::connect(&url(LOGIN, &ca, "")).await.unwrap_err();
}
