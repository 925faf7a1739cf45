//! Runs a Flota client on its own thread, for a *host*: the package of another language.
//!
//! The thread never enters the host's interpreter, so a blocked host keeps its leases and its messages. The host calls a
//! [`Bridge`], which checks the arguments at once and stages the work. [`Bridge::flush`] passes all staged work to the thread.
//! When the host would only wait for the thread, `flush` does the first part of that work itself.
//! Results, jobs and diagnostics return in batches of [events], with one wake-up for each batch.
//!
//! Options are JSON objects, spelt in the host's [`Dialect`]. Bodies are bytes, which the host encodes and decodes.

mod admin;
mod blocking;
mod bridge;
mod calls;
mod closing;
mod credentials;
mod diagnostics;
mod dialect;
pub mod events;
mod failure;
mod handlers;
mod listeners;
mod losses;
mod monitoring;
mod options;
mod outcomes;
mod runners;
mod sends;
mod shared;
mod task_sets;
mod tasks;
#[cfg(test)]
mod tests;
mod tracking;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use bridge::Bridge;
pub use bytes::Bytes;
pub use calls::Service;
pub use dialect::Dialect;
pub use failure::Failure;
pub use flota_model::embedded::Fleet as TestBrokers;
pub use flota_tokio::{MessageId, Pool, Trace};
pub use handlers::Outcome;
pub use listeners::Listener;
pub use monitoring::{Child, ChildStatus, Children, MetricsServer, Reporter};
pub use runners::{Group, Recurring};
pub use sends::Destination;
pub use task_sets::{Task, Tasks};

/// Identifies a request, a runner or one call of a handler. Never reused within a [`Bridge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token(pub u64);

/// A panic becomes an error of one operation, and must not spread to the others.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
