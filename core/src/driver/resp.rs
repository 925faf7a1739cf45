//! A RESP2 and RESP3 codec: encodes commands and parses replies.
//!
//! [`Writer`] appends commands to a connection's output buffer. [`Scan`] finds the next complete reply in the input
//! buffer. It examines each framing byte once, however the input is fragmented, and checks its [`Limits`] before it
//! waits for the data that a header declares.

mod error;
mod scan;
mod writer;

#[cfg(test)]
mod tests;

pub use self::error::ProtocolError;
pub use self::scan::{Limits, Scan};
pub use self::writer::Writer;
