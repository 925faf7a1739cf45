//! The contract suite on every backend, and the tests that concern only one of them.
//!
//! Needs `redis-server`, `nats-server`, `rabbitmq-server` and `kcat`. Select a backend by name, as in
//! `cargo test --all-features nats::`. `FLOTA_TEST_KAFKA=HOST:PORT` replaces the mock cluster with a real one.

#![allow(clippy::unwrap_used, reason = "a test")]

#[macro_use]
mod suite;

mod fleet;
mod kafka;
mod memory;
mod nats;
mod proxy;
mod rabbitmq;
mod recorder;
mod rig;
#[path = "../servers/mod.rs"]
mod servers;
