//! Test support: an in-memory network, a property test of reply matching, and the conformance suite for runtimes.

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(all(any(test, fuzzing), feature = "lists", not(loom)))]
pub(crate) mod correlation;
#[cfg(all(any(test, fuzzing), not(loom)))]
#[cfg_attr(not(test), allow(dead_code, reason = "tests use more of it than fuzzers"))]
pub(super) mod fake;
