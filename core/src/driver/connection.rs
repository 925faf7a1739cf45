//! The adapter between an engine and a non-blocking stream, for applications with their own event loop.

use alloc::vec::Vec;
use core::fmt;
use core::task::{Context, Poll, Waker};
use std::io::{self, Read, Write};

use bytes::BufMut;

use super::net;
use super::task::conn::{Next, Traffic};
use crate::command::Command;
use crate::engine::Engine;
use crate::id::ConnId;
use crate::time::Now;

#[cfg(all(test, not(loom)))]
mod tests;

/// An open connection to a broker over any non-blocking stream, for use in your own event loop.
///
/// It encodes the commands passed to [`send`](Self::send), parses replies, and reports both to the [`Engine`] in the
/// order that the engine requires. Your loop calls [`read`](Self::read) and [`write`](Self::write) when the stream is
/// ready.
pub struct Connection<S> {
    conn: ConnId,
    stream: Nonblocking<S>,
    traffic: Traffic,
    /// The spare read buffer. `traffic` holds it while a reply is incomplete.
    buffer: Vec<u8>,
    has_more: bool,
}

impl<S: Read + Write + Unpin> Connection<S> {
    /// Wraps the connected stream that the engine requested as `conn`. The caller must also call
    /// [`Engine::handle_connected`].
    #[must_use]
    pub fn new(conn: ConnId, stream: S) -> Self {
        Self { conn, stream: Nonblocking(stream), traffic: Traffic::new(), buffer: Vec::new(), has_more: false }
    }

    /// The underlying stream, for example to register it with a poller.
    pub fn stream(&self) -> &S {
        &self.stream.0
    }

    /// Queues a command for [`write`](Self::write).
    pub fn send(&mut self, command: Command) {
        self.traffic.send(command);
    }

    /// Whether there is output to write. If so, wait for the stream to become writable as well as readable.
    pub fn wants_write(&self) -> bool {
        self.traffic.has_output()
    }

    /// Writes queued commands until the stream would block, and reports them to the engine as sent.
    ///
    /// Returns `true` if any bytes were written; poll the engine's outputs in that case. A write error is reported by
    /// [`read`](Self::read), because the broker may have sent an error reply that explains it.
    pub fn write(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Self { conn, stream, traffic, .. } = self;
        traffic.write(stream, &mut context(), |commands| engine.handle_sent(now, *conn, commands))
    }

    /// Reads up to 1 MiB and passes the replies to the engine. Poll the engine's outputs afterwards.
    ///
    /// Returns `false` if the connection has closed. The engine has then been notified, and the caller should drop the
    /// connection.
    pub fn read(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Self { conn, stream, traffic, buffer, has_more } = self;
        *has_more = true;
        for _ in 0..READS {
            match traffic.read(stream, &mut context(), buffer, |reply| engine.handle_reply(now, *conn, reply)) {
                Next::Again => {}
                Next::Wait => {
                    *has_more = false;
                    break;
                }
                Next::Closed(why) => {
                    engine.handle_closed(now, *conn, why);
                    return false;
                }
            }
        }
        if traffic.has_progressed() {
            engine.handle_partial(now, *conn);
        }
        true
    }

    /// Whether the last [`read`](Self::read) stopped at its size limit, which keeps it from starving other connections.
    /// If so, call it again without waiting for the stream to become readable.
    pub fn has_more(&self) -> bool {
        self.has_more
    }
}

/// A context that wakes nothing, because the event loop tracks readiness itself.
fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl<S: fmt::Debug> fmt::Debug for Connection<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("conn", &self.conn).field("stream", &self.stream.0).finish_non_exhaustive()
    }
}

/// Adapts `Read + Write` to [`net::Stream`].
struct Nonblocking<S>(S);

/// The size of one read. `Read` cannot fill uninitialized memory in safe code, so bytes pass through a stack buffer.
const CHUNK: usize = 8 << 10;
/// The most reads per call, 1 MiB in total.
const READS: usize = 128;

impl<S: Read + Write + Unpin> net::Stream for Nonblocking<S> {
    fn poll_read(&mut self, _: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let mut chunk = [0; CHUNK];
        let room = into.chunk_mut().len().min(CHUNK);
        let read = polled(|| self.0.read(chunk.get_mut(..room).unwrap_or_default()));
        if let Poll::Ready(Ok(read)) = &read {
            into.put_slice(chunk.get(..*read).unwrap_or_default());
        }
        read
    }

    fn poll_write(&mut self, _: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        polled(|| self.0.write(from))
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        polled(|| self.0.flush())
    }
}

fn polled<T>(mut call: impl FnMut() -> io::Result<T>) -> Poll<io::Result<T>> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            result => return Poll::Ready(result),
        }
    }
}
