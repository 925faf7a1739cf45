//! One TCP connection to a broker: its dial or stream, its buffers, and its flow-control window.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::io;

use crate::command::Command;
use crate::driver::net::{Net, READ, Stream};
use crate::driver::resp::{Limits, Scan, Writer};
use crate::driver::tls::{Session, TlsStream};
use crate::id::ConnId;
use crate::output::{Closed, ClosedReason};
use crate::reply::Reply;
use crate::time::Mono;
pub(crate) use window::WINDOW;
use window::Window;

#[cfg(all(test, not(loom)))]
mod tests;
mod window;

/// In a large fleet, new commands are held for batching while this many await replies.
const BUSY: usize = 16;
/// A partly written command of at least this size shows that the connection is alive. The socket buffer takes smaller
/// commands even if the server is frozen, so their short writes must not postpone the response timeout.
const LARGE: usize = 4 * 1024;
/// The most reads from one connection per round, for fairness to the others.
const READS: usize = 16;
/// An empty buffer with a larger capacity is freed.
const MAX_IDLE_BUFFER: usize = 1024 * 1024;

/// One connection, from the dial to the close.
pub(super) struct Conn<N: Net> {
    pub(crate) conn: ConnId,
    phase: Phase<N>,
    traffic: Traffic,
    /// Whether the connection is in the driver's write list and read list.
    pub(super) to_write: bool,
    pub(super) to_read: bool,
}

enum Phase<N: Net> {
    /// With the TLS session to start once the socket is connected.
    Dialling(N::Dial, Option<Session>),
    Plain(N::Stream),
    Tls {
        stream: Box<TlsStream<N::Stream>>,
        is_handshaking: bool,
    },
}

/// A completed step of a dial.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Dialled {
    /// The socket is connected and the TLS handshake is next.
    Socket,
    /// The connection is ready for commands.
    Open,
}

/// The outcome of a read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// No progress is possible for now. The waker is registered, or a write must happen first.
    Wait,
    /// More data may be available. Read again in the next round.
    Again,
    /// The connection has closed.
    Closed(Closed),
}

impl<N: Net> Conn<N> {
    pub(crate) fn new(conn: ConnId, dial: N::Dial, tls: Option<Session>) -> Self {
        Self { conn, phase: Phase::Dialling(dial, tls), traffic: Traffic::new(), to_write: false, to_read: false }
    }

    pub(super) fn is_dialling(&self) -> bool {
        matches!(self.phase, Phase::Dialling(..) | Phase::Tls { is_handshaking: true, .. })
    }

    /// Drives the dial to the end of its next step.
    pub(super) fn poll_dial(&mut self, cx: &mut Context<'_>) -> Poll<Result<Dialled, Closed>> {
        let closed = |error| Closed::from(&error);
        match &mut self.phase {
            Phase::Dialling(dial, tls) => {
                let socket = ready!(Pin::new(dial).poll(cx)).map_err(closed)?;
                let Some(session) = tls.take() else {
                    self.phase = Phase::Plain(socket);
                    return Poll::Ready(Ok(Dialled::Open));
                };
                self.phase = Phase::Tls { stream: Box::new(TlsStream::new(socket, session)), is_handshaking: true };
                Poll::Ready(Ok(Dialled::Socket))
            }
            Phase::Tls { stream, is_handshaking: is_handshaking @ true } => {
                ready!(stream.poll_handshake(cx)).map_err(closed)?;
                *is_handshaking = false;
                Poll::Ready(Ok(Dialled::Open))
            }
            Phase::Plain(_) | Phase::Tls { .. } => Poll::Pending,
        }
    }

    /// Queues a command.
    pub(crate) fn send(&mut self, command: Command) {
        self.traffic.send(command);
    }

    /// Whether there is anything to write or flush.
    pub(crate) fn has_output(&self) -> bool {
        self.traffic.has_output()
    }

