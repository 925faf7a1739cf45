//! The plan of a run: its hosts, workload and faults, as data that can be printed, saved, edited and shrunk.
//!
//! A scenario generates the plan from a seed before the run starts. Random choices during the run, such as delays,
//! split writes and packet loss, come from generators seeded with [`Plan::seed`]. Removing one fault from a plan
//! therefore leaves the network's behaviour almost unchanged.
//!
//! Points in time are in *true time*: the simulator's reference clock, which starts at zero. Each host's own clocks may
//! differ from it.

mod crowd;
mod extended;
mod fault;
mod liveness;
mod planned;
mod service;
mod unequal;
mod workers;

use std::sync::Arc;

use flota_core::op::Retention;
use flota_core::topic::TopicSpec;
use serde::{Deserialize, Serialize};

pub(crate) use crowd::Crowd;
pub use extended::{ExtendedPlan, Extensions, PermanentFault, PermanentKind, ReplicaFreeze, Replication};
pub use fault::{Fault, FloodKind, Trouble, Way};
pub use liveness::CALM_MS;
pub(crate) use planned::{Failover, Pair, Planned};
pub use service::{Calls, Chore, Consume, Errand, Exclusive, Listens, Order, Serves, ServicePlan, Takes};
pub use unequal::{Slowdown, SlowdownKind, Unequal};
pub(crate) use workers::Workers;

/// The complete description of a run. The same plan always produces the same run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The name of the scenario that generated the plan.
    pub scenario: String,
    /// The seed for the random choices of the network and the hosts during the run.
    pub seed: u64,
    /// The client settings, shared by all services.
    pub knobs: Knobs,
    /// The network's behaviour when no fault is active.
    pub network: Network,
    /// The brokers. Other parts of the plan refer to them by index.
    pub brokers: Vec<BrokerPlan>,
    /// The number of partitions per topic and broker, used by all services.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub partitions: u32,
    /// The services. Other parts of the plan refer to them by index.
    pub services: Vec<ServicePlan>,
    /// The messages to send, each with the behaviour of its handler.
    pub work: Vec<Work>,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The end of the warm-up, in milliseconds. No fault starts earlier, so a failure during the warm-up does not
    /// depend on a fault.
    pub warm_up_ms: u64,
    /// The time at which all faults end and recovery begins, in milliseconds.
    pub heal_at_ms: u64,
    /// Whether simultaneous events run in random order instead of the order in which they were scheduled.
    pub shuffled: bool,
    /// How much of the real client runs in each service.
    #[serde(default, skip_serializing_if = "Fidelity::is_fast")]
    pub fidelity: Fidelity,
}

fn one() -> u32 {
    1
}

fn is_one(n: &u32) -> bool {
    *n == 1
}

/// An empty plan: no hosts, messages or faults, and a duration of one second.
impl Default for Plan {
    fn default() -> Self {
        Self {
            scenario: "by hand".to_string(),
            seed: 0,
            knobs: Knobs::default(),
            network: Network::default(),
            brokers: Vec::new(),
            partitions: one(),
            services: Vec::new(),
            work: Vec::new(),
            faults: Vec::new(),
            warm_up_ms: 0,
            heal_at_ms: 1_000,
            shuffled: false,
            fidelity: Fidelity::default(),
        }
    }
}

/// How much of the real client runs in a simulated service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fidelity {
    /// Only the engine runs; the simulator calls it directly.
    #[default]
    Fast,
    /// The client and driver run too, and exchange encoded bytes over simulated sockets.
    Full,
}

impl Fidelity {
    fn is_fast(&self) -> bool {
        *self == Self::Fast
    }
}

