//! Fixtures for the integration tests of all crates: servers, ports, a proxy, announcers, waits and skips.

#![allow(clippy::unwrap_used, reason = "a fixture that cannot be set up fails the test")]

mod announce;
#[cfg(feature = "certs")]
pub mod certs;
mod connection;
mod folder;
mod ports;
mod proxy;
mod redis;
mod skip;
mod timing;
pub mod versions;
pub mod wait;

pub use announce::{Announcer, Broadcaster, announce, announcement, broadcast_address};
pub use connection::Connection;
pub use folder::Folder;
pub use ports::{free_tcp_port, free_udp_port};
pub use proxy::Proxy;
pub use redis::{Redis, stream};
pub use skip::{has_program, has_redis, is_own_process, report_missing, report_skip};
pub use timing::checks_timing;
pub use wait::PATIENCE;
