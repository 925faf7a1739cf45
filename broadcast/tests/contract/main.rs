//! The contract suite on every backend, and the tests that concern only one of them.
//!
//! Needs `redis-server`, `nats-server` and `rabbitmq-server`. Select a backend by name, as in
//! `cargo test --all-features nats::`. `FLOTA_TEST_KAFKA=HOST:PORT` replaces the mock cluster with a real one.
//!
//! One suite runs on every backend. It cuts and freezes connections, kills subscribers and brokers, stalls handlers,
//! and uses mutual TLS.
//!
//! ```sh
//! .ci/run broadcast    # installs the servers, and runs the suite
//! .ci/run stall        # stalls a subscriber for 70 s on each backend
//! cd broadcast
//! FLOTA_TEST_KAFKA=localhost:9092 cargo test --all-features kafka::
//! ```
//!
//! `FLOTA_TEST_KAFKA` names a plaintext listener without authentication. The suite leaves topics named `flota-test.*`
//! and `price-invalidations` there, and skips the test that restarts the cluster. `kafka::faults` always uses the mock.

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
