//! The subscriptions of one machine (topics, lists or services), with their in-flight deliveries.

use alloc::vec::Vec;

use super::Contact;
use crate::config::{Endpoint, Limits};
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::id::{BrokerId, DeliveryId, Slab, SubId, Table};
use crate::op::RejectReason;

/// All subscriptions of type `S`, their unsettled deliveries of type `D`, and the brokers that they can use.
///
/// A subscription is *marked* when something has happened to it, so that a flush visits only those that may have commands to
/// send.
#[derive(Debug)]
pub(crate) struct Subscriptions<S, D> {
    all: Slab<SubId, Marked<S>>,
    marked: Vec<SubId>,
    deliveries: Slab<DeliveryId, D>,
    /// The ready brokers, for subscriptions that are created later. Each machine has its own table, because only topics
    /// write clock corrections back into it.
    contacts: Table<BrokerId, Contact>,
    closed: bool,
    /// Settlements that were unconfirmed when their subscription ended.
    unconfirmed: u64,
}

/// An unsettled delivery.
pub(crate) trait InFlight {
    /// The subscription that received the message.
    fn sub(&self) -> SubId;
}

#[derive(Debug)]
struct Marked<S> {
    sub: S,
    marked: bool,
}

impl<S, D> Subscriptions<S, D> {
    /// An empty set. Each machine has its own `part` of the id space, so an id also identifies the machine.
    pub(crate) fn part(part: u8) -> Self {
        Self {
            all: Slab::part(part),
            marked: Vec::new(),
            deliveries: Slab::part(part),
            contacts: Table::default(),
            closed: false,
            unconfirmed: 0,
        }
    }

    /// Why a new subscription with this `in_flight` limit is refused, if it is.
    pub(crate) fn refuse(&self, in_flight: u32, limits: &Limits) -> Option<RejectReason> {
        if self.closed {
            Some(RejectReason::Stopping)
        } else if in_flight == 0 {
            Some(RejectReason::NoCredit)
        } else if self.all.len() >= limits.subscriptions as usize {
            Some(RejectReason::TooManySubscriptions)
        } else {
            None
        }
    }

    /// Refuses new subscriptions from now on, and returns the existing ones.
    pub(crate) fn close(&mut self) -> Vec<SubId> {
        self.closed = true;
        self.ids()
    }

    pub(crate) fn insert_with(&mut self, sub: impl FnOnce(SubId) -> S) -> SubId {
        self.all.insert_with(|id| Marked { sub: sub(id), marked: false })
    }

    /// Counts and reports the settlements that a broker had not confirmed when the subscription to `source` ended.
    pub(crate) fn note_unconfirmed(&mut self, count: usize, source: &str, broker: &Endpoint, cx: &mut Cx<'_>) {
        if count > 0 {
            self.unconfirmed += count as u64;
            let message = alloc::format!("the subscription to {source:?} ended with {count} settlement(s) unconfirmed");
            let warning = Diagnostic::warning("settlements_unconfirmed", message).with_broker(broker.clone());
            cx.report(warning.with_remedy("check the broker, and expect these messages to be delivered again"));
        }
    }

    pub(crate) fn unconfirmed(&self) -> u64 {
        self.unconfirmed
    }

    pub(crate) fn get(&self, id: SubId) -> Option<&S> {
        self.all.get(id).map(|marked| &marked.sub)
    }

    pub(crate) fn get_mut(&mut self, id: SubId) -> Option<&mut S> {
        self.all.get_mut(id).map(|marked| &mut marked.sub)
    }

