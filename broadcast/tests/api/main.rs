//! The behaviour that is the same for every backend. These tests need no server and no cargo feature.

#![allow(clippy::unwrap_used, reason = "a test")]

mod capability;
mod delivery;
mod input;
