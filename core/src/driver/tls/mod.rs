//! TLS for broker connections, with rustls, on top of any runtime's [`Stream`](super::net::Stream).

mod connector;
mod explain;
mod material;
mod stream;
#[cfg(all(test, feature = "tls", not(loom)))]
mod tests;
mod verifier;

pub(super) use connector::{Connector, Session};
pub(super) use stream::TlsStream;
