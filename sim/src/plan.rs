//! The plan of a run: everything random about its shape, as data that can be printed, saved, edited and shrunk.
//!
//! A plan is drawn from a seed before anything moves. What remains random while it runs — delays, cuts, losses — comes
//! from generators seeded with [`Plan::seed`], so that a plan with one fault less meets nearly the same network.

mod extended;
mod fault;
mod liveness;
mod service;

use std::sync::Arc;

use flota_core::op::Retention;
use flota_core::topic::TopicSpec;
use serde::{Deserialize, Serialize};

pub use extended::{ExtendedPlan, Extensions, PermanentFault, PermanentKind};
pub use fault::{Fault, FloodKind, Trouble, Way};
pub use liveness::CALM_MS;
pub use service::{Calls, Chore, Consume, Errand, Exclusive, Listens, Order, Serves, ServicePlan, Takes};

/// A whole run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The scenario it was drawn for.
    pub scenario: String,
    /// Seeds the network's and the hosts' own generators.
    pub seed: u64,
    /// How the engines are configured.
    pub knobs: Knobs,
    /// What the network does by itself.
    pub network: Network,
    /// Brokers; index is identity.
    pub brokers: Vec<BrokerPlan>,
    /// How many partitions each topic has, as everybody says.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub partitions: u32,
    /// Services; index is identity.
    pub services: Vec<ServicePlan>,
    /// Messages to send, each with its fate.
    pub work: Vec<Work>,
    /// What goes wrong, and when.
    pub faults: Vec<Fault>,
    /// Faults begin after this, in milliseconds of true time: a failure before is the plainest kind.
    pub warm_up_ms: u64,
    /// Faults end here, and the time for everything to come right begins.
    pub heal_at_ms: u64,
    /// Equal-time events are put into a drawn order.
    pub shuffled: bool,
    /// How much of a service is real.
    #[serde(default, skip_serializing_if = "Fidelity::is_fast")]
    pub fidelity: Fidelity,
}

fn one() -> u32 {
    1
}

fn is_one(n: &u32) -> bool {
    *n == 1
}

/// Nobody is there, nothing happens, and it ends after a second.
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

/// How much of a service is real.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fidelity {
    /// Its engine, called by the world.
    #[default]
    Fast,
    /// Its client and driver, too, on sockets of the world, with every byte.
    Full,
}

impl Fidelity {
    fn is_fast(&self) -> bool {
        *self == Self::Fast
    }
}

/// Durations and limits of the engines; milliseconds where the name says so. What is not here keeps its default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knobs {
    /// `Timing::block`.
    pub block_ms: u64,
    /// `Sub::claim_idle`.
    pub claim_idle_ms: u64,
    /// `Sub::claim_period`.
    pub claim_period_ms: u64,
    /// `Sub::max_deliveries`.
    pub max_deliveries: u32,
    /// `Sub::handler_timeout`.
    pub handler_timeout_ms: u64,
    /// `Sub::retry_base`.
    pub retry_base_ms: u64,
    /// `Sub::retry_cap`.
    pub retry_cap_ms: u64,
    /// `Timing::send_init`.
    pub send_init_ms: u64,
    /// `Timing::backoff_cap`.
    pub backoff_cap_ms: u64,
    /// `Timing::response`.
    pub response_ms: u64,
    /// `Limits::pipeline`.
    pub pipeline: u32,
    /// `Limits::brokers`.
    pub fleet_max: u32,
    /// `Limits::backlog_ops`.
    pub backlog_ops: u32,
    /// `Config::placement` is strict: brokers are known by configuration alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// `Sub::dedupe` is on, for as long as any run lasts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dedupe: bool,
    /// `Timing::lease_ttl`.
    #[serde(default = "usual_lease_ttl_ms", skip_serializing_if = "is_usual_lease_ttl")]
    pub lease_ttl_ms: u64,
    /// Networks that announced addresses may lie in.
    pub allow: Vec<String>,
    /// The most messages that are kept on a partition of the topics with odd numbers; 0 for no such cap.
    #[serde(default, skip_serializing_if = "is_none")]
    pub cap: u64,
    /// `Sub::per_key` of groups that share their partitions; 0 for none.
    #[serde(default, skip_serializing_if = "is_off")]
    pub per_key: u32,
    /// How many messages of a channel each broker keeps.
    #[serde(default = "usual_keep", skip_serializing_if = "is_usual_keep")]
    pub keep: u32,
    /// A planted fault of the core, by name: see `flota_core::mutant`.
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
    /// The most messages that are kept on a partition of a topic.
    #[must_use]
    pub fn cap_of(&self, topic: u8) -> Option<u64> {
        (self.cap > 0 && topic % 2 == 1).then_some(self.cap)
    }

    /// The same by the name of the topic.
    #[must_use]
    pub fn cap_of_named(&self, topic: &str) -> Option<u64> {
        self.cap_of(topic.strip_prefix('t')?.parse().ok()?)
    }
}