/// The client settings that a plan can change. Fields that end in `_ms` are in milliseconds. All other client settings
/// keep their defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knobs {
    /// The longest that a blocking read waits on a broker (`Timing::block`).
    pub block_ms: u64,
    /// How long a consumer must be silent before its messages are claimed (`Sub::claim_idle`).
    pub claim_idle_ms: u64,
    /// The interval between claim scans (`Sub::claim_period`).
    pub claim_period_ms: u64,
    /// The number of deliveries after which a message is dead-lettered (`Sub::max_deliveries`).
    pub max_deliveries: u32,
    /// The time limit of a handler (`Sub::handler_timeout`).
    pub handler_timeout_ms: u64,
    /// The delay before the first retry (`Sub::retry_base`).
    pub retry_base_ms: u64,
    /// The maximum retry delay (`Sub::retry_cap`).
    pub retry_cap_ms: u64,
    /// How long a send waits for a ready broker before it fails (`Timing::send_init`).
    pub send_init_ms: u64,
    /// The maximum delay between reconnection attempts (`Timing::backoff_cap`).
    pub backoff_cap_ms: u64,
    /// The timeout for a broker's reply (`Timing::response`).
    pub response_ms: u64,
    /// The maximum number of unanswered commands per connection (`Limits::pipeline`).
    pub pipeline: u32,
    /// The maximum number of brokers that a client tracks (`Limits::brokers`).
    pub fleet_max: u32,
    /// The maximum number of operations that wait for a broker (`Limits::backlog_ops`).
    pub backlog_ops: u32,
    /// Whether clients use `Placement::Strict`. Discovery is then off, and clients know only configured brokers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// Whether consumers deduplicate messages (`Sub::dedupe`), with a window longer than any run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dedupe: bool,
    /// The duration of a partition lease (`Timing::lease_ttl`).
    #[serde(default = "usual_lease_ttl_ms", skip_serializing_if = "is_usual_lease_ttl")]
    pub lease_ttl_ms: u64,
    /// The networks, in CIDR notation, in which clients accept announced broker addresses.
    pub allow: Vec<String>,
    /// The maximum number of messages per partition of odd-numbered topics; 0 for no limit.
    #[serde(default, skip_serializing_if = "is_none")]
    pub cap: u64,
    /// The maximum number of messages per key that a consumer handles at once (`Sub::per_key`), in groups without
    /// exclusive partitions; 0 for no limit.
    #[serde(default, skip_serializing_if = "is_off")]
    pub per_key: u32,
    /// The number of messages that each broker retains per broadcast channel.
    #[serde(default = "usual_keep", skip_serializing_if = "is_usual_keep")]
    pub keep: u32,
    /// The name of a mutant to enable: a deliberate bug listed in `flota_core::mutant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
}

fn usual_keep() -> u32 {
    10_000
}

fn is_usual_keep(keep: &u32) -> bool {
    *keep == usual_keep()
}

fn usual_lease_ttl_ms() -> u64 {
    15_000
}

fn is_usual_lease_ttl(ms: &u64) -> bool {
    *ms == usual_lease_ttl_ms()
}

impl Default for Knobs {
    fn default() -> Self {
        Self {
            block_ms: 2_000,
            claim_idle_ms: 30_000,
            claim_period_ms: 5_000,
            max_deliveries: 5,
            handler_timeout_ms: 25_000,
            retry_base_ms: 1_000,
            retry_cap_ms: 300_000,
            send_init_ms: 30_000,
            backoff_cap_ms: 30_000,
            response_ms: 5_000,
            pipeline: 16_384,
            fleet_max: 10_000,
            backlog_ops: 65_536,
            strict: false,
            dedupe: false,
            lease_ttl_ms: usual_lease_ttl_ms(),
            allow: vec!["10.0.0.0/8".to_string()],
            cap: 0,
            per_key: 0,
            keep: usual_keep(),
            mutant: None,
        }
    }
}

fn is_none(cap: &u64) -> bool {
    *cap == 0
}

fn is_off(per_key: &u32) -> bool {
    *per_key == 0
}

impl Knobs {
    /// The maximum number of messages per partition of the topic with this number, if it has a limit.
    #[must_use]
    pub fn cap_of(&self, topic: u8) -> Option<u64> {
        (self.cap > 0 && topic % 2 == 1).then_some(self.cap)
    }

