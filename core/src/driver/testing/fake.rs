//! A scripted in-memory network for tests, with control over write sizes, replies and time.

#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::future::{Ready, ready};
use core::net::SocketAddr;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::sync::{Mutex, MutexGuard};

use bytes::BufMut;

use crate::config::Endpoint;
use crate::driver::net;
use crate::time::{Mono, Now, Wall};

/// The driver's environment: clock, network, announcement socket and alarm. Clones share the state.
#[derive(Clone)]
pub(crate) struct FakeNet(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    now: Now,
    /// Every connection so far, oldest first.
    pub(crate) wires: Vec<FakeStream>,
    /// If set, dials fail with this error.
    pub(crate) refuse: Option<io::ErrorKind>,
    arrived: VecDeque<(Vec<u8>, SocketAddr)>,
    pub(crate) sent: Vec<(SocketAddr, Vec<u8>)>,
    /// If set, the announcement socket accepts no datagram.
    pub(crate) is_send_blocked: bool,
    port: Option<Waker>,
    alarm: Option<(Mono, Waker)>,
}

impl FakeNet {
    pub(crate) fn new() -> Self {
        let state = State { now: Now { mono: Mono(1_000_000), wall: Wall(1_700_000_000_000) }, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(crate) fn wires(&self) -> Vec<FakeStream> {
        self.state().wires.clone()
    }

    pub(crate) fn announce(&self, datagram: &[u8], from: SocketAddr) {
        let mut state = self.state();
        state.arrived.push_back((datagram.to_vec(), from));
        let waker = state.port.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Queues a datagram without waking the driver, as if the runtime had not yet polled the socket.
    pub(crate) fn announce_unseen(&self, datagram: &[u8], from: SocketAddr) {
        self.state().arrived.push_back((datagram.to_vec(), from));
    }

    /// Advances the clock, and fires the alarm if it is due.
    pub(crate) fn advance(&self, by: Duration) {
        let mut state = self.state();
        state.now.mono = state.now.mono + by;
        let mono = state.now.mono;
        let due = state.alarm.take_if(|(at, _)| *at <= mono);
        drop(state);
        due.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// Advances the clock to the alarm's deadline.
    pub(crate) fn advance_to_alarm(&self) {
        let wait = {
            let state = self.state();
            let (at, _) = state.alarm.as_ref().expect("an alarm is set");
            at.since(state.now.mono)
        };
        self.advance(wait);
    }
}

impl net::Net for FakeNet {
    type Stream = FakeStream;
    type Dial = Ready<io::Result<FakeStream>>;
    type Socket = Self;
    type Alarm = Self;

    fn now(&self) -> Now {
        self.state().now
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        let mut state = self.state();
        if let Some(kind) = state.refuse {
            return ready(Err(kind.into()));
        }
        let wire = FakeStream::new(to);
        state.wires.push(wire.clone());
        ready(Ok(wire))
    }
}

impl net::Socket for FakeNet {
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut state = self.state();
        match state.arrived.pop_front() {
            Some((datagram, from)) => {
                into[..datagram.len()].copy_from_slice(&datagram);
                Poll::Ready(Ok((datagram.len(), from)))
            }
            None => {
                state.port = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn poll_send(&mut self, _: &mut Context<'_>, payload: &[u8], to: SocketAddr) -> Poll<io::Result<usize>> {
        if self.state().is_send_blocked {
            return Poll::Pending;
        }
        self.state().sent.push((to, payload.to_vec()));
        Poll::Ready(Ok(payload.len()))
    }
}

impl net::Alarm for FakeNet {
    fn poll_at(&mut self, cx: &mut Context<'_>, at: Mono, _: Mono) -> Poll<()> {
        let mut state = self.state();
        if at <= state.now.mono {
            return Poll::Ready(());
        }
        state.alarm = Some((at, cx.waker().clone()));
        Poll::Pending
    }
}

/// Both ends of one connection. Clones share the state.
#[derive(Clone)]
pub(crate) struct FakeStream(Arc<Mutex<StreamState>>);

#[derive(Default)]
pub(crate) struct StreamState {
    /// The address that was dialled.
    pub(crate) to: String,
    /// Incoming data, one chunk per read.
    inbound: VecDeque<Vec<u8>>,
    ended: bool,
    /// Outgoing data, one item per write.
    pub(crate) written: Vec<Vec<u8>>,
    /// The byte limits of the next writes. Later writes are unlimited.
    pub(crate) write_limits: VecDeque<usize>,
    /// Whether writes block once those limits are used up.
    pub(crate) blocked: bool,
    pub(crate) write_error: Option<io::ErrorKind>,
    /// Whether flushes block.
    pub(crate) flush_blocked: bool,
    /// The number of `poll_read` calls.
    pub(crate) reads: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Written and not yet seen by [`FakeStream::commands`].
    unseen: Vec<u8>,
}

impl FakeStream {
    fn new(to: &Endpoint) -> Self {
        Self(Arc::new(Mutex::new(StreamState { to: to.to_string(), ..StreamState::default() })))
    }

    pub(crate) fn ends(&self) -> MutexGuard<'_, StreamState> {
        self.0.lock().unwrap()
    }

    /// Delivers bytes from the server as one chunk.
    pub(crate) fn reply(&self, bytes: impl AsRef<[u8]>) {
        let mut ends = self.ends();
        ends.inbound.push_back(bytes.as_ref().to_vec());
        let waker = ends.reader.take();
        drop(ends);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Closes the server's side. Data delivered earlier can still be read.
    pub(crate) fn end(&self) {
        let mut ends = self.ends();
        ends.ended = true;
        let waker = ends.reader.take();
        drop(ends);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Unblocks writes.
    pub(crate) fn unblock(&self) {
        let mut ends = self.ends();
        ends.blocked = false;
        let waker = ends.writer.take();
        drop(ends);
        waker.into_iter().for_each(Waker::wake);
    }

    /// The complete commands written since the last call.
    pub(crate) fn commands(&self) -> Vec<Vec<String>> {
        let mut ends = self.ends();
        let mut commands = Vec::new();
        while let Some((command, taken)) = parse(&ends.unseen) {
            ends.unseen.drain(..taken);
            commands.push(command);
        }
        commands
    }
}

fn parse(bytes: &[u8]) -> Option<(Vec<String>, usize)> {
    let line = |at: usize| {
        let length = bytes.get(at..)?.windows(2).position(|w| w == b"\r\n")?;
        let number = core::str::from_utf8(&bytes[at + 1..at + length]).unwrap().parse::<usize>().unwrap();
        Some((number, at + length + 2))
    };
    let (count, mut at) = line(0)?;
    let mut words = Vec::new();
    for _ in 0..count {
        let (length, start) = line(at)?;
        words.push(String::from_utf8_lossy(bytes.get(start..start + length)?).into_owned());
        at = start + length + 2;
    }
    (at <= bytes.len()).then_some((words, at))
}

impl net::Stream for FakeStream {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let mut ends = self.ends();
        ends.reads += 1;
        let Some(mut piece) = ends.inbound.pop_front() else {
            if ends.ended {
                return Poll::Ready(Ok(0));
            }
            ends.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let room = into.chunk_mut().len().min(piece.len());
        into.put_slice(&piece[..room]);
        if room < piece.len() {
            ends.inbound.push_front(piece.split_off(room));
        }
        Poll::Ready(Ok(room))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let mut ends = self.ends();
        if let Some(kind) = ends.write_error {
            return Poll::Ready(Err(kind.into()));
        }
        let takes = match ends.write_limits.pop_front() {
            Some(takes) => takes.min(from.len()),
            None if ends.blocked => 0,
            None => from.len(),
        };
        if takes == 0 {
            ends.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        ends.written.push(from[..takes].to_vec());
        ends.unseen.extend_from_slice(&from[..takes]);
        Poll::Ready(Ok(takes))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut ends = self.ends();
        if ends.flush_blocked {
            ends.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

/// A canned server reply to a non-blocking command.
pub(crate) fn answer(server: &str, command: &[String]) -> String {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    match command[0].as_str() {
        "HELLO" => "%1\r\n+server\r\n+redis\r\n".into(),
        "CLIENT" if command[1] == "ID" => ":7\r\n".into(),
        "INFO" => bulk(&format!("redis_version:7.2.0\r\nrun_id:{server}\r\nrole:master\r\nloading:0\r\n")),
        "GET" => bulk(server),
        "TIME" => "*2\r\n+1\r\n+0\r\n".into(),
        "PING" => "+PONG\r\n".into(),
        "XADD" => bulk("1-1"),
        "EVALSHA" => "-NOSCRIPT no\r\n".into(),
        "EVAL" if command[1].contains("HGETALL") => "*4\r\n:1\r\n:1\r\n*0\r\n:1\r\n".into(),
        "EVAL" if command[1].contains("local out, there") => {
            "*3\r\n*2\r\n:-1\r\n*0\r\n*2\r\n:-1\r\n*0\r\n*0\r\n".into()
        }
        "EVAL" | "XACK" => ":1\r\n".into(),
        "XINFO" => "*0\r\n".into(),
        _ => "+OK\r\n".into(),
    }
}

/// A waker that counts its wake-ups.
#[derive(Default)]
pub(crate) struct Wakes(AtomicUsize);

impl Wakes {
    pub(crate) fn new() -> (Arc<Self>, Waker) {
        let wakes = Arc::new(Self::default());
        (Arc::clone(&wakes), Waker::from(wakes))
    }

    /// The number of wake-ups since the last call.
    pub(crate) fn take(&self) -> usize {
        self.0.swap(0, Ordering::SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}
