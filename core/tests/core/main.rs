//! The integration tests of the core. They share one binary, because each binary costs a link step.

mod announce_corpus;
mod fleet_model;
mod layering;
mod packages;
mod public_paths;
mod redial;
mod resp_corpus;
mod runtime_crates;
mod signed_announcements;
mod wire_vectors;
