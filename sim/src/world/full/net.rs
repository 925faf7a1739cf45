//! The driver's simulated network: dials, streams with partial reads and writes, one UDP socket and one alarm.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{BufMut, Bytes};
use flota_core::config::Endpoint;
use flota_core::driver::net;
use flota_core::id::{ConnId, Id};
use flota_core::output::{Closed, ClosedReason};
use flota_core::time::{Mono, Now};

use super::super::broker::classify;
use super::super::fast::close_client_end;
use super::super::kernel::{Event, Letter};
use super::super::net::{Cargo, Conn, Pipe, Stream, Toward, broker_at, service_address};
use super::outside::{Outside, State};
use crate::fleeting::Fleeting;
use crate::seen::{Line, What};
use crate::wire::Requests;

/// The process's end of a connection.
#[derive(Default)]
pub(super) struct End {
    pub(super) dial: Dialling,
    /// How the peer closed the connection, once the close has reached this end.
    pub(super) ended: Option<Ending>,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// Bytes the driver has read.
    read: u64,
    /// The close was reported to the driver.
    told: bool,
    /// Parses the written bytes, to detect complete commands.
    requests: Requests,
    /// Bytes written since the last complete command.
    partly: u64,
}

/// The state of a connection attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Dialling {
    #[default]
    UnderWay,
    Connected,
    Refused,
}

/// How a peer closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// An orderly close, after all the bytes that the peer sent.
    Eof,
    /// An immediate reset. Unread bytes are lost.
    Reset,
}

impl End {
    pub(super) fn wakers(&mut self) -> [Option<Waker>; 2] {
        [self.reader.take(), self.writer.take()]
    }
}

/// The simulator's implementation of [`net::Net`].
pub(super) struct SimNet(pub(super) Outside);

impl net::Net for SimNet {
    type Stream = SimStream;
    type Dial = SimDial;
    type Socket = SimSocket;
    type Alarm = SimAlarm;

    fn now(&self) -> Now {
        // The driver reads the clock once per round. Record the last round's events before this round's inputs.
        self.0.tell_fleet();
        let state = self.0.state();
        state.clock.now(state.k.at)
    }

    fn has_threads(&self) -> bool {
        false
    }

    fn dial(&mut self, to: &Endpoint) -> SimDial {
        // Record the events that the engine emitted before this dial first.
        self.0.tell_fleet();
        let mut guard = self.0.state();
        let state = &mut *guard;
        let line = state.k.net.open(Conn {
            service: state.index,
            client: None,
            broker: broker_at(to, state.k.plan.brokers.len()),
            broker_life: 0,
            client_open: true,
            server_open: false,
            up: Pipe::default(),
            down: Pipe::default(),
            cargo: Cargo::bytes(),
            inbox: Fleeting::default(),
        });
        state.ends.insert(line, End::default());
        // The driver does not expose its `ConnId`, so derive one from the line.
        state.see(What::Dialled { conn: ConnId::from_parts(line.0, 0), line, to: to.clone() });
        let us = state.k.latency() + state.k.latency();
        state.k.after(us, Event::Dial { line, tries: 0 });
        drop(guard);
        SimDial { outside: self.0.clone(), line: Some(line) }
    }
}

/// A connection attempt.
pub(super) struct SimDial {
    outside: Outside,
    /// `None` once the connection is established.
    line: Option<Line>,
}

impl Future for SimDial {
    type Output = io::Result<SimStream>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(line) = self.line else { return Poll::Ready(Err(io::ErrorKind::NotConnected.into())) };
        let mut guard = self.outside.state();
        let state = &mut *guard;
        let dial = state.ends.get(&line).map_or(Dialling::Refused, |end| end.dial);
        if dial == Dialling::UnderWay {
            if let Some(end) = state.ends.get_mut(&line) {
                end.reader = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        if state.hesitates() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if dial == Dialling::Connected {
            state.see(What::Connected(line));
            drop(guard);
            self.line = None;
            return Poll::Ready(Ok(SimStream { outside: self.outside.clone(), line }));
        }
        state.tell_closed(line, ClosedReason::Refused, "connection refused");
        drop(guard);
        Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()))
    }
}

impl Drop for SimDial {
    fn drop(&mut self) {
        if let Some(line) = self.line {
            self.outside.let_go(line);
        }
    }
}

/// An established connection.
pub(super) struct SimStream {
    outside: Outside,
    line: Line,
}