    /// Turns write batching on or off. It is on for fleets of eight or more brokers.
    ///
    /// With batching, a connection with [`BUSY`] unanswered commands holds new ones until replies arrive, and then
    /// writes them together. The server executes them sequentially either way, and a write costs both sides more than a
    /// message does. With few brokers, batching would only make client and server wait for each other.
    pub(super) fn set_batching(&mut self, many: bool) {
        self.traffic.output.batches = many;
    }

    /// Whether a write has failed. The connection must still be read to its end.
    pub(super) fn is_broken(&self) -> bool {
        self.traffic.broken.is_some()
    }

    /// See [`Traffic::write`]. Does nothing until the connection is open.
    pub(crate) fn write(&mut self, cx: &mut Context<'_>, sent: impl FnMut(u64)) -> bool {
        match &mut self.phase {
            Phase::Plain(stream) => self.traffic.write(stream, cx, sent),
            Phase::Tls { stream, is_handshaking: false } => self.traffic.write(&mut **stream, cx, sent),
            Phase::Dialling(..) | Phase::Tls { .. } => false,
        }
    }

    /// Closes the connection: cleanly if no command is abandoned, and with a reset otherwise. A blocked read is the
    /// normal state of a listener or caller, so it does not count once the engine has stopped.
    pub(super) fn close(mut self, has_stopped: bool) {
        let output = &self.traffic.output;
        if output.sizes.len() > usize::from(has_stopped && output.ends_with_blocking) {
            return;
        }
        match &mut self.phase {
            Phase::Plain(stream) => stream.prepare_clean_close(),
            Phase::Tls { stream, .. } => stream.prepare_clean_close(),
            Phase::Dialling(..) => {}
        }
    }

    /// Call after a [`write`](Self::write) that has written bytes, so that the window can follow the round trip.
    pub(super) fn on_written(&mut self, now: Mono) {
        let output = &mut self.traffic.output;
        output.window.on_written(output.unanswered, now);
    }

    /// Call after each [`read`](Self::read).
    pub(super) fn on_read(&mut self, now: Mono) {
        self.traffic.output.window.on_read(now);
    }

    /// See [`Traffic::has_progressed`].
    pub(crate) fn has_progressed(&mut self) -> bool {
        self.traffic.has_progressed()
    }

    /// See [`Traffic::read`]. Does nothing until the connection is open.
    pub(crate) fn read(&mut self, cx: &mut Context<'_>, spare: &mut Vec<u8>, on_reply: impl FnMut(Reply)) -> Next {
        match &mut self.phase {
            Phase::Plain(stream) => self.traffic.read(stream, cx, spare, on_reply),
            Phase::Tls { stream, is_handshaking: false } => self.traffic.read(&mut **stream, cx, spare, on_reply),
            Phase::Dialling(..) | Phase::Tls { .. } => Next::Wait,
        }
    }
}

/// The codec state of an open stream: encodes commands and parses replies.
pub(crate) struct Traffic {
    output: Output,
    input: Vec<u8>,
    scan: Scan,
    /// Whether bytes have arrived since the last call of `has_progressed`.
    fresh: bool,
    /// The write error, if any. It is reported after the remaining input, which may contain the server's explanation.
    broken: Option<Closed>,
}

impl Traffic {
    pub(crate) fn new() -> Self {
        let scan = Scan::new(Limits::default());
        Self { output: Output::default(), input: Vec::new(), scan, fresh: false, broken: None }
    }

    pub(crate) fn send(&mut self, command: Command) {
        self.output.waiting.push_back(command);
    }

    pub(crate) fn has_output(&self) -> bool {
        self.broken.is_none() && self.output.has_work()
    }

    /// Whether bytes have arrived since the last call and the last reply is still incomplete.
    pub(crate) fn has_progressed(&mut self) -> bool {
        mem::take(&mut self.fresh) && !self.input.is_empty()
    }

