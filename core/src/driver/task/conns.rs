//! All connections of a driver, and the lists of those that are ready to read or write.

use alloc::vec::Vec;
use core::mem;
use core::task::{Context, Poll, Waker};

use super::conn::{Conn, Dialled, Next};
use crate::command::Command;
use crate::driver::net::Net;
use crate::driver::ready::ReadySet;
use crate::engine::{DialStage, Engine};
use crate::id::{ConnId, Id};
use crate::mutant::Mutant;
use crate::time::Now;

/// The announcement socket's index in the ready set. Connections use the following indices.
const ANNOUNCE_SOCKET: u32 = 0;

pub(super) struct Conns<N: Net> {
    /// Indexed by connection id.
    slots: Vec<Slot<N>>,
    ready: ReadySet,
    flagged: Vec<u32>,
    to_write: Vec<u32>,
    to_read: Vec<u32>,
    /// The second buffer for `to_read`: one is iterated while the other is filled.
    reading: Vec<u32>,
    /// The read buffer that all connections share.
    spare: Vec<u8>,
}

struct Slot<N: Net> {
    connection: Option<Conn<N>>,
    /// Created once per slot, so that `Waker::will_wake` lets streams skip cloning it.
    waker: Waker,
}

impl<N: Net> Conns<N> {
    pub(crate) fn new() -> Self {
        Self {
            slots: Vec::new(),
            ready: ReadySet::new(),
            flagged: Vec::new(),
            to_write: Vec::new(),
            to_read: Vec::new(),
            reading: Vec::new(),
            spare: Vec::new(),
        }
    }

    /// The waker for the announcement socket.
    pub(super) fn announce_waker(&self) -> Waker {
        self.ready.waker(ANNOUNCE_SOCKET)
    }

    /// Collects the connections that were woken, and registers `waker` for the next wake-up. Returns whether the
    /// announcement socket was woken.
    pub(crate) fn collect_ready(&mut self, waker: &Waker) -> bool {
        let mut flagged = mem::take(&mut self.flagged);
        self.ready.take(&mut flagged, waker);
        let mut udp_ready = false;
        for link in flagged.drain(..) {
            match link.checked_sub(ANNOUNCE_SOCKET + 1) {
                None => udp_ready = true,
                Some(index) => self.woken(index),
            }
        }
        self.flagged = flagged;
        udp_ready
    }

    pub(crate) fn insert(&mut self, connection: Conn<N>) {
        let index = connection.conn.index();
        while self.slots.len() <= index as usize {
            let link = u32::try_from(self.slots.len()).unwrap_or(u32::MAX - 1) + ANNOUNCE_SOCKET + 1;
            self.slots.push(Slot { connection: None, waker: self.ready.waker(link) });
        }
        if let Some(slot) = self.slots.get_mut(index as usize) {
            slot.connection = Some(connection);
            self.woken(index);
        }
    }

    /// Queues a command. A command for a closed connection is dropped, because the engine is notified of the close.
    pub(crate) fn send(&mut self, conn: ConnId, command: Command) {
        if let Some(connection) = find(&mut self.slots, conn) {
            connection.send(command);
            mark_for_write(&mut self.to_write, connection, conn.index());
        }
    }

    pub(super) fn hang_up(&mut self, conn: ConnId, has_stopped: bool) {
        if find(&mut self.slots, conn).is_some()
            && let Some(slot) = self.slots.get_mut(conn.index() as usize)
            && let Some(connection) = slot.connection.take()
        {
            connection.close(has_stopped);
        }
    }

    /// Writes queued commands. Returns whether any bytes were written.
    pub(crate) fn write(&mut self, engine: &mut Engine, now: Now) -> bool {
        let mut wrote = false;
        let many = engine.has_many_brokers();
        let mut listed = mem::take(&mut self.to_write);
        for index in listed.drain(..) {
            let Some(slot) = self.slots.get_mut(index as usize) else { continue };
            let Some(connection) = &mut slot.connection else { continue };
            connection.to_write = false;
            connection.set_batching(many);
            let conn = connection.conn;
            let mut cx = Context::from_waker(&slot.waker);
            let has_written = connection.write(&mut cx, |commands| {
                if !engine.is_mutant(Mutant::DriverSentUnreported) {
                    engine.handle_sent(now, conn, commands);
                }
            });
            if has_written {
                connection.on_written(now.mono);
                wrote = true;
            }
            if connection.is_broken() {
                mark_for_read(&mut self.to_read, connection, index);
            }
        }
        self.to_write = listed;
        wrote
    }

