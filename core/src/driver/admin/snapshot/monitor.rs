//! [`Monitor`]: takes snapshots repeatedly, and remembers the brokers that it can no longer read.

mod known;
mod missing;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use self::known::{KnownBrokers, Reading};
use self::missing::Members;
use super::inventory::Inventory;
use super::model::{BrokerSnapshot, BrokerState, Snapshot};
use super::reader::Reader;
use super::shard::Shard;
use super::{merge, requests};
use crate::config::Endpoint;
use crate::driver::admin::queues::QueueKeys;
use crate::driver::admin::roster::Roster;
use crate::driver::admin::scope::{cause, join_all, unless_refused};
use crate::driver::admin::{Admin, Broker};
use crate::driver::client::{BrokerInfo, Error};
use crate::id::BrokerId;
use crate::list::{ListSpec, PREFIX};
use crate::time::Mono;

/// A scan that takes at most this long is repeated for every snapshot.
const QUICK_SCAN: Duration = Duration::from_millis(100);
/// A slower scan is reused for this many times its duration, so that scans take at most 5% of a broker's time.
const SCAN_REUSE: u32 = 20;

/// Takes [`Snapshot`]s of a fleet, for dashboards and exporters. Created by [`Admin::monitor`].
///
/// Unlike [`Admin::snapshot`], a monitor reports rates, keeps the last figures of brokers that are unavailable or have
/// vanished, and keeps listing a list queue for an hour after its last message.
///
/// A vanished broker is listed until its data is back at any address, or until it is dismissed.
///
/// Finding topics requires `SCAN`. If scanning a broker takes over 100 ms, the result is reused for 20 times as long as
/// the scan took. New topics, partitions and retry streams, and the messages in flight of list queues, are that late.
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # async fn sleep_2s() {}
/// # async fn example(client: Client) -> Result<(), Error> {
/// let mut monitor = client.admin().monitor();
/// loop {
///     for broker in monitor.refresh().await?.brokers {
///         println!("{} is {}", broker.address, broker.state.as_str());
///     }
///     sleep_2s().await;
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Monitor {
    admin: Admin,
    queue_prefix: String,
    is_repeated: bool,
    has_waited: bool,
    scans: BTreeMap<BrokerId, Scan>,
    known: KnownBrokers,
}

/// A broker's keys, and the time until which they are reused.
#[derive(Debug)]
struct Scan {
    keys: Inventory,
    expires: Mono,
}

impl Admin {
    /// Returns a monitor for the fleet. It sends commands only during [`Monitor::refresh`].
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        Monitor {
            // Snapshots carry their own coverage, so this handle's record is not shared.
            admin: self.client.admin(),
            queue_prefix: PREFIX.into(),
            is_repeated: true,
            has_waited: false,
            scans: BTreeMap::new(),
            known: KnownBrokers::default(),
        }
    }
}

impl Monitor {
    /// Reads the list queues under `prefix` instead of `imq`.
    ///
    /// # Errors
    ///
    /// [`Error::ListName`] if the prefix is invalid.
    pub fn queue_prefix(self, prefix: &str) -> Result<Self, Error> {
        ListSpec::new(prefix, "any").map_err(Error::ListName)?;
        Ok(Self { queue_prefix: prefix.into(), ..self })
    }

    /// Takes a snapshot. A broker that stops responding delays one snapshot by `timing.response`. Only the first call
    /// waits for discovery and for connection attempts.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`] if the client is closed.
    pub async fn refresh(&mut self) -> Result<Snapshot, Error> {
        if !self.has_waited {
            self.admin.wait_for_members().await?;
            self.has_waited = true;
        }
        let (began, fleet) = (self.admin.client.now().await?, self.admin.client.fleet());
        let mut scans = core::mem::take(&mut self.scans);
        // A broker that leaves in order is read until its connection closes.
        let members = || fleet.iter().filter(|info| info.ready || !info.leaving);
        let reads = members().map(|info| self.read(info, scans.remove(&info.id))).collect();
        let mut readings = Vec::new();
        for result in join_all(reads).await {
            let (reading, scan) = result?;
            self.scans.extend(scan.map(|scan| (reading.broker.id, scan)));
            readings.push(reading);
        }
        // A replica counts only as a sign that its primary is missing.
        let served = readings.iter().filter(|it| it.broker.state.was_read()).map(|it| it.broker.store_id.clone());
        let served: Vec<_> = served.collect();
        readings.retain(|it| !it.broker.is_replica() || !served.contains(&it.broker.store_id));
        drop(self.admin.take_coverage());
        let took = self.admin.client.now().await?.mono.since(began.mono);
        let mut snapshot = Snapshot { taken_ms: began.wall.0.try_into().unwrap_or(0), took, ..Snapshot::default() };
        let rates = self.known.update(&readings);
        let roster = readings.iter().flat_map(|reading| reading.roster.entries()).cloned().collect();
        let is_discovered = self.admin.client.options().finds_brokers();
        let members = Members { roster, fleet: &self.admin.client.fleet(), is_discovered, now_ms: snapshot.taken_ms };
        snapshot.brokers = self.known.brokers(&members);
        snapshot.unlisted = members.unlisted(&snapshot.brokers);
        snapshot.queue_prefix.clone_from(&self.queue_prefix);
        snapshot.services = requests::merge(readings.iter_mut().flat_map(|reading| reading.requests.drain(..)));
        let shards = readings.into_iter().flat_map(|reading| reading.shards);
        snapshot.topics = merge::topics(shards, snapshot.is_partial());
        snapshot.topics.iter_mut().for_each(|topic| rates.apply(topic));
        self.known.add_stranded(&mut snapshot.topics);
        Ok(snapshot)
    }