    pub(crate) fn contains(&self, id: SubId) -> bool {
        self.all.contains(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SubId, &S)> {
        self.all.iter().map(|(id, marked)| (id, &marked.sub))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (SubId, &mut S)> {
        self.all.iter_mut().map(|(id, marked)| (id, &mut marked.sub))
    }

    /// A copy of the ids, for callers that change the subscriptions while they iterate.
    pub(crate) fn ids(&self) -> Vec<SubId> {
        self.all.keys().collect()
    }

    /// A subscription together with the deliveries of all subscriptions.
    pub(crate) fn split_mut(&mut self, id: SubId) -> Option<(&mut S, &mut Slab<DeliveryId, D>)> {
        Some((&mut self.all.get_mut(id)?.sub, &mut self.deliveries))
    }

    /// All subscriptions together with their deliveries.
    pub(crate) fn split_all_mut(&mut self) -> (impl Iterator<Item = &mut S>, &mut Slab<DeliveryId, D>) {
        (self.all.iter_mut().map(|(_, marked)| &mut marked.sub), &mut self.deliveries)
    }

    // ---- deliveries ----

    pub(crate) fn deliveries(&self) -> &Slab<DeliveryId, D> {
        &self.deliveries
    }

    pub(crate) fn deliveries_mut(&mut self) -> &mut Slab<DeliveryId, D> {
        &mut self.deliveries
    }

    /// The subscription of an unsettled delivery.
    pub(crate) fn sub_of(&self, delivery: DeliveryId) -> Option<SubId>
    where
        D: InFlight,
    {
        self.deliveries.get(delivery).map(InFlight::sub)
    }

    /// Removes a subscription and forgets its unsettled deliveries.
    pub(crate) fn remove_with_deliveries(&mut self, id: SubId) -> Option<S>
    where
        D: InFlight,
    {
        for delivery in deliveries_of(&self.deliveries, id) {
            self.deliveries.remove(delivery);
        }
        self.all.remove(id).map(|marked| marked.sub)
    }

    // ---- ready brokers ----

    /// The ready brokers. The contacts are copies, so that the caller can change subscriptions while it iterates.
    pub(crate) fn contacts(&self) -> Vec<(BrokerId, Contact)> {
        self.contacts.iter().map(|(broker, contact)| (broker, contact.clone())).collect()
    }

    pub(crate) fn contact_mut(&mut self, broker: BrokerId) -> Option<&mut Contact> {
        self.contacts.get_mut(broker)
    }

    pub(crate) fn add_contact(&mut self, broker: BrokerId, contact: Contact) {
        self.contacts.insert(broker, contact);
    }

    pub(crate) fn remove_contact(&mut self, broker: BrokerId) {
        self.contacts.remove(broker);
    }

    // ---- subscriptions to flush ----

    /// Marks a subscription for the next flush.
    pub(crate) fn mark(&mut self, id: SubId) -> Option<&mut S> {
        let Marked { sub, marked } = self.all.get_mut(id)?;
        if !core::mem::replace(marked, true) {
            self.marked.push(id);
        }
        Some(sub)
    }

    pub(crate) fn mark_all(&mut self) {
        for (id, Marked { marked, .. }) in self.all.iter_mut() {
            if !core::mem::replace(marked, true) {
                self.marked.push(id);
            }
        }
    }

    pub(crate) fn has_marked(&self) -> bool {
        !self.marked.is_empty()
    }

    /// Unmarks and returns a marked subscription.
    pub(crate) fn next_marked(&mut self) -> Option<SubId> {
        while let Some(id) = self.marked.pop() {
            if let Some(sub) = self.all.get_mut(id) {
                sub.marked = false;
                return Some(id);
            }
        }
        None
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn audit(&self) -> Result<(), alloc::string::String> {
        crate::audit::same("credit", "subscriptions", self.all.len(), self.all.keys().count())?;
        let flagged = self.all.iter().filter(|(_, sub)| sub.marked).count();
        let listed = self.marked.iter().filter(|id| self.all.contains(**id)).count();
        crate::audit::same("credit", "subscriptions with something to send", listed, flagged)
    }
}

/// The unsettled deliveries of one subscription.
pub(crate) fn deliveries_of<D: InFlight>(deliveries: &Slab<DeliveryId, D>, sub: SubId) -> Vec<DeliveryId> {
    deliveries.iter().filter(|(_, delivery)| delivery.sub() == sub).map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl InFlight for SubId {
        fn sub(&self) -> SubId {
            *self
        }
    }

    #[test]
    fn a_marked_subscription_is_returned_once_unless_it_was_removed() {
        let mut subs = Subscriptions::<_, SubId>::part(1);
        let [one, two, three] = [1, 2, 3].map(|n| subs.insert_with(|_| n));
        assert_eq!(subs.next_marked(), None);
        subs.mark(one);
        subs.mark(two);
        assert_eq!(subs.mark(one).copied(), Some(1));
        assert_eq!(subs.audit(), Ok(()));
        subs.remove_with_deliveries(two);
        assert_eq!((subs.next_marked(), subs.next_marked()), (Some(one), None));
        subs.mark_all();
        assert_eq!((subs.next_marked(), subs.next_marked(), subs.next_marked()), (Some(three), Some(one), None));
        assert_eq!(subs.mark(two), None);
    }

    #[test]
    fn subscriptions_are_refused_over_the_limit_and_after_close() {
        let limits = Limits { subscriptions: 1, ..Limits::default() };
        let mut subs = Subscriptions::<_, SubId>::part(0);
        assert_eq!((subs.refuse(1, &limits), subs.refuse(0, &limits)), (None, Some(RejectReason::NoCredit)));
        let only = subs.insert_with(|_| ());
        assert_eq!(subs.refuse(1, &limits), Some(RejectReason::TooManySubscriptions));
        assert_eq!(subs.close(), [only]);
        subs.remove_with_deliveries(only);
        assert_eq!(subs.refuse(1, &limits), Some(RejectReason::Stopping));
    }
}