    /// Reads replies and advances dials. Returns whether anything progressed.
    pub(crate) fn read(&mut self, engine: &mut Engine, now: Now) -> bool {
        let mut moved = false;
        let mut listed = mem::replace(&mut self.to_read, mem::take(&mut self.reading));
        for index in listed.drain(..) {
            moved |= self.read_one(engine, now, index);
        }
        self.reading = listed;
        moved
    }

    fn read_one(&mut self, engine: &mut Engine, now: Now, index: u32) -> bool {
        let Some(slot) = self.slots.get_mut(index as usize) else { return false };
        let Some(connection) = &mut slot.connection else { return false };
        connection.to_read = false;
        let conn = connection.conn;
        let mut cx = Context::from_waker(&slot.waker);
        if connection.is_dialling() {
            match connection.poll_dial(&mut cx) {
                Poll::Pending => return false,
                Poll::Ready(Ok(Dialled::Socket)) => {
                    mark_for_read(&mut self.to_read, connection, index);
                    engine.handle_dial_stage(now, conn, DialStage::Tls);
                }
                Poll::Ready(Ok(Dialled::Open)) => {
                    mark_for_read(&mut self.to_read, connection, index);
                    engine.handle_connected(now, conn);
                }
                Poll::Ready(Err(why)) => {
                    slot.connection = None;
                    engine.handle_closed(now, conn, why);
                }
            }
            return true;
        }
        let mut got_reply = false;
        let next = connection.read(&mut cx, &mut self.spare, |reply| {
            got_reply = true;
            engine.handle_reply(now, conn, reply);
        });
        connection.on_read(now.mono);
        if connection.has_progressed() {
            engine.handle_partial(now, conn);
        }
        // Replies may have freed room in the window.
        mark_for_write(&mut self.to_write, connection, index);
        match next {
            Next::Wait => got_reply,
            Next::Again => {
                mark_for_read(&mut self.to_read, connection, index);
                true
            }
            Next::Closed(why) => {
                slot.connection = None;
                engine.handle_closed(now, conn, why);
                true
            }
        }
    }

    /// Marks every connection for reading in the next round, even if it was not woken.
    pub(super) fn read_all(&mut self) {
        for (slot, index) in self.slots.iter_mut().zip(0u32..) {
            if let Some(connection) = &mut slot.connection {
                mark_for_read(&mut self.to_read, connection, index);
            }
        }
    }

    /// Whether any connection is marked for reading or writing.
    pub(super) fn has_work(&self) -> bool {
        !self.to_write.is_empty() || !self.to_read.is_empty()
    }

    fn woken(&mut self, index: u32) {
        if let Some(Slot { connection: Some(connection), .. }) = self.slots.get_mut(index as usize) {
            mark_for_write(&mut self.to_write, connection, index);
            mark_for_read(&mut self.to_read, connection, index);
        }
    }
}

fn find<N: Net>(slots: &mut [Slot<N>], conn: ConnId) -> Option<&mut Conn<N>> {
    slots.get_mut(conn.index() as usize)?.connection.as_mut().filter(|connection| connection.conn == conn)
}

fn mark_for_write<N: Net>(list: &mut Vec<u32>, connection: &mut Conn<N>, index: u32) {
    if connection.has_output() && !mem::replace(&mut connection.to_write, true) {
        list.push(index);
    }
}

fn mark_for_read<N: Net>(list: &mut Vec<u32>, connection: &mut Conn<N>, index: u32) {
    if !mem::replace(&mut connection.to_read, true) {
        list.push(index);
    }
}
