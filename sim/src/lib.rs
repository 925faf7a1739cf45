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
