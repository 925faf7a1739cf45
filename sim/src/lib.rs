//! A deterministic simulator for Flota.
//!
//! The simulator tests Flota itself and the code that you build on it. The same seed always produces the same run.
//!
//! For async code that takes a `Client`, use the module `apps`. [`Sim`] runs synchronous handlers in a simulated fleet,
//! injects faults such as crashes and network partitions, and runs your checks:
//!
//! ```
//! use flota_sim::{Job, Sim, Verdict};
//! use std::{collections::BTreeSet, time::Duration};
//!
//! // The external state survives crashes, like a database. Here it is the set of paid orders.
//! let run = Sim::new(7, BTreeSet::new())
//!     .services(2, |service| {
//!         service.consume("orders", "billing", |paid: &mut BTreeSet<String>, job: &Job| {
//!             paid.insert(job.text().into_owned());
//!             Verdict::Done
//!         })
//!     })
//!     .send("orders", 100, |n| format!("order {n}"))
//!     .kill_service(0, Duration::from_secs(5), Duration::from_secs(2))
//!     .crash_broker(1, Duration::from_secs(9), Duration::from_secs(3))
//!     .run()
//!     .expect_ok();
//! assert_eq!(run.state.len(), 100);
//! ```
//!
//! [`sim::search`] tries many seeds and returns the first failure. [`Plan`] and [`World`] are the lower-level API: a plan
//! describes a run as data, and a world executes it.
//!
//! # Traces
//!
//! | In the trace | Means |
//! | --- | --- |
//! | `m16`, `t0`, `g0`, `fault 2` | A message, topic, group or fault, numbered as in the plan |
//! | `delivery 1.0` | Delivery 0 in process 1 of that service; each restart is a new process |
//! | `connection 0` | A TCP connection, with the same number at both ends |
//! | An indented line | A change to the broker's data, made by the command above it |
//!
//! `flota-sim run --json` prints one line per seed, with its `ok`, `hash` and any failed `invariant`, and then a summary line.
//! The first interrupt prints the summary, and a second exits immediately.
//!
//! Equal trace hashes mean identical runs. `sim/compare-hashes.sh OLD_BINARY NEW_BINARY` compares two builds.
//!
//! # How the model broker is checked
//!
//! A differential test runs generated command sequences on the model and on each real server that is installed, allowing for
//! the known differences between Valkey 8.1 and 9.1. It compares every reply, which clients block and wake, and the final data.
//! It does not compare the values of generated ids, small differences in idle times and TTLs, hash iteration order, or the parts
//! of `INFO` and `CLIENT LIST` that describe the process.
//!
//! ```sh
//! sim/servers.sh target/servers    # installs the servers with micromamba; Redis 7.0 comes from PATH
//! FLOTA_SERVERS=$PWD/target/servers cargo test -p flota-sim --test sim differential -- --nocapture
//! ```
//!
//! # Features
//!
//! | Feature | Default | Adds |
//! |---|---|---|
//! | `apps` | no | The `apps` module: your async tokio services in the simulator, on virtual time |
//! | `embedded` | no | The `embedded` module: Redis-compatible brokers that run inside your process and listen on real sockets |
//! | `tokio` | no | `embedded::client` and `embedded::Fleet`, for testing a service with the real client and no installed server |
//! | `cli` | yes | The `flota-sim` command |
//! | `mutants` | yes | Deliberate bugs that can be enabled in the core, to show that each invariant check can fail |
//!
//! Use `default-features = false` when you add this crate to your dev-dependencies.

#[cfg(feature = "apps")]
pub mod apps;
pub mod clock;
mod dense;
pub mod draw;
pub mod fidelity;
mod fleeting;
pub mod invariants;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod lease;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod oracle;
pub mod plan;
pub mod report;
pub mod rng;
pub mod scenario;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod seen;
pub mod shrink;
pub mod sim;
pub mod trial;
pub mod world;

#[cfg(feature = "embedded")]
pub use flota_model::embedded;
pub use flota_model::{broker, wire};
pub use plan::Plan;
pub use report::Report;
pub use sim::{Job, Run, Sim, Verdict};
pub use trial::Trial;
pub use world::World;
