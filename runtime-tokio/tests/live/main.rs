//! The client against real servers. All tests share one binary, so that they compile once and wait concurrently.

#![allow(clippy::unwrap_used, reason = "a test")]

mod support;

mod abandoned;
#[cfg(feature = "lists")]
mod abuse;
#[cfg(feature = "lists")]
mod acl;
mod admin;
#[cfg(feature = "lists")]
mod admin_faults;
mod broadcast;
mod calls;
mod clock;
mod connect;
mod controls;
mod crowd;
mod cuts;
mod departed;
mod diagnostics;
mod doctor;
mod drain;
mod drain_moves;
mod drain_replicas;
mod exclusive;
mod faults;
mod fleet;
mod handles;
mod health;
mod held_up;
mod identity;
#[cfg(feature = "lists")]
mod idle_queues;
#[cfg(feature = "lists")]
mod imqueue;
mod job_runs;
#[cfg(feature = "lists")]
mod key_families;
#[cfg(feature = "lists")]
mod keyspace;
mod leaks;
#[cfg(target_os = "linux")]
mod limits;
#[cfg(feature = "lists")]
mod lists;
mod membership;
mod memory;
mod messages;
#[cfg(feature = "metrics")]
mod metrics;
mod modules;
mod names;
#[cfg(feature = "lists")]
mod outcomes;
mod oversized;
mod pipelining;
mod rate;
mod replicated;
mod retention;
#[cfg(feature = "lists")]
mod routing;
mod script_cache;
mod shapes;
#[cfg(feature = "lists")]
mod smoke;
mod snapshot;
mod spread;
mod stored;
mod threads;
mod waiting;
#[cfg(feature = "lists")]
mod workers;
