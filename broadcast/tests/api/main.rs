//! The behaviour that is the same for every backend. These tests need no server.

#![allow(clippy::unwrap_used, reason = "a test")]

mod capability;
#[cfg(feature = "metrics")]
mod counters;
mod delivery;
mod input;
#[cfg(feature = "serde")]
mod json;
