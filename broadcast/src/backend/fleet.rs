//! A Flota fleet, through its own broadcast. A subscriber keeps its position on each broker across reconnects.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::output::UnreadyReason;
use flota_tokio::{BrokerId, BrokerInfo, Client, Listener, Tls};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::tls::TlsFiles;
use super::{Broadcast, Event, Fanout, Limits, Source, async_trait};
use crate::url::Url;
use crate::{Error, ErrorKind};

/// How long discovery listens after the first broker is ready. Brokers announce themselves every second by default.
const DISCOVERY: Duration = Duration::from_millis(1_200);
/// How often a subscriber checks for gaps and lost brokers while no message arrives.
const CHECK: Duration = Duration::from_millis(200);

/// A Flota fleet, for a service that already has a [`Client`]. Needs the cargo feature `fleet`.
///
/// ```
/// use flota_broadcast::{Broker, Options, backend::Fleet};
///
/// fn share(client: &flota_tokio::Client) -> Broker {
///     Broker::new(Fleet::new(client.clone()), Options::new())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Fleet {
    client: Client,
}

impl Fleet {
    /// Broadcasts through `client`. Its channels are those of [`Client::broadcast`].
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    pub(super) async fn open(url: Url, limit: Duration) -> Result<Self, Error> {
        let options = client_options(url)?;
        let listens = options.config().discovery.is_some();
        let discovers = listens || !options.bootstrap_addresses().is_empty();
        let client = flota_tokio::connect_with(options).await.map_err(|error| match error {
            flota_tokio::ConnectError::Config(error) => Error::invalid_url(error),
            other => Error::unavailable(other),
        })?;
        // A broker that is first contacted after `subscribe` can deliver slightly older messages, so wait for all of them.
        let is_settled = |fleet: &[BrokerInfo]| {
            let all_tried = !fleet.is_empty() && fleet.iter().all(|broker| broker.ready || broker.unready.is_some());
            all_tried && (!discovers || fleet.iter().any(is_readable))
        };
        // The check below reports the state in which this wait ended.
        let _ = timeout(limit, client.until(is_settled)).await;
        let fleet = client.fleet();
        // A listed broker that rejects this client will not recover by itself, and its messages would never arrive.
        let rejecting: Vec<_> = fleet.iter().filter(|broker| !discovers && rejects_client(broker)).cloned().collect();
        let checked = check_available(if rejecting.is_empty() { &fleet } else { &rejecting });
        checked.map_err(|error| error.context("cannot connect to the fleet"))?;
        if listens {
            sleep(DISCOVERY).await;
        }
        Ok(Self { client })
    }
}

fn client_options(mut url: Url) -> Result<flota_tokio::Options, Error> {
    if url.scheme() == "flota" {
        if !url.address().is_empty() {
            return Err(Error::invalid_url("flota:// takes no address; set FLOTA_BROKERS, or use redis://HOST,HOST"));
        }
        url.reject_others("no parameters, and reads the FLOTA_* variables")?;
        return flota_tokio::Options::from_env().map_err(Error::invalid_url);
    }
    let files = TlsFiles::take(&mut url, &["rediss", "valkeys"])?;
    let database = url.take("db")?.map(|number| format!("?db={number}")).unwrap_or_default();
    url.reject_others("db, tls_ca, tls_cert and tls_key")?;
    let options =
        flota_tokio::Options::from_url(&url.expand(&database)).map_err(|error| Error::invalid_url(error.must))?;
    let Some(files) = files else { return Ok(options) };
    let mut tls = Tls::new();
    if let Some(ca) = files.ca {
        tls = tls.ca_file(ca);
    }
    if let Some((cert, key)) = files.identity {
        tls = tls.client_cert(cert, key);
    }
    Ok(options.tls(tls))
}

#[async_trait]
impl Broadcast for Fleet {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        let channel = self.client.broadcast(name).keep(limits.backlog);
        let key = format!("{:x}", fastrand::u32(..)).into();
        Ok(Arc::new(FleetChannel { client: self.client.clone(), channel, key, timeout: limits.timeout }))
    }
}

struct FleetChannel {
    client: Client,
    channel: flota_tokio::Broadcast,
    /// Sends this handle's messages through one broker, which keeps them in order.
    key: Bytes,
    timeout: Duration,
}

