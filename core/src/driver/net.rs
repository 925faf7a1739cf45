//! The traits that a runtime implements for the driver: a clock, TCP connections, one UDP socket and one alarm.
//!
//! All operations are polled and must not block. An object that returns `Pending` must wake the task when it may be
//! able to make progress. For each object and direction, only the most recent waker needs to be woken.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::future::Future;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;

use bytes::BufMut;

use super::sockets::describe;
use crate::config::Endpoint;
use crate::output::{Closed, ClosedReason};
use crate::time::{Mono, Now};

/// The least buffer space offered to one read.
pub(crate) const READ: usize = 64 * 1024;

/// A DNS lookup in progress; see [`Net::resolve`].
pub type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// The services that the driver needs from an async runtime.
pub trait Net {
    /// A connection to a broker.
    type Stream: Stream;
    /// A connection attempt. Dropping it cancels the attempt.
    type Dial: Future<Output = io::Result<Self::Stream>> + Unpin;
    /// The UDP socket that sends and receives announcements.
    type Socket: Socket;
    /// The timer that wakes the driver at its next deadline.
    type Alarm: Alarm;

    /// Reads the monotonic clock and the wall clock. Where possible, the monotonic clock should keep running while the
    /// machine is suspended.
    fn now(&self) -> Now;

    /// Starts connecting to `to`. A host name must be resolved again for each dial. Use [`DialError`] for failures that
    /// have no `io::ErrorKind`.
    ///
    /// Call [`configure_stream`](super::sockets::configure_stream) on each TCP socket; [`Stream`] gives the reason. The
    /// conformance suite does not detect a missing call.
    fn dial(&mut self, to: &Endpoint) -> Self::Dial;

    /// Starts to look up all addresses of a configured host name. The driver calls this every few seconds and uses each
    /// server behind the name as a broker. With the default, `None`, a name is always one broker.
    fn resolve(&mut self, host: &str, port: u16) -> Option<Lookup> {
        let _ = (host, port);
        None
    }

    /// Schedules the driver's task to be polled again after other ready tasks. The default wakes it immediately. A
    /// multi-threaded runtime can override this to avoid waking another worker thread.
    fn let_others_run(&mut self, cx: &mut Context<'_>) {
        cx.waker().wake_by_ref();
    }

    /// Whether the client may start threads, which is the default. Otherwise, as in a simulation, handlers such as those of
    /// [`run_blocking`](super::Group::run_blocking) run one at a time in their runner's task.
    fn has_threads(&self) -> bool {
        true
    }
}

/// A non-blocking byte stream to one broker.
///
/// Dropping a stream must discard the bytes that the peer has not received, unless
/// [`prepare_clean_close`](Self::prepare_clean_close) was called. The driver sends unanswered commands again on a new
/// connection, and a late delivery of the old ones would store messages after their successors. For TCP,
/// [`configure_stream`](super::sockets::configure_stream) arranges this.
pub trait Stream: Unpin {
    /// Appends received bytes to `into`, at most the length of `into.chunk_mut()`, and returns their number. Zero means
    /// end of stream.
    ///
    /// The driver takes a short read to mean that no more data is available for now. It polls once more before it
    /// sleeps.
    ///
    /// # Errors
    ///
    /// When the connection is broken.
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>>;

    /// Writes a prefix of `from` and returns its length.
    ///
    /// An error or `Pending` must mean that no byte of `from` was written: the driver sends such commands again, even
    /// at-most-once ones. A stream that writes to a socket several times per call, as `tokio-rustls` does, breaks this
    /// rule; use [`Options::tls`](crate::options::Options::tls) instead.
    ///
    /// # Errors
    ///
    /// When the connection is broken.
    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>>;

    /// Flushes any bytes that the stream has buffered. The default does nothing, which suits a plain socket.
    ///
    /// # Errors
    ///
    /// When the connection is broken.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = cx;
        Poll::Ready(Ok(()))
    }

    /// Called before the stream is dropped if no command was abandoned on it, so that it can close without a reset. For
    /// TCP, call [`prepare_clean_close`](super::sockets::prepare_clean_close). The default does nothing, which is safe.
    fn prepare_clean_close(&mut self) {}
}

/// The UDP socket that sends and receives announcements.
pub trait Socket: Unpin {
    /// Receives one datagram, truncated to fit `into`, and returns its length and sender.
    ///
    /// Return `Pending` only if no datagram is queued, and never to yield to other tasks. The driver takes it to mean
    /// that it has seen every announcement, and may then expire brokers. A cooperative budget breaks this rule, so the
    /// driver runs `unconstrained` on tokio. The conformance suite does not detect this mistake.
    ///
    /// # Errors
    ///
    /// When the socket reports an error. The next call may still succeed.
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>>;

    /// Sends one datagram.
    ///
    /// # Errors
    ///
    /// When the datagram cannot be sent to `to`.
    fn poll_send(&mut self, cx: &mut Context<'_>, payload: &[u8], to: SocketAddr) -> Poll<io::Result<usize>>;
}

/// A timer whose deadline is passed with each poll.
pub trait Alarm: Unpin {
    /// Returns `Ready` at or after `at`. It must not be early, or the driver would spin. `now` is the latest result of
    /// [`Net::now`].
    ///
    /// The driver runs its timeouts when this is ready. If the runtime's sockets return `Pending` until its reactor has
    /// polled them, the reactor must poll them before the alarm fires.
    fn poll_at(&mut self, cx: &mut Context<'_>, at: Mono, now: Mono) -> Poll<()>;
}

/// A connection failure that has no `io::ErrorKind`. Convert it to an `io::Error` with `into()`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialError {
    /// The host name could not be resolved. Holds the resolver's message.
    Unresolved(String),
    /// The TLS handshake failed. Holds the TLS library's message.
    Tls(String),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unresolved(why) => write!(f, "the host name does not resolve: {why}"),
            Self::Tls(why) => write!(f, "the TLS handshake failed: {why}"),
        }
    }
}

impl core::error::Error for DialError {}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        Self::other(error)
    }
}

/// Classifies a failed dial or a broken connection for the engine.
impl From<&io::Error> for Closed {
    fn from(error: &io::Error) -> Self {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        let reason = match (inner, error.kind()) {
            (Some(DialError::Unresolved(_)), _) => ClosedReason::Unresolved,
            (Some(DialError::Tls(_)), _) => ClosedReason::Tls,
            (
                None,
                io::ErrorKind::ConnectionRefused
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::AddrNotAvailable,
            ) => ClosedReason::Refused,
            (None, _) => ClosedReason::Io,
        };
        Self { reason, detail: describe(error) }
    }
}
