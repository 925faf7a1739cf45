//! The engine's private state machines.
//!
//! A machine never imports another machine. It receives a [`Cx`](crate::effect::Cx) and emits
//! [`Effect`](crate::effect::Effect)s, which the engine routes. State that several machines need is in [`crate::session`].

pub(crate) mod announcer;
pub(crate) mod bootstrap;
pub(crate) mod broadcast;
pub(crate) mod call;
pub(crate) mod consumer;
pub(crate) mod departure;
pub(crate) mod draining;
pub(crate) mod duplicates;
pub(crate) mod fleet;
pub(crate) mod link;
pub(crate) mod list;
pub(crate) mod placement;
pub(crate) mod producer;
pub(crate) mod stalls;
