//! TLS for broker connections, with rustls, on top of any runtime's [`Stream`].

mod connector;
mod expiry;
mod explain;
mod material;
mod stream;
#[cfg(all(test, feature = "tls", not(loom)))]
mod tests;
mod verifier;

use core::panic::{RefUnwindSafe, UnwindSafe};

use super::net::Stream;
pub(super) use connector::{Connector, Session};
pub(super) use stream::TlsStream;

// `Driver` is unwind safe in the released API. rustls holds trait objects, which lack these marker traits, but a driver is
// dropped after a panic and its TLS state is never seen again.
impl UnwindSafe for Connector {}
impl RefUnwindSafe for Connector {}
impl UnwindSafe for Session {}
impl RefUnwindSafe for Session {}
impl<S: Stream + UnwindSafe> UnwindSafe for TlsStream<S> {}
impl<S: Stream + RefUnwindSafe> RefUnwindSafe for TlsStream<S> {}
