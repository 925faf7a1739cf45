//! The network: partitions, and connections as two ordered byte streams that can be split or merged anywhere.
//!
//! The transport ignores the content: a stream is a count of bytes written and of bytes arrived. The content is stored
//! beside it, as values (fast fidelity) or as bytes (full fidelity).
//!
//! Not modelled: congestion control, retransmission of single segments, path MTU, name resolution, TLS records.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use bytes::Bytes;
use flota_core::command::Command;
use flota_core::config::Endpoint;
use flota_core::id::ConnId;
use flota_core::reply::Reply;

use super::kernel::{Event, Kernel};
use crate::fleeting::Fleeting;
use crate::plan::Way;
use crate::seen::Line;

/// All connections of a run, and the current network partitions.
#[derive(Default)]
pub(crate) struct Net {
    conns: Vec<Option<Conn>>,
    cuts: Vec<Cut>,
    /// Added to the plan's datagram loss while a fault lasts, in parts per million.
    pub(crate) extra_loss: u32,
}

/// One connection, from the dial until both ends are closed.
pub(crate) struct Conn {
    pub(crate) service: u32,
    /// *Fast only.* The engine's id for the connection, while the engine uses it.
    pub(crate) client: Option<ConnId>,
    /// The broker at the dialled address, or `None` if the address belongs to no broker.
    pub(crate) broker: Option<u32>,
    pub(crate) broker_life: u32,
    pub(crate) client_open: bool,
    pub(crate) server_open: bool,
    pub(crate) up: Pipe,
    pub(crate) down: Pipe,
    pub(crate) cargo: Cargo,
    /// Commands that have arrived completely and wait to be executed.
    pub(crate) inbox: Fleeting<Vec<Bytes>>,
}

/// One direction of a connection.
#[derive(Default)]
pub(crate) struct Pipe {
    /// Bytes that the sender's socket has accepted.
    pub(crate) written: u64,
    /// Bytes the receiver may read.
    pub(crate) arrived: u64,
    /// The arrival time of the last byte written. Later bytes cannot arrive before it.
    last_at: u64,
}

/// The content of a connection.
pub(crate) enum Cargo {
    /// Commands and replies as values, each with its end offset in the stream.
    Values { commands: Fleeting<(u64, Command)>, replies: Fleeting<(u64, Reply)> },
    /// Encoded bytes that the receiver has not read yet.
    Bytes(Box<Stream>),
}

/// Bytes in both directions.
#[derive(Default)]
pub(crate) struct Stream {
    pub(crate) up: VecDeque<u8>,
    pub(crate) down: VecDeque<u8>,
    /// The end offset of each reply.
    pub(crate) ends: VecDeque<u64>,
    pub(crate) requests: crate::wire::Requests,
}

impl Cargo {
    pub(crate) fn bytes() -> Self {
        Self::Bytes(Box::default())
    }
}

struct Cut {
    fault: u32,
    until: u64,
    services: Vec<u32>,
    brokers: Vec<u32>,
    way: Way,
}

/// The direction in which bytes travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Toward {
    Broker,
    Service,
}

impl Net {
    pub(crate) fn open(&mut self, conn: Conn) -> Line {
        let line = Line(u32::try_from(self.conns.len()).unwrap_or(u32::MAX));
        self.conns.push(Some(conn));
        line
    }

    pub(crate) fn get(&self, line: Line) -> Option<&Conn> {
        self.conns.get(line.0 as usize)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, line: Line) -> Option<&mut Conn> {
        self.conns.get_mut(line.0 as usize)?.as_mut()
    }

    /// Removes a connection if both its ends are closed.
    pub(crate) fn sweep(&mut self, line: Line) {
        if let Some(slot) = self.conns.get_mut(line.0 as usize)
            && slot.as_ref().is_some_and(|conn| !conn.client_open && !conn.server_open)
        {
            *slot = None;
        }
    }

    /// Every connection that still exists, oldest first.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (Line, &Conn)> {
        self.conns.iter().zip(0u32..).filter_map(|(conn, line)| conn.as_ref().map(|conn| (Line(line), conn)))
    }

    pub(crate) fn cut(&mut self, fault: u32, until: u64, services: &[u32], brokers: &[u32], way: Way) {
        self.cuts.push(Cut { fault, until, services: services.to_vec(), brokers: brokers.to_vec(), way });
    }

    pub(crate) fn mend(&mut self, fault: u32) {
        self.cuts.retain(|cut| cut.fault != fault);
    }

    /// The true time until which a partition blocks this direction, or `None` if it is open.
    pub(crate) fn cut_until(&self, service: u32, broker: u32, toward: Toward) -> Option<u64> {
        let bars = |way: Way| match way {
            Way::Both => true,
            Way::ToBrokers => toward == Toward::Broker,
            Way::ToServices => toward == Toward::Service,
        };
        self.cuts
            .iter()
            .filter(|cut| bars(cut.way) && cut.services.contains(&service) && cut.brokers.contains(&broker))
            .map(|cut| cut.until)
            .max()
    }
}

