//! The client's errors, and their classification.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::call::{BadServiceName, CallError};
use crate::config::Endpoint;
use crate::list::BadListName;
use crate::op::{NotSent, OpError, PartitionsDiffer, RejectReason};
use crate::reply::ErrorClass;
use crate::sync::Arc;
use crate::topic::BadName;

/// The error of a client operation. [`kind`](Self::kind) classifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The topic or channel name is invalid. Nothing was sent.
    Name(BadName),
    /// The list queue name is invalid. Nothing was sent.
    ListName(BadListName),
    /// The service name is invalid. Nothing was sent.
    ServiceName(BadServiceName),
    /// The client refused the operation, for example because a body is too large. Nothing was sent.
    Rejected(RejectReason),
    /// The client accepted the operation, but it failed. The [`OpError`] tells whether it may have taken effect.
    Op(OpError),
    /// A call to a service failed.
    Call(CallError),
    /// A value could not be serialized as JSON; holds the encoder's message. Nothing was sent.
    Encode(String),
    /// The change would reduce a topic's partition count. Nothing was changed.
    Shrinks(Box<PartitionsDiffer>),
    /// The topic or group has active consumers. Nothing was changed.
    InUse(Box<InUse>),
    /// No ready broker has the consumer group. Nothing was changed.
    NoGroup {
        /// The topic's name.
        topic: String,
        /// The group's name.
        group: String,
    },
    /// A required broker is unavailable or not in the fleet. A fleet-wide change was still applied to the other
    /// brokers.
    NoSuchBroker(Endpoint),
    /// The broker cannot be drained, because every other broker is unavailable or draining.
    LastBroker(Endpoint),
    /// The broker is no longer draining: the drain was cancelled or the broker lost its data.
    NotDraining(Endpoint),
    /// A drain cannot move the messages of this topic, because no other broker has free memory.
    NoRoom(Arc<str>),
    /// The client was closed, or its driver task has stopped. An operation in progress may have taken effect.
    Stopped,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(why) => why.fmt(f),
            Self::ListName(why) => why.fmt(f),
            Self::ServiceName(why) => why.fmt(f),
            Self::Call(why) => why.fmt(f),
            Self::Rejected(why) => why.fmt(f),
            Self::Op(why) => why.fmt(f),
            Self::Encode(why) => write!(f, "cannot encode the value as JSON: {why}"),
            Self::Shrinks(why) => {
                let PartitionsDiffer { topic, broker, ours, theirs } = &**why;
                write!(f, "topic {topic} has {theirs} partitions on {broker} and cannot shrink to {ours}")
            }
            Self::InUse(why) => why.fmt(f),
            Self::NoGroup { topic, group } => {
                write!(f, "group {group} of topic {topic} was not found on any available broker")
            }
            Self::NoSuchBroker(broker) => write!(f, "broker {broker} is unavailable or not a member of the fleet"),
            Self::LastBroker(broker) => {
                write!(
                    f,
                    "cannot drain {broker}: it is the last broker that accepts messages; add another broker first"
                )
            }
            Self::NotDraining(broker) => {
                write!(f, "{broker} is no longer draining: the drain was cancelled or the broker lost its data")
            }
            Self::NoRoom(topic) => write!(
                f,
                "no other broker has memory left for the messages of topic {topic}; free memory or add a broker"
            ),
            Self::Stopped => Stopped.fmt(f),
        }
    }
}

impl core::error::Error for Error {}

/// The active consumers that prevented a change; see [`Error::InUse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    /// The topic's name.
    pub topic: String,
    /// The group and name of each consumer.
    pub consumers: Vec<(String, String)>,
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keeps the message to about one line.
        const MAX_LISTED: usize = 5;
        write!(f, "{} is being consumed by ", self.topic)?;
        for (n, (group, name)) in self.consumers.iter().take(MAX_LISTED).enumerate() {
            write!(f, "{}{name} (group {group})", if n > 0 { ", " } else { "" })?;
        }
        match self.consumers.len().saturating_sub(MAX_LISTED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The error returned when the client was closed, or its driver task has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client was closed, or its driver task has stopped")
    }
}

