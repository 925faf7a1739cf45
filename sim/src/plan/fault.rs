//! What goes wrong in a run, and when.

use serde::{Deserialize, Serialize};

/// Something that goes wrong for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// When it begins, in milliseconds.
    pub at_ms: u64,
    /// How long it lasts; what is over at once takes this long to come back.
    pub for_ms: u64,
    /// What.
    pub what: Trouble,
}

/// What can go wrong. `service` and `broker` are indices into the plan; what ends in `ms` is in milliseconds.
#[allow(missing_docs, reason = "the fields say what they are")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// A service's process is killed; started again when it is over.
    ServiceCrash { service: u32, machine: bool },
    /// A service stops in order; started again when it is over.
    ServiceStop { service: u32, grace_ms: u64 },
    /// A service's process stands still; its clock goes on.
    ServicePause { service: u32 },
    /// A service's wall clock is stepped.
    ServiceStep { service: u32, by_ms: i64 },
    /// A broker's process is killed, with its machine or alone; started again, with what it kept, when it is over.
    BrokerCrash { broker: u32, machine: bool },
    /// A broker stops in order, saying goodbye; started again when it is over.
    BrokerStop { broker: u32 },
    /// A broker stands still.
    BrokerPause { broker: u32 },
    /// A broker takes so many times as long for each command.
    BrokerSlow { broker: u32, times: u32 },
    /// A broker restarts and loads its data meanwhile.
    BrokerLoading { broker: u32 },
    /// A broker's memory is full.
    BrokerFull { broker: u32 },
    /// A broker has become a replica.
    BrokerReplica { broker: u32 },
    /// A broker refuses writes for a failing snapshot.
    BrokerMisconf { broker: u32 },
    /// A broker takes no further connections.
    BrokerCrowded { broker: u32 },
    /// A broker is emptied for good, and then it is not: `flota drain`, and with `--cancel`.
    BrokerDrain { broker: u32 },
    /// A broker's clock is stepped.
    BrokerStep { broker: u32, by_ms: i64 },
    /// `SCRIPT FLUSH`.
    ScriptFlush { broker: u32 },
    /// `FLUSHALL`.
    FlushAll { broker: u32 },
    /// An operator trims every stream of messages to its newest entries, whoever has not handled the others.
    Trim { broker: u32, keep: u32 },
    /// `CLIENT KILL` of every connection.
    KillClients { broker: u32 },
    /// Nothing passes between them, in both directions or in one.
    Partition { services: Vec<u32>, brokers: Vec<u32>, way: Way },
    /// Connections between them are reset.
    Reset { service: u32, broker: u32 },
    /// One connection between them is reset: the `nth` of those that are open, counted round.
    ResetOne { service: u32, broker: u32, nth: u32 },
    /// The announcer falls silent; the broker lives.
    AnnouncerSilent { broker: u32 },
    /// The announcer says goodbye and comes back; the broker lives.
    AnnouncerDown { broker: u32 },
    /// The announcer is replaced by one with another GUID, both speak for a while.
    AnnouncerTwo { broker: u32 },
    /// The announcer promises another interval.
    AnnouncerInterval { broker: u32, interval_ms: u64 },
    /// A forged `down` for it.
    ForgedDown { broker: u32 },
    /// The broker is announced at a second address, by the same GUID.
    Readdressed { broker: u32 },
    /// Strangers send datagrams, so many a second.
    Flood { per_second: u32, kind: FloodKind },
    /// Datagrams are lost more often, in parts per million.
    UdpLoss { parts: u32 },
}

/// Which way is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Way {
    /// Both.
    Both,
    /// From services to brokers.
    ToBrokers,
    /// From brokers to services.
    ToServices,
}

/// What strangers send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloodKind {
    /// Any bytes.
    Noise,
    /// Announcements that are nearly right.
    NearlyRight,
    /// Newcomers inside of the allowed networks, where nobody listens.
    Newcomers,
    /// Newcomers outside of them.
    Outside,
    /// `up`s for real addresses with GUIDs of their own.
    Aliases,
}

impl Fault {
    /// The duration that marks a permanent fault in a report.
    pub(crate) const PERMANENT_MS: u64 = 1 << 50;

    /// When it is over, in milliseconds.
    #[must_use]
    pub fn until_ms(&self) -> u64 {
        self.at_ms.saturating_add(self.for_ms)
    }
}

impl Trouble {
    /// The one broker it happens to, if it is one.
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

    /// The one service it happens to, if it is one.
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