    /// Writes as much as the window allows, and returns whether any bytes were written. `sent` receives the number of
    /// commands that each write completes, or zero for progress within a large command.
    pub(crate) fn write(&mut self, to: &mut impl Stream, cx: &mut Context<'_>, mut sent: impl FnMut(u64)) -> bool {
        if self.broken.is_some() {
            return false;
        }
        let mut taken = false;
        let result = self.output.write(to, cx, |commands| {
            taken = true;
            if let Some(commands) = commands {
                sent(commands);
            }
        });
        if let Err(error) = result {
            self.broken = Some(Closed::from(&error));
        }
        taken
    }

    /// Reads until a short read, and passes each complete reply to the callback. Connections share the `spare` buffer;
    /// only one with an incomplete reply keeps it.
    pub(crate) fn read(
        &mut self,
        from: &mut impl Stream,
        cx: &mut Context<'_>,
        spare: &mut Vec<u8>,
        mut on_reply: impl FnMut(Reply),
    ) -> Next {
        if self.input.capacity() == 0 {
            self.input = mem::take(spare);
        }
        let mut next = Next::Again;
        for _ in 0..READS {
            self.input.reserve(READ);
            let room = self.input.capacity() - self.input.len();
            let read = match from.poll_read(cx, &mut self.input) {
                Poll::Pending => {
                    next = Next::Wait;
                    break;
                }
                Poll::Ready(Ok(0)) => {
                    next = Next::Closed(ended(&self.input));
                    break;
                }
                Poll::Ready(Ok(read)) => read,
                Poll::Ready(Err(error)) => {
                    next = Next::Closed(Closed::from(&error));
                    break;
                }
            };
            self.fresh = true;
            if let Err(why) = parse_replies(&mut self.scan, &mut self.input, &mut self.output, &mut on_reply) {
                next = Next::Closed(Closed { reason: ClosedReason::Protocol, detail: why });
                break;
            }
            // A short read has emptied the socket. The next round polls it again, which registers the waker.
            if read < room {
                break;
            }
        }
        if self.input.is_empty() {
            let used = mem::take(&mut self.input);
            if used.capacity() <= MAX_IDLE_BUFFER {
                *spare = used;
            }
        }
        match (&self.broken, next) {
            (Some(broken), Next::Wait) => Next::Closed(broken.clone()),
            (_, next) => next,
        }
    }
}

/// Parses and removes every complete reply in `input`.
fn parse_replies(
    scan: &mut Scan,
    input: &mut Vec<u8>,
    output: &mut Output,
    on_reply: &mut impl FnMut(Reply),
) -> Result<(), String> {
    let mut at = 0;
    let result = loop {
        match scan.poll(input.get(at..).unwrap_or_default()) {
            Ok(Some((reply, taken))) => {
                at += taken;
                // An unsolicited error is allowed, because that is how a server refuses a connection.
                if !reply.is_push() && !output.answered() && !matches!(reply, Reply::Error(_)) {
                    break Err("the server sent a reply that matches no command".into());
                }
                on_reply(reply);
            }
            Ok(None) => break Ok(()),
            Err(error) => break Err(error.to_string()),
        }
    };
    input.drain(..at);
    result
}

fn ended(rest: &[u8]) -> Closed {
    let detail = if rest.is_empty() {
        "the server closed the connection"
    } else {
        "the server closed the connection in the middle of a reply"
    };
    Closed { reason: ClosedReason::Eof, detail: detail.into() }
}

/// Outgoing commands, tracked from queueing until their reply.
///
/// Commands stay unencoded until the window has room for them. Bytes encoded earlier would have left the CPU caches by
/// the time they are written, and would double the memory used.
#[derive(Default)]
struct Output {
    waiting: VecDeque<Command>,
    bytes: Vec<u8>,
    /// The length of the written prefix of `bytes`.
    at: usize,
    /// Sizes of the commands that are encoded and unanswered, oldest first, and their sum.
    sizes: VecDeque<usize>,
    unanswered: usize,
    /// How many of those commands are fully written, and how many bytes of the next one.
    written: usize,
    partly: usize,
    /// No further command is written while this many bytes of commands await replies. Filling the server's TCP receive
    /// window would slow both sides. The limit also bounds the commands whose outcome is unknown when a connection fails.
    window: Window,
    /// The window filled up, and less than a quarter of it is free.
    full: bool,
    /// Whether commands are held for batching while the server is busy.
    batches: bool,
    /// Bytes were written since the last complete flush.
    unflushed: bool,
    /// The last encoded command blocks.
    ends_with_blocking: bool,
}

