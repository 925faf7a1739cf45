//! Request-reply: the caller and the server. [`crate::call`] has their value types and stored formats.

#[cfg(any(test, feature = "mutants"))]
mod audit;
pub(crate) mod caller;
mod desk;
mod post;
pub(crate) mod server;
