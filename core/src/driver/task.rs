//! The I/O task: one future that owns the engine and its sockets. `turn` has the loop.

pub(super) mod announce_socket;
pub(super) mod conn;
pub(super) mod conns;
pub(super) mod dialler;
pub(super) mod front;
mod key_file;
pub(super) mod password;
pub(super) mod resolver;
pub(super) mod routes;
pub(super) mod turn;