impl Output {
    fn has_work(&self) -> bool {
        self.at < self.bytes.len() || self.unflushed || !(self.is_closed() || self.waiting.is_empty())
    }

    /// Whether new commands must wait.
    fn is_closed(&self) -> bool {
        self.full || (self.batches && self.sizes.len() >= BUSY)
    }

    /// Calls `taken` after each write, with the result of [`accepted`](Self::accepted).
    fn write(
        &mut self,
        stream: &mut impl Stream,
        cx: &mut Context<'_>,
        mut taken: impl FnMut(Option<u64>),
    ) -> io::Result<()> {
        self.encode();
        while self.at < self.bytes.len() {
            let from = self.bytes.get(self.at..).unwrap_or_default();
            match stream.poll_write(cx, from) {
                Poll::Pending => break,
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                // Clamp rather than assert: the stream is third-party code.
                Poll::Ready(Ok(n)) => taken(self.accepted(n.min(from.len()))),
                Poll::Ready(Err(error)) => return Err(error),
            }
        }
        if self.unflushed
            && let Poll::Ready(flushed) = stream.poll_flush(cx)
        {
            flushed?;
            self.unflushed = false;
        }
        Ok(())
    }

    /// Encodes queued commands until the window is full. The last may exceed the window, or a large command could never
    /// be sent. A held batch is encoded together, even if it has more than [`BUSY`] commands.
    fn encode(&mut self) {
        if self.is_closed() {
            return;
        }
        while !self.full
            && let Some(command) = self.waiting.pop_front()
        {
            let before = self.bytes.len();
            let mut writer = Writer::new(&mut self.bytes);
            command.args(&mut writer);
            writer.finish();
            let size = self.bytes.len() - before;
            self.sizes.push_back(size);
            self.ends_with_blocking = command.block_ms().is_some();
            self.unanswered += size;
            self.full = self.unanswered >= self.window.size();
        }
    }

    /// Records that `bytes` bytes were written. Returns how many commands that completes: zero for a part of a
    /// [`LARGE`] command, and `None` for a part of a small one.
    fn accepted(&mut self, bytes: usize) -> Option<u64> {
        self.at += bytes;
        self.partly += bytes;
        self.unflushed = true;
        let before = self.written;
        while let Some(size) = self.sizes.get(self.written)
            && self.partly >= *size
        {
            self.partly -= size;
            self.written += 1;
        }
        self.forget_written();
        let completed = (self.written - before) as u64;
        (completed > 0 || self.sizes.get(self.written).is_some_and(|size| *size >= LARGE)).then_some(completed)
    }

    fn forget_written(&mut self) {
        if self.at == self.bytes.len() {
            self.bytes.clear();
            self.at = 0;
            if self.bytes.capacity() > MAX_IDLE_BUFFER {
                self.bytes = Vec::new();
            }
        } else if self.at >= WINDOW && self.at * 2 >= self.bytes.len() {
            // Amortized: this moves no more bytes than were written since the last compaction.
            self.bytes.drain(..self.at);
            self.at = 0;
        }
    }

    /// Records a reply to the oldest written command. Returns `false` if there is no such command.
    fn answered(&mut self) -> bool {
        if self.written > 0
            && let Some(size) = self.sizes.pop_front()
        {
            self.written -= 1;
            self.unanswered -= size;
            self.window.on_answered(size);
            self.full &= self.unanswered + self.window.size() / 4 > self.window.size();
            return true;
        }
        false
    }
}
