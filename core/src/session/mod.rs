//! Per-broker state shared by topics, lists, calls and broadcast.

mod identity;
mod probe;
mod state;
mod trim;

pub(crate) use identity::{Identity, StoreMatch};
pub(crate) use probe::Probe;
pub(crate) use state::{Contact, Session};
pub(crate) use trim::report_trim;
