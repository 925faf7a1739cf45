//! A connection for loops that own their sockets: what stands between an engine and a stream that does not block.

use alloc::vec::Vec;
use core::fmt;
use core::task::{Context, Poll, Waker};
use std::io::{self, Read, Write};

use bytes::BufMut;

use super::net;
use super::task::lane::{Next, Traffic};
use crate::command::Command;
use crate::engine::Engine;
use crate::id::ConnId;
use crate::time::Now;

#[cfg(all(test, not(loom)))]
mod tests;

/// An open connection to a broker, on any stream that does not block.
///
/// It encodes what an engine wants to [`send`](Self::send), finds replies in what arrives, and tells the engine of
/// everything in the order in which it wants to hear it. When to call it is up to the loop.
pub struct Connection<S> {
    conn: ConnId,
    stream: Nonblocking<S>,
    traffic: Traffic,
    /// Given back by the traffic when it is between two replies.
    buffer: Vec<u8>,
    has_more: bool,
}

impl<S: Read + Write + Unpin> Connection<S> {
    /// For what was dialled under this id. The engine hears of it by
    /// [`handle_connected`](Engine::handle_connected), which is the loop's to call.
    #[must_use]
    pub fn new(conn: ConnId, stream: S) -> Self {
        Self { conn, stream: Nonblocking(stream), traffic: Traffic::new(), buffer: Vec::new(), has_more: false }
    }

    /// The stream, to wait for it.
    pub fn stream(&self) -> &S {
        &self.stream.0
    }

    /// Puts a command behind those that wait. It leaves with the next [`write`](Self::write).
    pub fn send(&mut self, command: Command) {
        self.traffic.send(command);
    }

    /// Whether it waits for the stream to take bytes, too, and not only for some to arrive.
    pub fn wants_write(&self) -> bool {
        self.traffic.has_output()
    }

    /// Writes what waits, until the stream would block, and tells the engine what was sent. Whether anything was: then the
    /// engine may have something to say. A broken stream shows when it is read, because the broker may have said why.
    pub fn write(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Self { conn, stream, traffic, .. } = self;
        traffic.write(stream, &mut context(), |commands| engine.handle_sent(now, *conn, commands))
    }

    /// Reads what has arrived, a megabyte at most, and tells the engine, which may have something to say then.
    /// False when the connection is over: the engine knows, and it is to be dropped.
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

    /// Whether [`read`](Self::read) stopped before the stream was empty, because others want their turn, too: call it again
    /// soon, and do not wait for the stream before.
    pub fn has_more(&self) -> bool {
        self.has_more
    }
}

/// Nobody is woken: the loop knows when its streams are ready.
fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl<S: fmt::Debug> fmt::Debug for Connection<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("conn", &self.conn).field("stream", &self.stream.0).finish_non_exhaustive()
    }
}

/// A stream of the standard library's traits, as a driver has it.
struct Nonblocking<S>(S);

/// What one read asks for. A buffer that is not yet filled cannot be given to the system without unsafe code, so bytes go
/// through one on the stack.
const CHUNK: usize = 8 << 10;
/// Reads of one call: a megabyte.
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
