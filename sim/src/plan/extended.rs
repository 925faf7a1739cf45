//! Additions to [`Plan`], which is a closed type and cannot gain fields.

use std::sync::Arc;

use flota_core::topic::TopicSpec;
use serde::{Deserialize, Serialize};

use super::{Crowd, Plan, Planned, Unequal, Work, Workers};

/// A plan with its extensions. Both share one JSON object, so every saved [`Plan`] loads as this type too.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedPlan {
    /// Hosts, messages and the faults that heal.
    #[serde(flatten)]
    pub plan: Plan,
    /// The settings that [`Plan`] has no field for.
    #[serde(flatten)]
    pub extensions: Extensions,
}

impl From<Plan> for ExtendedPlan {
    fn from(plan: Plan) -> Self {
        Self { plan, extensions: Extensions::default() }
    }
}

/// Further settings of a run, applied by [`World::extend`](crate::World::extend). The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    /// Faults that never heal. If there are any, invariants 66 to 68 replace the liveness checks that assume a healed
    /// fleet. Their time bounds assume short handlers, retry delays and claim times, as in the scenario `permanent`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub permanent_faults: Vec<PermanentFault>,
    /// In full fidelity, consumer loops await each receipt before they take the next message.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub await_receipts: bool,
    /// Together with `await_receipts`: topic and list consumers leave `in_flight` unset, so the client sizes the prefetch.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_prefetch: bool,
    /// Brokers refuse these commands with `NOPERM`, outside of scripts. An item is a command, such as `INFO`, or a command
    /// and its subcommand, such as `CLIENT KILL`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub denied_commands: Vec<String>,
    /// The brokers' `timeout` setting: they close a connection that is neither blocked nor subscribed after this many
    /// idle seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout_s: Option<u64>,
    /// Each pass of `SCAN` returns this many empty pages before the first real key, as on a broker that other applications
    /// fill. Invariant 30 then limits the time to requeue a dead list consumer's messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrelated_scan_pages: Option<u64>,
    /// Drains are those of `flota announce --drain-on-stop`, with a limit of this many milliseconds, but at least 4 s. One that
    /// fails is repeated with more time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shutdown_drain_ms: Option<u64>,
    /// If set, brokers sign their announcements, services verify them, and invariant 69 applies. Until the faults heal, an
    /// attacker without the key sends this many forged or replayed datagrams per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signed_with_attacks_per_second: Option<u32>,
    /// If set, brokers may differ in speed, and callers stop at [`Plan::heal_at_ms`]. Invariants 70 and 71 apply if the plan
    /// has no faults. Their bounds assume a network and a load like those of the scenario `unequal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unequal: Option<Unequal>,
    /// If set, each broker has one replica, sends to topic 0 wait for it, and invariant 72 applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// If set and the plan has no faults, invariant 73 limits how late a scheduled message is moved, in milliseconds. Every
    /// topic needs a consumer that runs from before its first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lateness_ms: Option<u64>,
    /// If set, invariants 74 and 75 apply, and these replicas replace those of `replication`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) planned: Option<Planned>,
    /// If set, invariants 76 and 77 apply, and 73 with the bounds of the manual.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) crowd: Option<Crowd>,
    /// If set, invariant 78 applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) workers: Option<Workers>,
    /// In full fidelity, clients keep `Options::slow_when_failing` on, as they also do with `workers`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) slow_when_failing: bool,
    /// The namespace of all services. Observations name keys without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
}

/// The replicas of a run. If the machine of a broker with [`Persistence::EverySecond`](super::Persistence::EverySecond)
/// crashes, its disk is lost, and its replica takes over the address with the writes that it had received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// How long a write takes to reach the replica, in microseconds.
    pub lag_us: u64,
    /// The periods in which a replica receives nothing.
    pub freezes: Vec<ReplicaFreeze>,
}

/// A period in which a broker's replica stays connected, but receives no writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaFreeze {
    /// The broker's index in the plan.
    pub broker: u32,
    /// The start, in milliseconds.
    pub at_ms: u64,
    /// The duration, in milliseconds.
    pub for_ms: u64,
}

impl Replication {
    /// Whether a message is sent with one required replica in a run that has replicas.
    pub(crate) fn covers(work: &Work) -> bool {
        work.topic == 0 && !work.list && !work.broadcast
    }
}

/// A fault of one broker that lasts to the end of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PermanentFault {
    /// The start, in milliseconds. A fault that does not start before [`Plan::heal_at_ms`] is ignored.
    pub at_ms: u64,
    /// The broker's index in the plan.
    pub broker: u32,
    /// The failure.
    pub kind: PermanentKind,
}

/// The ways in which a broker can fail permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PermanentKind {
    /// The process is killed, and connections are refused.
    ProcessDead,
    /// The machine is gone, and connections time out.
    MachineDead,
    /// The process accepts connections but never replies.
    Frozen,
    /// `maxmemory` is lowered to this many bytes. At 1, trimming never makes room.
    MemoryLimit(u64),
    /// Read connections are closed and refused, as at `maxclients`. Command connections still work.
    ReadsRefused,
    /// The broker gets a copy of the disk of the broker with this index: store id, messages and leases.
    /// Ignored unless the clone starts after the fault.
    CloneOf(u32),
}

impl Extensions {
    /// The most unresolved sends or open calls that a service may have.
    pub(crate) fn window(&self) -> Option<u32> {
        self.unequal.as_ref()?.window.map(|window| window.max(1))
    }

    /// The topic or channel of a message, with its replica count.
    pub(crate) fn replicate(&self, spec: Arc<TopicSpec>, work: &Work) -> Arc<TopicSpec> {
        if self.replication.is_some() && Replication::covers(work) { spec.replicated(1) } else { spec }
    }

    /// Whether a topic's groups deduplicate, and the keys of its messages are idempotency keys.
    pub(crate) fn deduplicates(&self, topic: u8) -> bool {
        self.planned.is_some() && topic == Planned::DEDUPLICATED
    }

    /// The time limit of a broker's drain, if the drain is for shutdown.
    pub(crate) fn drain_limit_ms(&self, broker: u32) -> Option<u64> {
        self.shutdown_drain_ms.filter(|_| self.planned.as_ref().is_none_or(|of| !of.by_hand.contains(&broker)))
    }

    /// Whether consumers set `in_flight`. A loop that spawns its handlers has no other limit.
    pub(crate) fn sets_in_flight(&self) -> bool {
        !(self.await_receipts && self.default_prefetch)
    }
}

impl PermanentFault {
    /// A fault of `broker` that starts at `at_ms`.
    #[must_use]
    pub fn new(at_ms: u64, broker: u32, kind: PermanentKind) -> Self {
        Self { at_ms, broker, kind }
    }

    /// Whether the fault can occur in `plan`. Shrinking may have removed its broker or shortened the run.
    pub(crate) fn applies_to(&self, plan: &Plan) -> bool {
        let start_ms = |broker: u32| plan.brokers.get(broker as usize).map(|broker| broker.from_ms);
        let runs = |broker| start_ms(broker).is_some_and(|ms| ms < self.at_ms);
        self.at_ms < plan.heal_at_ms
            && match self.kind {
                PermanentKind::CloneOf(source) => runs(source) && start_ms(self.broker) > Some(self.at_ms),
                _ => runs(self.broker),
            }
    }
}

impl PermanentKind {
    /// Whether the broker executes no commands at all.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Self::ProcessDead | Self::MachineDead | Self::Frozen)
    }

    /// Whether the broker's messages can no longer be consumed.
    pub(crate) fn blocks_reads(self) -> bool {
        self.is_outage() || self == Self::ReadsRefused
    }
}
