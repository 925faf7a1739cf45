//! The workload of each simulated service.

use serde::{Deserialize, Serialize};

/// The configuration of one simulated service. By default it starts at time zero, has exact clocks and does nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePlan {
    /// The start time, in milliseconds.
    pub from_ms: u64,
    /// How much faster than true time the service's monotonic clock runs, in parts per million.
    pub rate_ppm: i64,
    /// The offset of the service's wall clock from true time, in milliseconds.
    pub offset_ms: i64,
    /// The service's topic consumers.
    pub consumes: Vec<Consume>,
    /// If not 0, the service repeatedly unsubscribes and resubscribes, at this interval in milliseconds.
    #[serde(default)]
    pub subscribe_loop_ms: u64,
    /// The service's list queue consumers, at most one per queue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub takes: Vec<Takes>,
    /// The request/reply services that it serves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub serves: Vec<Serves>,
    /// The request/reply services that it calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<Calls>,
    /// The service's broadcast subscriptions, at most one per channel.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listens: Vec<Listens>,
    /// Administrative operations that the service runs in sequence. After a restart, it begins again with the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errands: Vec<Errand>,
}

/// A scheduled administrative operation, run through a client's admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Errand {
    /// The earliest start time, in milliseconds.
    pub from_ms: u64,
    /// The operation.
    pub what: Chore,
}

/// An administrative operation.
#[allow(missing_docs, reason = "the fields say what they are")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chore {
    /// Drains a broker permanently and moves its messages, like `flota drain --move`.
    Empty { broker: u32 },
    /// Pauses a group and resumes it after `for_ms`, like `flota groups pause` and `flota groups resume`.
    Pause { topic: u8, group: u8, for_ms: u64 },
    /// Replays all dead letters of a topic, like `flota dlq replay --all`.
    Replay { topic: u8 },
}

/// A server of one request/reply service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serves {
    /// The number of the request/reply service.
    pub service: u8,
    /// The maximum number of requests in flight (`Serve::in_flight`).
    pub in_flight: u32,
    /// The typical duration of a handler, in microseconds.
    pub handler_us: u64,
}

/// A caller that repeatedly calls one request/reply service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    /// The number of the request/reply service.
    pub service: u8,
    /// The interval between calls, in milliseconds.
    pub every_ms: u64,
    /// The timeout of each call, in milliseconds.
    pub timeout_ms: u64,
    /// Whether each call has its own reply list (`Ask::own_channel`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_channels: bool,
}

impl Calls {
    /// The usual call timeout, in milliseconds.
    pub const PATIENCE_MS: u64 = 10_000;

    /// Whether the timeout is at least [`PATIENCE_MS`](Self::PATIENCE_MS).
    #[must_use]
    pub fn is_patient(&self) -> bool {
        self.timeout_ms >= Self::PATIENCE_MS
    }
}

/// A consumer of a list queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takes {
    /// The number of the list queue.
    pub list: u8,
    /// The maximum number of messages in flight (`ListSub::in_flight`).
    pub in_flight: u32,
    /// The typical duration of a handler, in microseconds.
    pub handler_us: u64,
    /// Whether messages are removed from the broker on delivery (`ListSub::safe` is off). All consumers of a queue must
    /// use the same value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_most_once: bool,
}

/// A subscription to a broadcast channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listens {
    /// The number of the channel.
    pub channel: u8,
    /// The maximum number of messages buffered for the application (`Listen::most`).
    pub most: u32,
    /// The typical processing time per message, in microseconds.
    pub takes_us: u64,
}

/// A consumer of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consume {
    /// The number of the topic.
    pub topic: u8,
    /// The number of the consumer group.
    pub group: u8,
    /// The maximum number of messages in flight (`Sub::in_flight`).
    pub in_flight: u32,
    /// The typical duration of a handler, in microseconds.
    pub handler_us: u64,
    /// If set, each partition is owned by one member of the group at a time. All members must use the same value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<Exclusive>,
}

/// The settings of a consumer with exclusive partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusive {
    /// The ordering guarantee (`Sub::order`).
    #[serde(default)]
    pub order: Order,
    /// Whether a message that is being retried blocks later messages of its key or partition (`Sub::retry`).
    #[serde(default)]
    pub block: bool,
    /// The maximum number of messages per key that are handled at once (`Sub::per_key`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_key: Option<u32>,
}

/// Which messages are handled in the order in which they were stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// No ordering.
    #[default]
    None,
    /// Messages with the same key.
    Key,
    /// All messages of a partition.
    Partition,
}

impl Exclusive {
    /// Whether ordering or a per-key limit can make a message wait for other messages before it is delivered.
    #[must_use]
    pub fn has_lines(&self) -> bool {
        self.order != Order::None || self.per_key.is_some()
    }
}
