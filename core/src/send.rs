//! Send policy and failure types shared by topics, list queues and calls. They are public through [`crate::op`].

use crate::config::Endpoint;
use crate::reply::ErrorReply;

/// What to do when a connection dies between a command and its answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Place it again, with the same message id. It may be stored twice.
    #[default]
    AtLeastOnce,
    /// Report [`OpError::Ambiguous`]. It is stored at most once.
    AtMostOnce,
}

/// Why nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotSent {
    /// No broker was ready within the time it may wait.
    NoBroker,
    /// The named broker is not there, or not ready.
    NotReady,
    /// The application cancelled it.
    Cancelled,
    /// The engine is shutting down.
    Stopping,
}

/// A broker's refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Which broker.
    pub broker: Endpoint,
    /// What it said.
    pub error: ErrorReply,
}
