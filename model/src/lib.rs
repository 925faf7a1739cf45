//! A model of a Redis or Valkey server that runs Flota's real Lua scripts.
//!
//! [`broker`] is the model, without I/O, and [`wire`] is the server side of RESP. `flota-sim` runs them on simulated
//! time, and re-exports every module of this crate. Depend on this crate instead if you need only embedded brokers,
//! because it builds much faster.
//!
//! # Features
//!
//! | Feature | Default | Adds |
//! |---|---|---|
//! | `embedded` | no | The `embedded` module: Redis-compatible brokers that run inside your process and listen on real sockets |
//! | `tokio` | no | `embedded::client` and `embedded::Fleet`, for testing a service with the real client and no installed server |

pub mod broker;
#[cfg(feature = "embedded")]
pub mod embedded;
pub mod wire;