impl net::Stream for SimStream {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let mut guard = self.outside.state();
        let state = &mut *guard;
        let Some(end) = state.ends.get(&self.line) else { return Poll::Ready(Ok(0)) };
        let (ended, read) = (end.ended, end.read);
        if ended == Some(Ending::Reset) {
            state.tell_closed(self.line, ClosedReason::Io, "connection reset by peer");
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let arrived = state.k.net.get(self.line).map_or(0, |conn| conn.down.arrived);
        let room = into.chunk_mut().len();
        let most = usize::try_from(arrived.saturating_sub(read)).unwrap_or(usize::MAX).min(room);
        if most == 0 {
            if ended == Some(Ending::Eof) {
                state.tell_closed(self.line, ClosedReason::Eof, "the peer closed the connection");
                return Poll::Ready(Ok(0));
            }
            if let Some(end) = state.ends.get_mut(&self.line) {
                end.reader = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        if state.hesitates() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let taken = state.some_of(most);
        let read = state.take(self.line, taken, into);
        Poll::Ready(Ok(read))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let mut guard = self.outside.state();
        let state = &mut *guard;
        let ended = state.ends.get(&self.line).map(|end| end.ended);
        if ended.is_none_or(|ended| ended == Some(Ending::Reset)) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let buffer = state.k.plan.network.send_buffer;
        let room = state.k.net.get(self.line).map_or(0, |conn| conn.room(buffer));
        let most = usize::try_from(room).unwrap_or(usize::MAX).min(from.len());
        if most == 0 {
            if let Some(end) = state.ends.get_mut(&self.line) {
                end.writer = Some(cx.waker().clone());
            }
            state.see(What::Stuck(self.line));
            return Poll::Pending;
        }
        if state.hesitates() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let taken = state.some_of(most);
        state.give(self.line, from.get(..taken).unwrap_or_default());
        Poll::Ready(Ok(taken))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.outside.let_go(self.line);
    }
}

impl State {
    /// Copies up to `count` received bytes to the driver's buffer, and returns how many.
    fn take(&mut self, line: Line, count: usize, into: &mut impl BufMut) -> usize {
        let mut replies = 0;
        let mut bytes: Vec<u8> = Vec::new();
        let Some(end) = self.ends.get_mut(&line) else { return 0 };
        if let Some(Conn { cargo: Cargo::Bytes(stream), .. }) = self.k.net.get_mut(line) {
            let Stream { down, ends, .. } = &mut **stream;
            bytes.extend(down.drain(..count.min(down.len())));
            end.read += bytes.len() as u64;
            while ends.front().is_some_and(|at| *at <= end.read) {
                ends.pop_front();
                replies += 1;
            }
        }
        into.put_slice(&bytes);
        (0..replies).for_each(|_| self.see(What::Replied(line)));
        bytes.len()
    }

    /// Sends the driver's bytes to the broker, and records the commands that they complete.
    fn give(&mut self, line: Line, bytes: &[u8]) {
        let Some(end) = self.ends.get_mut(&line) else { return };
        self.k.written.iter_mut().for_each(|hash| hash.bytes(bytes));
        end.requests.feed(bytes);
        end.partly += bytes.len() as u64;
        let mut commands = Vec::new();
        while let Ok(Some(words)) = end.requests.next() {
            // The rest of this write counts towards this command's size. The oracles need no exact sizes.
            commands.push((classify(&words), std::mem::take(&mut end.partly)));
        }
        if let Some(Conn { cargo: Cargo::Bytes(stream), .. }) = self.k.net.get_mut(line) {
            stream.up.extend(bytes);
        }
        for (command, bytes) in commands {
            self.see(What::Wrote { line, command, bytes });
            self.see(What::Sent(line, 1));
        }
        self.k.ship(line, Toward::Broker, bytes.len() as u64);
    }

    /// Records, once, that the driver has seen a connection close or a dial fail.
    fn tell_closed(&mut self, line: Line, reason: ClosedReason, detail: &str) {
        let Some(end) = self.ends.get_mut(&line) else { return };
        if !std::mem::replace(&mut end.told, true) {
            self.see(What::Closed { line, why: Closed { reason, detail: detail.to_string() } });
        }
    }
}

impl Outside {
    /// Closes a connection that the driver has dropped.
    fn let_go(&self, line: Line) {
        if self.state().dead {
            return;
        }
        self.tell_fleet();
        let mut guard = self.state();
        let state = &mut *guard;
        let Some(end) = state.ends.remove(&line) else { return };
        if !end.told {
            state.see(What::HungUp(line));
        }
        close_client_end(&mut state.k, line, false);
    }
}

/// The UDP socket for announcements.
pub(super) struct SimSocket(pub(super) Outside);

impl net::Socket for SimSocket {
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut guard = self.0.state();
        let state = &mut *guard;
        let Some((from, datagram)) = state.datagrams.pop_front() else {
            state.port = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let length = datagram.len().min(into.len());
        if let (Some(into), Some(datagram)) = (into.get_mut(..length), datagram.get(..length)) {
            into.copy_from_slice(datagram);
        }
        state.see(What::Heard { from, datagram });
        Poll::Ready(Ok((length, from)))
    }

    /// Broadcasts the datagram to every service, regardless of its destination.
    fn poll_send(&mut self, _: &mut Context<'_>, payload: &[u8], _: SocketAddr) -> Poll<io::Result<usize>> {
        let mut state = self.0.state();
        let letter = Letter { from: service_address(state.index), payload: Bytes::copy_from_slice(payload) };
        state.k.after(0, Event::Broadcast { letter: Rc::new(letter), broker: None });
        Poll::Ready(Ok(payload.len()))
    }
}

/// The driver's timer, which follows its host's clock.
pub(super) struct SimAlarm(pub(super) Outside);

impl net::Alarm for SimAlarm {
    fn poll_at(&mut self, cx: &mut Context<'_>, at: Mono, _: Mono) -> Poll<()> {
        let mut guard = self.0.state();
        let state = &mut *guard;
        let when = state.clock.when(at);
        if when <= state.k.at {
            state.time_passed = true;
            return Poll::Ready(());
        }
        state.alarm = Some(cx.waker().clone());
        if state.alarm_at != Some(when) {
            state.alarm_at = Some(when);
            let (service, life) = (state.index, state.life);
            state.k.at(when, Event::Wake { service, life, at: when });
        }
        Poll::Pending
    }
}
