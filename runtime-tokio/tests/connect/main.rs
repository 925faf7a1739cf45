//! TLS, broker URLs, password files and slow resolvers, against real servers.

#![allow(clippy::unwrap_used, reason = "a test")]

#[path = "../support/mod.rs"]
mod support;

mod conformance;
mod fixtures;
mod resets;
mod resolvers;
mod tls;
mod urls;
