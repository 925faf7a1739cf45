//! Request-reply: the caller and the server. [`crate::call`] has their value types and stored formats.

#[cfg(any(test, feature = "mutants"))]
mod audit;
pub(crate) mod caller;
mod caller_session;
mod census;
pub(crate) mod server;
mod server_session;
