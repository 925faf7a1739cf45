//! The announcement socket: passes received datagrams to the engine, and queues outgoing ones.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::driver::net::Socket;
use crate::driver::sockets::Gauge;
use crate::engine::Engine;
use crate::time::Now;

/// The most datagrams received per call.
const BUDGET: usize = 512;
/// The maximum size of a UDP datagram.
const MAX_DATAGRAM: usize = 65_535;
/// The most queued outgoing datagrams. Older ones are dropped, because the next announcement supersedes them.
const MAX_QUEUED: usize = 64;

pub(super) struct AnnounceSocket<S> {
    socket: S,
    gauge: Option<Gauge>,
    waker: Waker,
    buffer: Vec<u8>,
    outbox: VecDeque<(SocketAddr, Bytes)>,
    /// Whether a datagram may be ready to receive.
    flagged: bool,
}

impl<S: Socket> AnnounceSocket<S> {
    /// `waker` is the socket's own waker. The driver calls [`flag`](Self::flag) when it is woken.
    pub(crate) fn new(socket: S, gauge: Option<Gauge>, waker: Waker) -> Self {
        Self { socket, gauge, waker, buffer: alloc::vec![0; MAX_DATAGRAM], outbox: VecDeque::new(), flagged: true }
    }

    pub(crate) fn gauge(&self) -> Option<&Gauge> {
        self.gauge.as_ref()
    }

    /// Records that the socket was woken.
    pub(crate) fn flag(&mut self) {
        self.flagged = true;
    }

    /// Whether a datagram may be ready to receive.
    pub(super) fn is_flagged(&self) -> bool {
        self.flagged
    }

    /// Receives datagrams until the socket is empty or [`BUDGET`] is reached. Returns whether there were any.
    pub(crate) fn receive(&mut self, engine: &mut Engine, now: Now) -> bool {
        let mut cx = Context::from_waker(&self.waker);
        let mut received = false;
        for _ in 0..BUDGET {
            match self.socket.poll_recv(&mut cx, &mut self.buffer) {
                Poll::Pending => {
                    self.flagged = false;
                    return received;
                }
                Poll::Ready(Ok((length, from))) => {
                    engine.handle_datagram(now, from, self.buffer.get(..length).unwrap_or_default());
                }
                // An ICMP error for an earlier send, such as "port unreachable". It needs no action.
                Poll::Ready(Err(_)) => {}
            }
            received = true;
        }
        // The budget ran out, so read again, even if this call was not caused by a wake-up.
        self.flagged = true;
        received
    }

    /// Like [`receive`](Self::receive), but only if the socket was woken since it was last empty.
    pub(super) fn receive_if_flagged(&mut self, engine: &mut Engine, now: Now) -> bool {
        self.flagged && self.receive(engine, now)
    }

    /// Queues a datagram, and drops the oldest one if the queue is full.
    pub(crate) fn send(&mut self, to: SocketAddr, payload: Bytes) {
        if self.outbox.len() >= MAX_QUEUED {
            self.outbox.pop_front();
        }
        self.outbox.push_back((to, payload));
    }

    /// Sends queued datagrams and gives the engine the results. Returns whether the engine must be drained again.
    pub(crate) fn flush(&mut self, engine: &mut Engine, now: Now) -> bool {
        let mut cx = Context::from_waker(&self.waker);
        let queued = self.outbox.len();
        while let Some((to, payload)) = self.outbox.front() {
            match self.socket.poll_send(&mut cx, payload, *to) {
                Poll::Pending => break,
                Poll::Ready(Ok(_)) => engine.handle_datagram_sent(now, *to, Ok(())),
                Poll::Ready(Err(error)) => engine.handle_datagram_sent(now, *to, Err(&error.to_string())),
            }
            self.outbox.pop_front();
        }
        self.outbox.len() < queued
    }
}
