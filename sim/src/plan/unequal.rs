//! Brokers of unequal speed, and the load that meets them.

use serde::{Deserialize, Serialize};

/// The settings of a run whose brokers differ in speed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Unequal {
    /// The periods in which brokers are slow. The list may be empty.
    pub slowdowns: Vec<Slowdown>,
    /// If set, the load is closed-loop: a service has at most this many unresolved sends, and as many open calls.
    /// Further messages are sent late, and further calls are left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<u32>,
}

/// A period in which one broker is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Slowdown {
    /// The broker's index in the plan.
    pub broker: u32,
    /// The start, in milliseconds.
    pub at_ms: u64,
    /// The end, in milliseconds.
    pub until_ms: u64,
    /// The way in which the broker is slow.
    pub kind: SlowdownKind,
}

/// The ways in which a broker can be slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SlowdownKind {
    /// Every reply arrives this many microseconds late. The broker's capacity is unchanged.
    Late(u64),
    /// The broker executes one command at a time, and each takes this many microseconds.
    Capped(u64),
}

impl Unequal {
    /// The way in which `broker` is slow at the true time `us`, in microseconds.
    pub(crate) fn slowdown(&self, broker: u32, us: u64) -> Option<SlowdownKind> {
        let applies = |slow: &&Slowdown| slow.broker == broker && (slow.at_ms..slow.until_ms).contains(&(us / 1000));
        self.slowdowns.iter().find(applies).map(|slow| slow.kind)
    }
}

impl Slowdown {
    /// A slowdown of `broker` from `at_ms` to `until_ms`.
    #[must_use]
    pub fn new(broker: u32, at_ms: u64, until_ms: u64, kind: SlowdownKind) -> Self {
        Self { broker, at_ms, until_ms, kind }
    }
}

impl SlowdownKind {
    /// The least time that the slowdown adds to a reply, in microseconds.
    pub(crate) fn delay_us(self) -> u64 {
        let (Self::Late(us) | Self::Capped(us)) = self;
        us
    }
}