/// What the network does all the time. Chances are in parts per million.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// One way, always, in microseconds.
    pub latency_us: u64,
    /// On top of it, exponentially distributed around this.
    pub jitter_us: u64,
    /// A segment takes `spike_us` more.
    pub spike: u32,
    /// See `spike`.
    pub spike_us: u64,
    /// What is written arrives in two pieces, cut anywhere.
    pub cut: u32,
    /// The send buffer of each connection, in bytes: writes beyond it are short.
    pub send_buffer: u64,
    /// A datagram is lost.
    pub udp_loss: u32,
    /// … arrives twice.
    pub udp_twice: u32,
    /// … has one bit turned over, or its end cut off.
    pub udp_damage: u32,
    /// A service's turn takes in several inputs before it looks at what they led to.
    pub batch: u32,
    /// What a broker answers to the commands that it executes in a row leaves as one write, as servers do it, instead of
    /// one for each: fewer events, and fewer orders in which things can happen.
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

/// One broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerPlan {
    /// When it starts, in milliseconds.
    pub from_ms: u64,
    /// How often it is announced; 0 for a broker that services know by configuration.
    pub interval_ms: u64,
    /// Its wall clock's distance from true time.
    pub offset_ms: i64,
    /// Typical time of one command, in microseconds.
    pub service_us: u64,
    /// What a crash forgets.
    pub persistence: Persistence,
    /// `maxmemory` in bytes; 0 for none.
    #[serde(default)]
    pub memory_max: u64,
    /// It tells whoever asks which keys have expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
}

/// There from the beginning, announced each second, with an exact clock.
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

/// What a broker keeps when its process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Persistence {
    /// Everything it answered.
    Always,
    /// Everything but a last part of at most two seconds: `appendfsync everysec` on a machine that dies.
    EverySecond,
    /// Nothing.
    Never,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// When it is sent, in milliseconds.
    pub at_ms: u64,
    /// By whom.
    pub service: u32,
    /// To which topic, by number.
    pub topic: u8,
    /// It is pushed to the list queue of that number instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub list: bool,
    /// It is published to the channel of that number instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub broadcast: bool,
    /// Its key, by number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<u8>,
    /// How long its body is, at least 12 bytes.
    pub bytes: u32,
    /// It may be stored at most once.
    #[serde(default)]
    pub at_most_once: bool,
    /// The sender takes it back after so many microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancel_after_us: Option<u64>,
    /// It is to be delivered so much later, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// It is of no use so long after it was stored, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// What its handler does with it.
    #[serde(default)]
    pub fate: Fate,
}

/// A small one that the first service sends at once.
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

/// How long [`Fate::Hold`] takes, in milliseconds.
pub const HOLD_MS: u64 = 130_000;

/// What a handler does with a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// Handles it.
    #[default]
    Done,
    /// Asks for so many retries, then handles it.
    Retry(u8),
    /// Refuses it for good.
    Reject,
    /// Ends the process it runs in, the first so many times.
    Crash(u8),
    /// Does not end by itself.
    Hang,
    /// Takes so many times as long as usual.
    Slow(u8),
    /// Settles twice.
    Twice,
    /// Gives it back unhandled, once.
    Release,
    /// Takes longer than a message of a list queue is safe from others at first.
    Hold,
    /// Asks for a retry whenever it is of that group, and handles it in others.
    Fails(u8),
}

impl Plan {
    /// How many items its lists hold: what shrinking reduces.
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

    /// Whether a service listens to channels: it reads all of them on one connection per broker.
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

    /// The name of a channel.
    #[must_use]
    pub fn channel(number: u8) -> String {
        format!("c{number}")
    }

    /// The name of a topic.
    #[must_use]
    pub fn topic(number: u8) -> String {
        format!("t{number}")
    }

    /// The name of a group.
    #[must_use]
    pub fn group(number: u8) -> String {
        format!("g{number}")
    }

    /// The list queue of that number, as services name it. One has a colon in its name.
    #[must_use]
    pub fn list(number: u8) -> String {
        if number == 0 { "l0:client".to_string() } else { format!("l{number}") }
    }

    /// How many connections of its own a service has to each broker for list queues, for what it serves, and for answers.
    #[must_use]
    pub fn takers(&self, service: u32) -> usize {
        self.services.get(service as usize).map_or(0, |service| {
            // One on which all consumers of list queues are told what is due, and one for all answers.
            let shared = usize::from(!service.takes.is_empty()) + usize::from(!service.calls.is_empty());
            service.takes.len() + service.serves.len() + shared
        })
    }
}