    /// Like [`cap_of`](Self::cap_of), for a topic name such as `t1`.
    #[must_use]
    pub fn cap_of_named(&self, topic: &str) -> Option<u64> {
        self.cap_of(topic.strip_prefix('t')?.parse().ok()?)
    }
}

/// The network's behaviour throughout a run. Probabilities are in parts per million.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The minimum one-way latency, in microseconds.
    pub latency_us: u64,
    /// The mean of an exponentially distributed delay that is added to the latency, in microseconds.
    pub jitter_us: u64,
    /// The probability that a segment is delayed by a latency spike.
    pub spike: u32,
    /// The additional delay of a latency spike, in microseconds.
    pub spike_us: u64,
    /// The probability that a write arrives in two pieces, split at a random byte.
    pub cut: u32,
    /// The size of each connection's send buffer, in bytes. A write that does not fit is partial.
    pub send_buffer: u64,
    /// The probability that a datagram is lost.
    pub udp_loss: u32,
    /// The probability that a datagram is duplicated.
    pub udp_twice: u32,
    /// The probability that a datagram is truncated or has one bit flipped.
    pub udp_damage: u32,
    /// The probability that a service takes further inputs before it processes its engine's outputs.
    pub batch: u32,
    /// Whether a broker sends the replies to consecutive commands in one write, as real servers do, instead of one
    /// write per reply. This produces fewer events and fewer interleavings.
    #[serde(default)]
    pub at_once: bool,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            latency_us: 200,
            jitter_us: 100,
            spike: 0,
            spike_us: 0,
            cut: 0,
            send_buffer: 64 << 10,
            udp_loss: 0,
            udp_twice: 0,
            udp_damage: 0,
            batch: 100_000,
            at_once: false,
        }
    }
}

/// The configuration of one simulated broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerPlan {
    /// The start time, in milliseconds.
    pub from_ms: u64,
    /// The announcement interval, in milliseconds. With 0, the broker is not announced but listed in the services'
    /// configuration.
    pub interval_ms: u64,
    /// The offset of the broker's wall clock from true time, in milliseconds.
    pub offset_ms: i64,
    /// The mean execution time of a command, in microseconds.
    pub service_us: u64,
    /// How much data survives a crash.
    pub persistence: Persistence,
    /// The `maxmemory` setting, in bytes; 0 for no limit.
    #[serde(default)]
    pub memory_max: u64,
    /// Whether the broker publishes keyspace notifications for expired keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
}

/// A fully persistent broker that starts at time zero, is announced every second and has an exact clock.
impl Default for BrokerPlan {
    fn default() -> Self {
        Self {
            from_ms: 0,
            interval_ms: 1_000,
            offset_ms: 0,
            service_us: 10,
            persistence: Persistence::Always,
            memory_max: 0,
            notifies: false,
        }
    }
}

/// How much data a broker keeps when it crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Persistence {
    /// Every confirmed write is kept, as with `appendfsync always`.
    Always,
    /// A machine crash loses up to the last two seconds of writes, as with `appendfsync everysec`. A crash of the
    /// process alone loses nothing.
    EverySecond,
    /// A crash loses all data.
    Never,
}

/// One message of the workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// The time at which the message is sent, in milliseconds.
    pub at_ms: u64,
    /// The index of the service that sends the message.
    pub service: u32,
    /// The number of the destination topic, list queue or channel.
    pub topic: u8,
    /// Whether the message is pushed to a list queue instead of a topic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub list: bool,
    /// Whether the message is published to a broadcast channel instead of a topic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub broadcast: bool,
    /// The number of the message's key, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<u8>,
    /// The body length in bytes. Bodies have at least 12 bytes.
    pub bytes: u32,
    /// Whether the message must be stored at most once, so it is not resent after an ambiguous result.
    #[serde(default)]
    pub at_most_once: bool,
    /// If set, the producer cancels the send after this many microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancel_after_us: Option<u64>,
    /// The delivery delay, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// If set, the message expires this many milliseconds after it is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// How handlers treat the message.
    #[serde(default)]
    pub fate: Fate,
}