impl Kernel {
    /// Draws a one-way latency, in microseconds.
    pub(crate) fn latency(&mut self) -> u64 {
        let net = &self.plan.network;
        let (base, jitter, spike, spike_us) = (net.latency_us, net.jitter_us, net.spike, net.spike_us);
        let mut us = base + self.network.exponential(jitter);
        if self.network.chance(spike) {
            us += self.network.exponential(spike_us);
        }
        us
    }

    /// Transmits `bytes` bytes, in one or two segments. Their content must already be in the connection's [`Cargo`].
    pub(crate) fn ship(&mut self, line: Line, toward: Toward, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let (first, second) = (self.latency(), self.network.exponential(self.plan.network.jitter_us));
        let cut = self.plan.network.cut;
        let piece = if bytes > 1 && self.network.chance(cut) { 1 + self.network.below(bytes - 1) } else { bytes };
        let (now, latency) = (self.at, self.plan.network.latency_us);
        let Some(conn) = self.net.get(line) else { return };
        let barred = conn.broker.and_then(|broker| self.net.cut_until(conn.service, broker, toward));
        let late = conn.broker.filter(|_| toward == Toward::Service).map_or(0, |broker| self.lateness_us(broker));
        let Some(conn) = self.net.get_mut(line) else { return };
        let pipe = conn.pipe(toward);
        let begin = pipe.written;
        pipe.written += bytes;
        let at = (now + first + late).max(pipe.last_at).max(barred.map_or(0, |until| until + latency));
        let end = if piece < bytes { at + second } else { at };
        pipe.last_at = end;
        let arrive = |upto| match toward {
            Toward::Broker => Event::ToBroker { line, upto },
            Toward::Service => Event::ToService { line, upto },
        };
        self.at(at, arrive(begin + piece));
        if piece < bytes {
            self.at(end, arrive(begin + bytes));
        }
    }

    /// Sends a close to the peer. An orderly close arrives after all bytes written before it; a reset does not wait.
    pub(crate) fn part(&mut self, line: Line, toward: Toward, reset: bool) {
        let latency = self.latency();
        let now = self.at;
        let Some(conn) = self.net.get(line) else { return };
        let barred = conn.broker.and_then(|broker| self.net.cut_until(conn.service, broker, toward));
        let Some(conn) = self.net.get_mut(line) else { return };
        let mut at = (now + latency).max(barred.map_or(0, |until| until + latency));
        if !reset {
            at = at.max(conn.pipe(toward).last_at);
        }
        self.at(
            at,
            match toward {
                Toward::Broker => Event::BrokerLearns(line),
                Toward::Service => Event::ServiceLearns { line, reset },
            },
        );
    }
}

impl Conn {
    pub(crate) fn pipe(&mut self, toward: Toward) -> &mut Pipe {
        match toward {
            Toward::Broker => &mut self.up,
            Toward::Service => &mut self.down,
        }
    }

    /// The free space in the service's send buffer, in bytes.
    pub(crate) fn room(&self, send_buffer: u64) -> u64 {
        send_buffer.saturating_sub(self.up.written - self.up.arrived)
    }
}

/// The simulated address of the broker with this index. With `moved`, returns the second address that it has during
/// [`Trouble::Readdressed`](crate::plan::Trouble::Readdressed).
#[must_use]
pub fn broker_address(broker: u32, moved: bool) -> SocketAddr {
    let [_, _, high, low] = broker.to_be_bytes();
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(10, if moved { 2 } else { 1 }, high, low), 6379))
}

/// The simulated address of the service with this index, which is the source address of its datagrams.
#[must_use]
pub fn service_address(service: u32) -> SocketAddr {
    let [_, _, high, low] = service.to_be_bytes();
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(10, 0, high, low), 40_000))
}

/// The index of the broker at `address`, if the address belongs to one of the plan's `brokers` brokers.
#[must_use]
pub fn broker_at(address: &Endpoint, brokers: usize) -> Option<u32> {
    let Endpoint::Ip(SocketAddr::V4(v4)) = address else { return None };
    let [ten, net, high, low] = v4.ip().octets();
    let broker = u32::from_be_bytes([0, 0, high, low]);
    (ten == 10 && (net == 1 || net == 2) && v4.port() == 6379 && (broker as usize) < brokers).then_some(broker)
}