#[async_trait]
impl Fanout for FleetChannel {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        // The client would wait for a broker, and the timeout would then hide the cause.
        check_available(&self.client.fleet())?;
        self.channel.publish(flota_tokio::Message::from(body).key(self.key.clone())).await.map(drop).map_err(convert)
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        check_available(&self.client.fleet())?;
        let mut brokers = Brokers { known: HashMap::new(), timeout: self.timeout, interrupted: false };
        brokers.check(&self.client.fleet());
        let listener = self.channel.subscribe().await.map_err(convert)?;
        let mut ticks = interval(CHECK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Box::new(Subscriber { client: self.client.clone(), listener, gaps: 0, next: None, brokers, ticks }))
    }
}

struct Subscriber {
    client: Client,
    listener: Listener,
    /// The listener's gaps that have been reported.
    gaps: u64,
    /// A message that waits until any gap before it is reported.
    next: Option<Bytes>,
    brokers: Brokers,
    ticks: Interval,
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        loop {
            let gaps = self.listener.gaps();
            if std::mem::replace(&mut self.gaps, gaps) != gaps {
                return Ok(Event::Gap("a broker trimmed or lost messages that may not have been read".into()));
            }
            if let Some(body) = self.next.take() {
                return Ok(Event::Message(body));
            }
            tokio::select! {
                biased;
                _ = self.ticks.tick() => if let Some(event) = self.brokers.check(&self.client.fleet()) {
                    return Ok(event);
                },
                message = self.listener.next() => {
                    let message = message.ok_or_else(|| convert(flota_tokio::Error::Stopped))?;
                    self.next = Some(message.body_bytes());
                }
            }
        }
    }

    async fn close(self: Box<Self>) -> Result<(), Error> {
        Ok(())
    }
}

/// Watches for brokers that fail and stay away. The listener reports their gap only if they return.
struct Brokers {
    known: HashMap<BrokerId, Contact>,
    timeout: Duration,
    interrupted: bool,
}

/// The last time that a broker was readable.
struct Contact {
    info: BrokerInfo,
    lost: Option<Instant>,
}

impl Brokers {
    /// Returns at most one event. The next check returns any other.
    fn check(&mut self, fleet: &[BrokerInfo]) -> Option<Event> {
        let mut cause = None;
        self.known.retain(|id, contact| {
            let current = fleet.iter().find(|broker| broker.id == *id);
            let is_gone = current.is_none_or(|broker| {
                !is_readable(broker) && contact.lost.get_or_insert_with(Instant::now).elapsed() >= self.timeout
            });
            if is_gone && reason(&contact.info) != Some(UnreadyReason::Draining) {
                cause = Some(format!("broker {} is gone, and may have had unread messages", contact.info.address));
            }
            !is_gone
        });
        for broker in fleet.iter().filter(|broker| is_readable(broker)) {
            self.known.insert(broker.id, Contact { info: broker.clone(), lost: None });
        }
        if let Some(cause) = cause {
            return Some(Event::Gap(cause));
        }
        let outage = check_available(fleet).err();
        let changed = std::mem::replace(&mut self.interrupted, outage.is_some()) != outage.is_some();
        changed.then(|| outage.map_or(Event::Resumed, Event::Interrupted))
    }
}

fn reason(broker: &BrokerInfo) -> Option<UnreadyReason> {
    broker.unready.as_ref().map(|unready| unready.reason)
}

fn is_readable(broker: &BrokerInfo) -> bool {
    broker.ready || matches!(reason(broker), Some(UnreadyReason::Oom | UnreadyReason::Draining))
}

fn rejects_client(broker: &BrokerInfo) -> bool {
    matches!(reason(broker), Some(UnreadyReason::Auth | UnreadyReason::Tls))
}

/// Fails with each broker's problem if none is readable.
fn check_available(fleet: &[BrokerInfo]) -> Result<(), Error> {
    if fleet.iter().any(is_readable) {
        return Ok(());
    }
    if fleet.is_empty() {
        return Err(Error::unavailable(
            "no broker was found; set FLOTA_BROKERS or FLOTA_BOOTSTRAP, or check that brokers are announced",
        ));
    }
    let describe = |broker: &BrokerInfo| {
        format!("{}: {}", broker.address, broker.unready.as_ref().map_or("no answer", |unready| &unready.detail))
    };
    let kind = if fleet.iter().all(rejects_client) { ErrorKind::Refused } else { ErrorKind::Unavailable };
    Err(Error::new(kind, fleet.iter().map(describe).collect::<Vec<_>>().join("; ")))
}

fn convert(error: flota_tokio::Error) -> Error {
    use flota_tokio::ErrorKind::{Overloaded, TooLarge};
    let kind = match error.kind() {
        TooLarge => ErrorKind::TooLarge,
        kind if kind == Overloaded || kind.is_outage() => ErrorKind::Unavailable,
        _ => ErrorKind::Refused,
    };
    Error::new(kind, error)
}
