//! Shared benchmark support: an allocation counter, prepared engines, and Redis servers.

pub mod allocations;
pub mod announcements;
pub mod server;
pub mod world;

/// A result with a boxed error.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
