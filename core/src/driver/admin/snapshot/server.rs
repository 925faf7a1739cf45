//! Reads the figures of a server that concern no topic: latency, clock, memory and identity.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;

use super::model::{BrokerSnapshot, BrokerState, Counts};
use super::reader::Reader;
use crate::config::Endpoint;
use crate::driver::admin::{Broker, words};
use crate::driver::client::{BrokerInfo, Error};
use crate::id::{BrokerId, Id};
use crate::key;
use crate::output::UnreadyReason;
use crate::reply::{Info, Reply};

/// A server refuses writes while the connections' buffers take it over `maxmemory`, and frees them right away. It is
/// therefore full once less than this fraction of the limit is free.
const FULL_WITHIN: u64 = 50;

impl BrokerSnapshot {
    /// A broker without figures.
    pub(super) fn unread(broker: &BrokerInfo) -> Self {
        Self { id: broker.id, ..Self::at(broker.address.clone()) }
    }

    /// A server outside the fleet, without figures.
    pub(in crate::driver::admin) fn at(address: Endpoint) -> Self {
        Self {
            id: BrokerId::from_parts(u32::MAX, 0),
            address,
            state: BrokerState::Unavailable,
            cause: None,
            read_ms: None,
            store_id: None,
            latency: None,
            clock_offset_ms: None,
            used_memory: None,
            max_memory: None,
            info: BTreeMap::new(),
            denied: BTreeSet::new(),
            counts: Counts::default(),
            send_rate: None,
            is_retired: false,
            is_in_roster: false,
        }
    }

    /// Fills in the server figures and the state, and returns a reader for the broker's data.
    pub(in crate::driver::admin) async fn read_server(&mut self, broker: &Broker) -> Result<Reader, Error> {
        let reader = Reader::at(broker.clone(), self.read_clock(broker).await?);
        let figures = |reply: &Reply| {
            let info = Info::of(reply)?;
            let fields = info.fields().map(|(name, value)| (name.into(), value.into())).collect();
            Some((fields, info.used_memory(), info.max_memory()))
        };
        (self.info, self.used_memory, self.max_memory) =
            reader.optional("INFO", words(["INFO"]), figures).await?.unwrap_or_default();
        let text = |reply: &Reply| Some(reply.view().as_str().map(String::from));
        self.store_id = reader.optional("GET", words(["GET", key::STORE]), text).await?.flatten();
        let is_full = match (self.used_memory, self.max_memory) {
            (Some(used), Some(max)) => used >= max - max / FULL_WITHIN,
            _ => broker.info.unready.as_ref().is_some_and(|why| why.reason == UnreadyReason::Oom),
        };
        self.state = match broker.is_draining().await? {
            true => BrokerState::Draining,
            false if broker.info.leaving => {
                self.cause = Some("its announcer has withdrawn it".into());
                BrokerState::Draining
            }
            false if is_full => BrokerState::Full,
            false => BrokerState::Ready,
        };
        Ok(reader)
    }

    /// Whether the server is a replica. `REPLICAOF` leaves the connections of a demoted primary open.
    pub(super) fn is_replica(&self) -> bool {
        self.info.get("role").is_some_and(|role| role == "slave")
    }

    /// Measures latency and clock offset by the fastest of three `TIME` commands, and returns the broker's time.
    async fn read_clock(&mut self, broker: &Broker) -> Result<u64, Error> {
        let client = &broker.admin.client;
        let (mut before, mut broker_ms) = (client.now().await?, 0);
        for _ in 0..3 {
            broker_ms = broker.now_ms().await?;
            let after = client.now().await?;
            let latency = after.mono.since(before.mono);
            if latency < self.latency.unwrap_or(Duration::MAX) {
                let local_ms = before.wall.0.midpoint(after.wall.0);
                self.latency = Some(latency);
                self.clock_offset_ms = i64::try_from(broker_ms).ok().map(|ms| ms.saturating_sub(local_ms));
            }
            before = after;
        }
        Ok(broker_ms)
    }
}
