//! The faults that a plan can inject.

use serde::{Deserialize, Serialize};

/// A fault with its start time and duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The start time, in milliseconds.
    pub at_ms: u64,
    /// The duration, in milliseconds. For a crash or a stop, this is the time until the restart.
    pub for_ms: u64,
    /// The kind of fault and its target.
    pub what: Trouble,
}

/// A kind of fault. `service` and `broker` are indices into the plan, and fields that end in `_ms` are in milliseconds.
#[allow(missing_docs, reason = "the fields say what they are")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// Kills a service's process, and restarts it when the fault ends. With `machine`, the whole machine crashes, so
    /// brokers do not see its connections close.
    ServiceCrash { service: u32, machine: bool },
    /// Shuts a service down with a grace period of `grace_ms`, and restarts it when the fault ends.
    ServiceStop { service: u32, grace_ms: u64 },
    /// Suspends a service's process. Its clocks keep running.
    ServicePause { service: u32 },
    /// Steps a service's wall clock by `by_ms`.
    ServiceStep { service: u32, by_ms: i64 },
    /// Kills a broker's process, and restarts it with its persisted data when the fault ends. With `machine`, the whole
    /// machine crashes, so connections time out instead of being closed.
    BrokerCrash { broker: u32, machine: bool },
    /// Shuts a broker down cleanly, with a `down` announcement, and restarts it when the fault ends. It keeps all its
    /// data.
    BrokerStop { broker: u32 },
    /// Suspends a broker's process.
    BrokerPause { broker: u32 },
    /// Multiplies the execution time of a broker's commands by `times`.
    BrokerSlow { broker: u32, times: u32 },
    /// Crashes and restarts a broker, which replies `LOADING` until the fault ends.
    BrokerLoading { broker: u32 },
    /// Puts a broker over its `maxmemory` limit, so it refuses writes with `OOM`.
    BrokerFull { broker: u32 },
    /// Demotes a broker to a replica, so it refuses writes with `READONLY`.
    BrokerReplica { broker: u32 },
    /// Makes a broker refuse writes with `MISCONF`, as after a failed snapshot.
    BrokerMisconf { broker: u32 },
    /// Makes a broker refuse new connections, as at `maxclients`.
    BrokerCrowded { broker: u32 },
    /// Marks a broker as draining, like `flota drain`, and cancels the drain when the fault ends.
    BrokerDrain { broker: u32 },
    /// Steps a broker's clock by `by_ms`.
    BrokerStep { broker: u32, by_ms: i64 },
    /// Clears a broker's script cache with `SCRIPT FLUSH`.
    ScriptFlush { broker: u32 },
    /// Deletes all of a broker's data with `FLUSHALL`.
    FlushAll { broker: u32 },
    /// Trims every message stream on a broker to its newest `keep` entries, even if the others are unprocessed.
    Trim { broker: u32, keep: u32 },
    /// Closes all of a broker's connections, like `CLIENT KILL`.
    KillClients { broker: u32 },
    /// Blocks traffic between these services and these brokers, in one or both directions.
    Partition { services: Vec<u32>, brokers: Vec<u32>, way: Way },
    /// Resets all connections between a service and a broker.
    Reset { service: u32, broker: u32 },
    /// Resets one connection between a service and a broker: the `nth`, modulo the number of open connections.
    ResetOne { service: u32, broker: u32, nth: u32 },
    /// Stops a broker's announcements. The broker keeps running.
    AnnouncerSilent { broker: u32 },
    /// Announces a broker as `down` and pauses its announcements until the fault ends. The broker keeps running.
    AnnouncerDown { broker: u32 },
    /// Runs a second announcer for a broker, with a different GUID.
    AnnouncerTwo { broker: u32 },
    /// Changes a broker's announcement interval to `interval_ms`.
    AnnouncerInterval { broker: u32, interval_ms: u64 },
    /// Sends a forged `down` announcement for a broker.
    ForgedDown { broker: u32 },
    /// Announces a broker at its second address, with the same GUID.
    Readdressed { broker: u32 },
    /// Sends `per_second` hostile datagrams per second to every service.
    Flood { per_second: u32, kind: FloodKind },
    /// Raises the probability of datagram loss by `parts` per million.
    UdpLoss { parts: u32 },
}

/// The direction of the traffic that a network partition blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Way {
    /// Both directions.
    Both,
    /// From services to brokers.
    ToBrokers,
    /// From brokers to services.
    ToServices,
}

/// The content of the datagrams in a [`Trouble::Flood`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloodKind {
    /// Random bytes.
    Noise,
    /// Announcements with one malformed or unexpected field.
    NearlyRight,
    /// Announcements of nonexistent brokers inside the allowed networks.
    Newcomers,
    /// Announcements of brokers outside the allowed networks.
    Outside,
    /// `up` announcements for the addresses of real brokers, with different GUIDs.
    Aliases,
}

impl Fault {
    /// The duration that marks a permanent fault in a report.
    pub(crate) const PERMANENT_MS: u64 = 1 << 50;

    /// The end time, in milliseconds.
    #[must_use]
    pub fn until_ms(&self) -> u64 {
        self.at_ms.saturating_add(self.for_ms)
    }
}

impl Trouble {
    /// The index of the affected broker, if the fault has a `broker` field.
    pub fn broker_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::BrokerCrash { broker, .. }
            | Self::BrokerStop { broker }
            | Self::BrokerPause { broker }
            | Self::BrokerSlow { broker, .. }
            | Self::BrokerLoading { broker }
            | Self::BrokerFull { broker }
            | Self::BrokerReplica { broker }
            | Self::BrokerMisconf { broker }
            | Self::BrokerCrowded { broker }
            | Self::BrokerDrain { broker }
            | Self::BrokerStep { broker, .. }
            | Self::ScriptFlush { broker }
            | Self::FlushAll { broker }
            | Self::Trim { broker, .. }
            | Self::KillClients { broker }
            | Self::Reset { broker, .. }
            | Self::ResetOne { broker, .. }
            | Self::AnnouncerSilent { broker }
            | Self::AnnouncerDown { broker }
            | Self::AnnouncerTwo { broker }
            | Self::AnnouncerInterval { broker, .. }
            | Self::ForgedDown { broker }
            | Self::Readdressed { broker } => Some(broker),
            _ => None,
        }
    }

    /// The index of the affected service, if the fault has a `service` field.
    pub fn service_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::ServiceCrash { service, .. }
            | Self::ServiceStop { service, .. }
            | Self::ServicePause { service }
            | Self::ServiceStep { service, .. }
            | Self::Reset { service, .. }
            | Self::ResetOne { service, .. } => Some(service),
            _ => None,
        }
    }
}
