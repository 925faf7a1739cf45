//! Send policy and failure types shared by topics, list queues and calls. They are public through [`crate::op`].

use crate::config::Endpoint;
use crate::reply::ErrorReply;

/// Whether a message is resent if the connection is lost after the command was written but before its reply arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Resends the message with the same message id. It may be stored twice.
    #[default]
    AtLeastOnce,
    /// Fails with [`OpError::Ambiguous`](crate::op::OpError::Ambiguous). The message is stored at most once.
    AtMostOnce,
}

/// The reason why an operation was not sent.
///
/// An unsent command was never handed to the kernel, so it can be sent elsewhere without a risk of duplicates. A
/// command that was written but not answered is *ambiguous* instead, and its [`Policy`] decides what happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotSent {
    /// No broker became ready within the operation's wait time. The [diagnostics](crate::diagnostic) give the cause.
    NoBroker,
    /// The requested broker is unknown or not ready.
    NotReady,
    /// The application cancelled the operation.
    Cancelled,
    /// The engine is shutting down.
    Stopping,
}

/// An error reply, and the broker that returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The broker's address.
    pub broker: Endpoint,
    /// The error reply.
    pub error: ErrorReply,
}
