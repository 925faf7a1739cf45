//! The integration tests of the simulator and the embedded broker. They share one binary, so that they compile once.

#![allow(clippy::unwrap_used, reason = "a test")]

#[cfg(feature = "apps")]
mod apps;
#[cfg(feature = "cli")]
mod command;
mod differential;
#[cfg(feature = "embedded")]
mod embedded;
#[cfg(feature = "tokio")]
mod embedded_client;
mod ending;
mod fidelity;
mod hash;
mod leases;
mod managed;
mod planted_bug;
mod regressions;
#[cfg(feature = "tokio")]
mod runtimes;
mod scripts;
#[cfg(feature = "mutants")]
mod shrink;
mod slow_link;
