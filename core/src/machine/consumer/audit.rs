//! Consistency checks for tests and the simulator: compares the consumer's counters with a recount.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::order::Location;
use super::{Consumer, Consumers};
use crate::audit::{holds, same, within};
use crate::effect::Timer;
use crate::id::{BrokerId, SubId};
use crate::timers::TimerSlot;

/// Messages in flight, counted for one reader or for all.
#[derive(Clone, Copy, Default)]
struct Counts {
    held: usize,
    suspects: usize,
    /// Messages that wait in an ordering queue.
    waiting: usize,
}

impl Consumers {
    /// Compares the credit counters with the messages in flight and the outstanding reads and claims.
    pub(crate) fn audit(&self) -> Result<(), String> {
        self.subs.audit()?;
        same("credit", "deliveries in flight", self.subs.deliveries().len(), self.subs.deliveries().keys().count())?;
        let mut in_flight: BTreeMap<(SubId, u32), Counts> = BTreeMap::new();
        for (delivery, held) in self.subs.deliveries().iter() {
            let readers = self.subs.get(held.sub).map_or(0, |consumer| consumer.readers.len());
            let is_known = (held.reader as usize) < readers;
            holds("credit", is_known, || {
                format!("{delivery:?} is in flight for {:?}, which has no such reader", held.sub)
            })?;
            let counts = in_flight.entry((held.sub, held.reader)).or_default();
            counts.held += 1;
            counts.suspects += usize::from(held.suspect);
            counts.waiting += usize::from(held.location == Location::Waiting);
        }
        for (_, consumer) in self.subs.iter() {
            consumer.audit(&in_flight)?;
        }
        Ok(())
    }

    /// Every broker that the consumers refer to.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let read = self.subs.iter().flat_map(|(_, consumer)| consumer.readers.attached().map(|(broker, _)| broker));
        self.subs.contacts().into_iter().map(|(broker, _)| broker).chain(read)
    }

    pub(crate) fn owns_timer(&self, timer: Timer, slot: TimerSlot) -> bool {
        let is_its = |sub: SubId, of: fn(&super::Timers) -> TimerSlot| {
            self.subs.get(sub).is_some_and(|consumer| of(&consumer.timers) == slot)
        };
        match timer {
            Timer::Renew(sub) => is_its(sub, |timers| timers.renew),
            Timer::Claim(sub) => is_its(sub, |timers| timers.claim),
            Timer::Handler(sub) => is_its(sub, |timers| timers.handler),
            Timer::Agenda(sub) => is_its(sub, |timers| timers.agenda),
            Timer::Stop(sub) => is_its(sub, |timers| timers.stop),
            _ => false,
        }
    }

    pub(crate) fn delivery_count(&self) -> usize {
        self.subs.deliveries().len()
    }
}

impl Consumer {
    fn audit(&self, in_flight: &BTreeMap<(SubId, u32), Counts>) -> Result<(), String> {
        let id = self.id;
        let (mut all, mut reserved) = (Counts::default(), 0);
        for (reader, at) in self.readers.indexed() {
            let here = in_flight.get(&(id, at)).copied().unwrap_or_default();
            same("credit", format_args!("{id:?} in flight from reader {at}"), reader.held as usize, here.held)?;
            all.held += here.held;
            all.suspects += here.suspects;
            all.waiting += here.waiting;
            let asked = reader.fetch.reserved() + reader.takes.reserved();
            reserved += asked as usize + reader.claims.reserved() as usize;
            reader.outbox.audit(id)?;
            if let Some(broker) = reader.broker {
                let known = self.readers.index_of(broker);
                holds("credit", known == Some(at), || {
                    format!("{id:?} reader {at} is on {broker:?}, which maps to {known:?}")
                })?;
            }
        }
        for (broker, at) in self.readers.attached() {
            let reads = self.readers.get(at).and_then(|reader| reader.broker);
            holds("credit", reads == Some(broker), || {
                format!("{id:?} maps {broker:?} to reader {at}, which is on {reads:?}")
            })?;
        }
        self.audit_dirty()?;
        same("credit", format_args!("{id:?} in flight"), self.credit.held() as usize, all.held)?;
        same("credit", format_args!("{id:?} in ordering queues"), self.queues.waiting(), all.waiting)?;
        same("credit", format_args!("{id:?} suspects in flight"), self.suspects as usize, all.suspects)?;
        same("credit", format_args!("{id:?} reserved"), self.credit.reserved() as usize, reserved)?;
        let most = self.spec.in_flight as usize;
        within("credit", format_args!("{id:?} in flight and reserved"), all.held + reserved, most)?;
        within("credit", format_args!("{id:?} handlers listed"), self.running.len(), 2 * most + 65)
    }

    /// Checks that the next flush visits every reader that could read.
    fn audit_dirty(&self) -> Result<(), String> {
        let (id, dirty) = (self.id, &self.dirty);
        if dirty.all || self.stop.is_some() {
            return Ok(());
        }
        for (reader, at) in self.readers.indexed().filter(|(reader, _)| reader.could_read()) {
            let known = dirty.idle.contains(&at) || dirty.readers.contains(&at);
            holds("credit", known, || format!("{id:?} reader {at} could read, but no flush will visit it"))?;
            holds("credit", reader.dirty == dirty.readers.contains(&at), || {
                format!("{id:?} reader {at}: its dirty flag and the dirty list disagree")
            })?;
        }
        let reading = self.readers.iter().filter(|reader| reader.is_active());
        same("credit", format_args!("{id:?} active readers"), dirty.active as usize, reading.count())
    }
}

#[cfg(test)]
impl Consumers {
    pub(crate) fn reader_count(&self) -> usize {
        self.subs.iter().map(|(_, consumer)| consumer.readers.len()).sum()
    }
}
