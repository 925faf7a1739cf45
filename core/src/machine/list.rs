//! The consumer of list queues.
//!
//! An in-flight message is moved to a list of its own, so that it survives a consumer crash. The name of that list contains a
//! deadline, after which any client may requeue the message; see `lease`.

#[cfg(any(test, feature = "mutants"))]
mod audit;
pub(crate) mod consumer;
mod lease;
mod notifications;
mod reader;
mod recovery;
mod settle;
mod sweep;