    /// Stops reporting the [vanished](BrokerState::Vanished) broker at `address`. Returns `false` if there is none.
    /// [`Admin::remove_from_roster`] does so for every monitor.
    pub fn forget(&mut self, address: &Endpoint) -> bool {
        self.known.forget(address)
    }

    pub(super) async fn once(admin: &Admin) -> Result<Snapshot, Error> {
        Self { is_repeated: false, ..admin.monitor() }.refresh().await
    }

    /// Reads one member. Its failure makes it unavailable, and is not an error.
    async fn read(&self, info: &BrokerInfo, mut scan: Option<Scan>) -> Result<(Reading, Option<Scan>), Error> {
        let now = self.admin.client.now().await?;
        let mut reading = Reading {
            broker: BrokerSnapshot::unread(info),
            at: now.mono,
            shards: Vec::new(),
            requests: Vec::new(),
            roster: Roster::default(),
        };
        if !info.ready {
            reading.broker.cause = Some(why_unready(info));
            return Ok((reading, None));
        }
        let broker = Broker { admin: self.admin.clone(), info: info.clone() };
        match self.read_broker(&broker, &mut reading, &mut scan).await {
            Ok(()) => reading.broker.read_ms = now.wall.0.try_into().ok().filter(|_| reading.broker.state.was_read()),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => {
                (reading.broker.state, reading.broker.cause) = (BrokerState::Unavailable, Some(cause(&error)));
                scan = None;
            }
        }
        Ok((reading, scan))
    }

    async fn read_broker(&self, broker: &Broker, reading: &mut Reading, scan: &mut Option<Scan>) -> Result<(), Error> {
        let reader = reading.broker.read_server(broker).await?.counting_added(self.is_repeated);
        if reading.broker.is_replica() {
            (reading.broker.state, reading.broker.cause) =
                (BrokerState::Unavailable, Some("it has become a replica".into()));
            return Ok(());
        }
        let current = match scan.take() {
            Some(earlier) if earlier.expires > reading.at => earlier,
            earlier => self.scan(broker, earlier).await?,
        };
        let keys = &scan.insert(current).keys;
        reading.at = self.admin.client.now().await?.mono;
        let mut shards = reader.topics(&keys.topics).await?;
        // An ACL user with access to topics only still gets those.
        shards.extend(unless_refused(reader.channels(&keys.channels).await)?.unwrap_or_default());
        shards.extend(unless_refused(self.queues(&reader, &keys.queues).await)?.unwrap_or_default());
        reading.requests = unless_refused(reader.requests(&keys.requests).await)?.unwrap_or_default();
        reading.roster = unless_refused(broker.roster().await)?.unwrap_or_default();
        for shard in &mut shards {
            shard.set_draining(reading.broker.state == BrokerState::Draining);
            reading.broker.counts.add(&shard.counts());
        }
        (reading.broker.denied, reading.shards) = (reader.denied(), shards);
        Ok(())
    }

    async fn scan(&self, broker: &Broker, earlier: Option<Scan>) -> Result<Scan, Error> {
        let began = self.admin.client.now().await?.mono;
        let mut keys = Inventory::scan(broker, &self.queue_prefix).await?;
        let ended = self.admin.client.now().await?.mono;
        keys.queues.keep_recent(earlier.map(|scan| scan.keys.queues), ended);
        let took = ended.since(began);
        Ok(Scan { keys, expires: if took <= QUICK_SCAN { Mono(0) } else { ended + took * SCAN_REUSE } })
    }

    async fn queues(&self, reader: &Reader, keys: &QueueKeys) -> Result<Vec<Shard>, Error> {
        reader.queues(&self.queue_prefix, reader.broker().queues(keys).await?).await
    }
}

fn why_unready(broker: &BrokerInfo) -> String {
    match &broker.unready {
        Some(why) if why.detail.is_empty() => why.reason.to_string(),
        Some(why) => format!("{}: {}", why.reason, why.detail),
        None => "still connecting".into(),
    }
}