impl core::error::Error for Stopped {}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// The cause of an [`Error`], in the same terms for sends, calls and administration. An error keeps its kind in later releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The name of a topic, group, channel, service or list queue is invalid.
    InvalidName,
    /// A message or a setting is invalid.
    InvalidInput,
    /// A body exceeds the size limit.
    TooLarge,
    /// The client's backlog is full.
    Overloaded,
    /// No broker could take the operation within its wait time.
    NoBroker,
    /// A broker that the operation needs cannot be reached, or is loading, busy, read-only, unable to save or short of replicas.
    Unavailable,
    /// The brokers have no memory left.
    OutOfMemory,
    /// A broker has refused the command for another reason, such as a missing permission.
    Refused,
    /// The operation contradicts the fleet's state, such as a topic's partition count.
    Conflict,
    /// The consumer group does not exist.
    NotFound,
    /// The operation was sent, but its broker did not confirm it.
    Ambiguous,
    /// The reply of a broker, or of a call's server, has the wrong format.
    InvalidReply,
    /// No server replied to a call in time.
    NoAnswer,
    /// The server of a call replied with an error.
    Failed,
    /// The client is closing or has stopped.
    Closed,
}

impl Error {
    /// Returns the cause of this error. Prefer it to matching on the variants.
    ///
    /// ```
    /// # use flota_core::driver::{Error, ErrorKind};
    /// fn http_status(error: &Error) -> u16 {
    ///     match error.kind() {
    ///         ErrorKind::TooLarge => 413,
    ///         _ if error.may_have_taken_effect() => 504,
    ///         _ => 503,
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Name(_) | Self::ListName(_) | Self::ServiceName(_) => ErrorKind::InvalidName,
            Self::Encode(_) => ErrorKind::InvalidInput,
            Self::Rejected(why) => of_rejection(why),
            Self::Op(OpError::NotSent(why)) | Self::Call(CallError::NotSent(why)) => match why {
                NotSent::NoBroker => ErrorKind::NoBroker,
                NotSent::NotReady => ErrorKind::Unavailable,
                NotSent::Cancelled | NotSent::Stopping => ErrorKind::Closed,
            },
            Self::Op(OpError::Refused(why)) | Self::Call(CallError::Refused(why)) => of_refusal(why.error.class()),
            Self::Op(OpError::Ambiguous(_)) | Self::Call(CallError::Ambiguous(_)) => ErrorKind::Ambiguous,
            Self::Op(OpError::Unanswered(_)) | Self::Call(CallError::Unreadable(_)) => ErrorKind::InvalidReply,
            Self::Call(CallError::Timeout(_)) => ErrorKind::NoAnswer,
            Self::Call(CallError::Failed(_)) => ErrorKind::Failed,
            Self::Op(OpError::Partitions(_)) | Self::Shrinks(_) | Self::InUse(_) | Self::NotDraining(_) => {
                ErrorKind::Conflict
            }
            Self::NoGroup { .. } => ErrorKind::NotFound,
            Self::NoSuchBroker(_) | Self::LastBroker(_) => ErrorKind::Unavailable,
            Self::NoRoom(_) => ErrorKind::OutOfMemory,
            Self::Stopped => ErrorKind::Closed,
        }
    }

    /// Returns whether the message may have been stored, or the request handled. If not, repeating it makes no duplicate.
    ///
    /// An administrative call has several steps, and those before the failed one remain in effect either way.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        use ErrorKind::{Ambiguous, Failed, InvalidReply, NoAnswer};
        matches!(self, Self::Stopped | Self::NoSuchBroker(_))
            || matches!(self.kind(), Ambiguous | InvalidReply | NoAnswer | Failed)
    }
}

