//! Checks the list consumer's counters against its state.

use alloc::string::String;

use super::consumer::Lists;
use crate::audit::{same, within};
use crate::id::{BrokerId, SubId};
use crate::timers::TimerSlot;

impl Lists {
    /// Compares the credit counters with the in-flight messages and outstanding reads.
    pub(crate) fn audit(&self) -> Result<(), String> {
        let (subs, deliveries) = (&self.subs, self.subs.deliveries());
        subs.audit()?;
        for (id, consumer) in subs.iter() {
            let mut all = 0;
            for (reader, at) in consumer.readers.iter().zip(0u32..) {
                let here = deliveries.iter().filter(|(_, held)| held.sub == id && held.reader == at).count();
                same("credit", format_args!("{id:?} in flight from reader {at}"), reader.held as usize, here)?;
                all += here;
            }
            same("credit", format_args!("{id:?} in flight"), consumer.credit.held() as usize, all)?;
            let reserved = consumer.readers.iter().filter_map(|reader| reader.read.as_ref()).map(|read| read.reserved);
            let reserved: u32 = reserved.sum();
            same("credit", format_args!("{id:?} reserved"), consumer.credit.reserved() as usize, reserved as usize)?;
            let most = consumer.spec.in_flight as usize;
            within("credit", format_args!("{id:?} in flight and reserved"), all + reserved as usize, most)?;
        }
        let orphans = deliveries.iter().filter(|(_, held)| !subs.contains(held.sub)).count();
        same("credit", format_args!("messages in flight of ended subscriptions"), 0, orphans)
    }

    /// Every broker that this machine refers to.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let read =
            self.subs.iter().flat_map(|(_, consumer)| consumer.readers.iter().filter_map(|reader| reader.broker));
        self.subs.contacts().into_iter().map(|(broker, _)| broker).chain(read)
    }

    pub(crate) fn owns_timer(&self, sub: SubId, slot: TimerSlot) -> bool {
        self.subs.get(sub).is_some_and(|consumer| consumer.agenda.timer() == slot)
    }

    pub(crate) fn delivery_count(&self) -> usize {
        self.subs.deliveries().len()
    }
}
