//! The contract suite on every backend, and the tests that concern only one of them.
//!
//! Needs `redis-server`, `nats-server`, `rabbitmq-server`, Java 17, and the jars of Apache Kafka in the folder that
//! `FLOTA_KAFKA_JARS` names. Select a backend by name, as in `cargo test --all-features nats::`.
//!
//! One suite runs on every backend. It cuts and freezes connections, kills subscribers and brokers, stalls handlers,
//! and uses mutual TLS.
//!
//! ```sh
//! .ci/run broadcast    # installs the servers, and runs the suite
//! .ci/run stall        # stalls a subscriber for 70 s on each backend
//! .ci/run kafka        # installs and tests only Kafka
//! ```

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