impl ErrorKind {
    /// Returns the kind's name in snake case, such as `no_broker`. `Display` gives the same.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Self::InvalidName => "invalid_name",
            Self::InvalidInput => "invalid_input",
            Self::TooLarge => "too_large",
            Self::Overloaded => "overloaded",
            Self::NoBroker => "no_broker",
            Self::Unavailable => "unavailable",
            Self::OutOfMemory => "out_of_memory",
            Self::Refused => "refused",
            Self::Conflict => "conflict",
            Self::NotFound => "not_found",
            Self::Ambiguous => "ambiguous",
            Self::InvalidReply => "invalid_reply",
            Self::NoAnswer => "no_answer",
            Self::Failed => "failed",
            Self::Closed => "closed",
        }
    }

    /// Returns whether a broker was out of service, so that the same operation may succeed later: the kind is
    /// [`NoBroker`](Self::NoBroker), [`Unavailable`](Self::Unavailable) or [`Ambiguous`](Self::Ambiguous).
    #[must_use]
    pub fn is_outage(self) -> bool {
        matches!(self, Self::NoBroker | Self::Unavailable | Self::Ambiguous)
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code())
    }
}

fn of_rejection(why: &RejectReason) -> ErrorKind {
    match why {
        RejectReason::BadGroup => ErrorKind::InvalidName,
        RejectReason::BodyTooLarge(_) => ErrorKind::TooLarge,
        RejectReason::BacklogFull => ErrorKind::Overloaded,
        RejectReason::NotReady => ErrorKind::Unavailable,
        RejectReason::Stopping => ErrorKind::Closed,
        _ => ErrorKind::InvalidInput,
    }
}

fn of_refusal(class: ErrorClass) -> ErrorKind {
    use ErrorClass::{Busy, Loading, MasterDown, Misconf, NoReplicas, Oom, ReadOnly};
    match class {
        Busy | Loading | MasterDown | Misconf | NoReplicas | ReadOnly => ErrorKind::Unavailable,
        Oom => ErrorKind::OutOfMemory,
        _ => ErrorKind::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Failed;
    use crate::reply::ErrorReply;
    use crate::send::Refused;

    #[test]
    fn codes_and_effects_are_stable() {
        let broker = || "127.0.0.1:1".parse::<Endpoint>().expect("an address");
        let reply = |text: &str| Box::new(Refused { broker: broker(), error: ErrorReply::new(text.as_bytes()) });
        for (error, code, may_have_taken_effect) in [
            (Error::Name(BadName("a b".into())), "invalid_name", false),
            (Error::Rejected(RejectReason::EmptyHeaderName), "invalid_input", false),
            (Error::Rejected(RejectReason::BodyTooLarge(1)), "too_large", false),
            (Error::Rejected(RejectReason::BacklogFull), "overloaded", false),
            (Error::Call(CallError::NotSent(NotSent::NoBroker)), "no_broker", false),
            (Error::Op(OpError::Refused(reply("MISCONF cannot save"))), "unavailable", false),
            (Error::NoSuchBroker(broker()), "unavailable", true),
            (Error::Call(CallError::Refused(reply("OOM command not allowed"))), "out_of_memory", false),
            (Error::Op(OpError::Refused(reply("NOPERM no permissions"))), "refused", false),
            (Error::NotDraining(broker()), "conflict", false),
            (Error::NoGroup { topic: "t".into(), group: "g".into() }, "not_found", false),
            (Error::Op(OpError::Ambiguous(broker())), "ambiguous", true),
            (Error::Op(OpError::Unanswered(broker())), "invalid_reply", true),
            (Error::Call(CallError::Timeout(broker())), "no_answer", true),
            (Error::Call(CallError::Failed(Failed { server: "s".into(), error: "e".into() }.into())), "failed", true),
            (Error::Op(OpError::NotSent(NotSent::Stopping)), "closed", false),
            (Error::Stopped, "closed", true),
        ] {
            assert_eq!((error.kind().code(), error.may_have_taken_effect()), (code, may_have_taken_effect), "{error}");
        }
    }
}