/// A 64-byte message that service 0 sends to topic 0 at time zero.
impl Default for Work {
    fn default() -> Self {
        Self {
            at_ms: 0,
            service: 0,
            topic: 0,
            list: false,
            broadcast: false,
            key: None,
            bytes: 64,
            at_most_once: false,
            cancel_after_us: None,
            delay_ms: None,
            expires_ms: None,
            fate: Fate::default(),
        }
    }
}

/// The duration of a handler with [`Fate::Hold`], in milliseconds.
pub const HOLD_MS: u64 = 130_000;

/// The scripted behaviour of the handler for one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// Acknowledges the message.
    #[default]
    Done,
    /// Requests this many retries, then acknowledges the message.
    Retry(u8),
    /// Rejects the message, which dead-letters it.
    Reject,
    /// Crashes its process on this many attempts, then acknowledges the message.
    Crash(u8),
    /// Never finishes.
    Hang,
    /// Takes this many times its usual duration, then acknowledges the message.
    Slow(u8),
    /// Acknowledges the message twice.
    Twice,
    /// Releases the message unprocessed on the first attempt, then acknowledges it.
    Release,
    /// Holds a list queue message for [`HOLD_MS`], which is longer than its initial reservation lasts.
    Hold,
    /// Always requests a retry in the group with this number, and acknowledges the message in other groups.
    Fails(u8),
}

impl Plan {
    /// The total number of brokers, services, messages and faults. Shrinking reduces this number.
    #[must_use]
    pub fn items(&self) -> usize {
        self.brokers.len() + self.services.len() + self.work.len() + self.faults.len()
    }

    /// A topic as services name it.
    pub(crate) fn topic_spec(&self, number: u8) -> Arc<TopicSpec> {
        let topic = TopicSpec::new(&Self::topic(number), self.partitions);
        let topic = topic.expect("a topic's name is a letter and a number");
        let cap = self.knobs.cap_of(number);
        cap.map_or(Arc::clone(&topic), |cap| topic.retaining(Retention::acked().and_max_len(cap)))
    }

    /// Whether a service subscribes to any broadcast channel. It reads all its channels on one connection per broker.
    #[must_use]
    pub fn listens(&self, service: u32) -> bool {
        self.services.get(service as usize).is_some_and(|plan| !plan.listens.is_empty())
    }

    /// Where a message goes, as services name it.
    pub(crate) fn destination(&self, work: &Work) -> Arc<TopicSpec> {
        if work.broadcast { self.channel_spec(work.topic) } else { self.topic_spec(work.topic) }
    }

    /// A channel as services name it.
    pub(crate) fn channel_spec(&self, number: u8) -> Arc<TopicSpec> {
        let channel = TopicSpec::channel(&Self::channel(number), self.knobs.keep);
        channel.expect("a channel's name is a letter and a number")
    }

    /// The name of the broadcast channel with this number.
    #[must_use]
    pub fn channel(number: u8) -> String {
        format!("c{number}")
    }

    /// The name of the topic with this number.
    #[must_use]
    pub fn topic(number: u8) -> String {
        format!("t{number}")
    }

    /// The name of the consumer group with this number.
    #[must_use]
    pub fn group(number: u8) -> String {
        format!("g{number}")
    }

    /// The name of the list queue with this number. The name of queue 0 contains a colon, to test such names.
    #[must_use]
    pub fn list(number: u8) -> String {
        if number == 0 { "l0:client".to_string() } else { format!("l{number}") }
    }

    /// The number of dedicated connections that a service opens to each broker for list queues, for serving requests
    /// and for receiving replies.
    #[must_use]
    pub fn takers(&self, service: u32) -> usize {
        self.services.get(service as usize).map_or(0, |service| {
            // One on which all consumers of list queues are told what is due, and one for all answers.
            let shared = usize::from(!service.takes.is_empty()) + usize::from(!service.calls.is_empty());
            service.takes.len() + service.serves.len() + shared
        })
    }
}
