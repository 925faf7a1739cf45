//! All connections of a driver, and the lists of those that are ready to read or write.

use alloc::vec::Vec;
use core::mem;
use core::task::{Context, Poll, Waker};

use super::lane::{Dialled, Lane, Next};
use crate::command::Command;
use crate::driver::net::Net;
use crate::driver::ready::ReadySet;
use crate::engine::{DialStage, Engine};
use crate::id::{ConnId, Id};
use crate::mutant::Mutant;
use crate::time::Now;

/// The announcement socket's index in the ready set. Connections use the following indices.
const PORT: u32 = 0;

pub(super) struct Lanes<N: Net> {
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
    lane: Option<Lane<N>>,
    /// Created once per slot, so that `Waker::will_wake` lets streams skip cloning it.
    waker: Waker,
}

impl<N: Net> Lanes<N> {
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
    pub(super) fn port_waker(&self) -> Waker {
        self.ready.waker(PORT)
    }

    /// Collects the connections that were woken, and registers `waker` for the next wake-up. Returns whether the
    /// announcement socket was woken.
    pub(crate) fn look(&mut self, waker: &Waker) -> bool {
        let mut flagged = mem::take(&mut self.flagged);
        self.ready.take(&mut flagged, waker);
        let mut port = false;
        for link in flagged.drain(..) {
            match link.checked_sub(PORT + 1) {
                None => port = true,
                Some(index) => self.woken(index),
            }
        }
        self.flagged = flagged;
        port
    }

    pub(crate) fn insert(&mut self, lane: Lane<N>) {
        let index = lane.conn.index();
        while self.slots.len() <= index as usize {
            let link = u32::try_from(self.slots.len()).unwrap_or(u32::MAX - 1) + PORT + 1;
            self.slots.push(Slot { lane: None, waker: self.ready.waker(link) });
        }
        if let Some(slot) = self.slots.get_mut(index as usize) {
            slot.lane = Some(lane);
            self.woken(index);
        }
    }

    /// Queues a command. A command for a closed connection is dropped, because the engine is notified of the close.
    pub(crate) fn send(&mut self, conn: ConnId, command: Command) {
        if let Some(lane) = lane_of(&mut self.slots, conn) {
            lane.send(command);
            list_to_write(&mut self.to_write, lane, conn.index());
        }
    }

    pub(super) fn hang_up(&mut self, conn: ConnId) {
        if lane_of(&mut self.slots, conn).is_some()
            && let Some(slot) = self.slots.get_mut(conn.index() as usize)
        {
            slot.lane = None;
        }
    }

    /// Writes queued commands. Returns whether any bytes were written.
    pub(crate) fn write(&mut self, engine: &mut Engine, now: Now) -> bool {
        let mut wrote = false;
        let many = engine.has_many_brokers();
        let mut listed = mem::take(&mut self.to_write);
        for index in listed.drain(..) {
            let Some(slot) = self.slots.get_mut(index as usize) else { continue };
            let Some(lane) = &mut slot.lane else { continue };
            lane.to_write = false;
            lane.set_gathering(many);
            let conn = lane.conn;
            let mut cx = Context::from_waker(&slot.waker);
            wrote |= lane.write(&mut cx, |commands| {
                if !engine.is_mutant(Mutant::DriverSentUnreported) {
                    engine.handle_sent(now, conn, commands);
                }
            });
            if lane.is_broken() {
                list_to_read(&mut self.to_read, lane, index);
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
        let Some(lane) = &mut slot.lane else { return false };
        lane.to_read = false;
        let conn = lane.conn;
        let mut cx = Context::from_waker(&slot.waker);
        if lane.is_dialling() {
            match lane.poll_dial(&mut cx) {
                Poll::Pending => return false,
                Poll::Ready(Ok(Dialled::Socket)) => {
                    list_to_read(&mut self.to_read, lane, index);
                    engine.handle_dial_stage(now, conn, DialStage::Tls);
                }
                Poll::Ready(Ok(Dialled::Open)) => {
                    list_to_read(&mut self.to_read, lane, index);
                    engine.handle_connected(now, conn);
                }
                Poll::Ready(Err(why)) => {
                    slot.lane = None;
                    engine.handle_closed(now, conn, why);
                }
            }
            return true;
        }
        let mut heard = false;
        let next = lane.read(&mut cx, &mut self.spare, |reply| {
            heard = true;
            engine.handle_reply(now, conn, reply);
        });
        if lane.has_progressed() {
            engine.handle_partial(now, conn);
        }
        // Replies may have freed room in the window.
        list_to_write(&mut self.to_write, lane, index);
        match next {
            Next::Wait => heard,
            Next::Again => {
                list_to_read(&mut self.to_read, lane, index);
                true
            }
            Next::Closed(why) => {
                slot.lane = None;
                engine.handle_closed(now, conn, why);
                true
            }
        }
    }

    /// Marks every connection for reading in the next round, even if it was not woken.
    pub(super) fn read_all(&mut self) {
        for (slot, index) in self.slots.iter_mut().zip(0u32..) {
            if let Some(lane) = &mut slot.lane {
                list_to_read(&mut self.to_read, lane, index);
            }
        }
    }

    /// Whether any connection is marked for reading or writing.
    pub(super) fn have_work(&self) -> bool {
        !self.to_write.is_empty() || !self.to_read.is_empty()
    }

    fn woken(&mut self, index: u32) {
        if let Some(Slot { lane: Some(lane), .. }) = self.slots.get_mut(index as usize) {
            list_to_write(&mut self.to_write, lane, index);
            list_to_read(&mut self.to_read, lane, index);
        }
    }
}

fn lane_of<N: Net>(slots: &mut [Slot<N>], conn: ConnId) -> Option<&mut Lane<N>> {
    slots.get_mut(conn.index() as usize)?.lane.as_mut().filter(|lane| lane.conn == conn)
}

fn list_to_write<N: Net>(list: &mut Vec<u32>, lane: &mut Lane<N>, index: u32) {
    if lane.has_output() && !mem::replace(&mut lane.to_write, true) {
        list.push(index);
    }
}

fn list_to_read<N: Net>(list: &mut Vec<u32>, lane: &mut Lane<N>, index: u32) {
    if !mem::replace(&mut lane.to_read, true) {
        list.push(index);
    }
}
