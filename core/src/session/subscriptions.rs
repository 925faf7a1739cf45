//! What subscriptions to topics, lists and services have in common: which there are, which of them may have something to
//! send, and what each does at times of its own.

use alloc::vec::Vec;

use crate::config::{Endpoint, Limits};
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::id::{Slab, SubId};
use crate::op::Reject;

/// All subscriptions of one kind.
#[derive(Debug)]
pub(crate) struct Subs<S> {
    all: Slab<SubId, Marked<S>>,
    marked: Vec<SubId>,
    closed: bool,
    /// Settlements that were unconfirmed when their subscription ended.
    unconfirmed: u64,
}

#[derive(Debug)]
struct Marked<S> {
    sub: S,
    marked: bool,
}

impl<S> Subs<S> {
    /// None yet, with a part of the ids.
    pub(crate) fn part(part: u8) -> Self {
        Self { all: Slab::part(part), marked: Vec::new(), closed: false, unconfirmed: 0 }
    }

    /// Why there is no room for another one that may have so many messages in hand, if there is none.
    pub(crate) fn refuse(&self, in_flight: u32, limits: &Limits) -> Option<Reject> {
        if self.closed {
            Some(Reject::Stopping)
        } else if in_flight == 0 {
            Some(Reject::NoCredit)
        } else if self.all.len() >= limits.subscriptions as usize {
            Some(Reject::TooManySubscriptions)
        } else {
            None
        }
    }

    /// No new ones from now on. Returns those that are there.
    pub(crate) fn close(&mut self) -> Vec<SubId> {
        self.closed = true;
        self.ids()
    }

    pub(crate) fn insert_with(&mut self, sub: impl FnOnce(SubId) -> S) -> SubId {
        self.all.insert_with(|id| Marked { sub: sub(id), marked: false })
    }

    pub(crate) fn remove(&mut self, id: SubId) -> Option<S> {
        self.all.remove(id).map(|marked| marked.sub)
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

    /// A list of its own, for who changes them on the way.
    pub(crate) fn ids(&self) -> Vec<SubId> {
        self.all.keys().collect()
    }

    // ---- who may have something to send ----

    /// Something has happened to it.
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

    /// One to which something has happened since it was last named here.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_marked_is_named_once_unless_it_has_gone() {
        let mut subs = Subs::part(1);
        let [one, two, three] = [1, 2, 3].map(|n| subs.insert_with(|_| n));
        assert_eq!(subs.next_marked(), None);
        subs.mark(one);
        subs.mark(two);
        assert_eq!(subs.mark(one).copied(), Some(1));
        assert_eq!(subs.audit(), Ok(()));
        subs.remove(two);
        assert_eq!((subs.next_marked(), subs.next_marked()), (Some(one), None));
        subs.mark_all();
        assert_eq!((subs.next_marked(), subs.next_marked(), subs.next_marked()), (Some(three), Some(one), None));
        assert_eq!(subs.mark(two), None);
    }

    #[test]
    fn none_is_taken_beyond_the_limit_or_after_the_end() {
        let limits = Limits { subscriptions: 1, ..Limits::default() };
        let mut subs = Subs::part(0);
        assert_eq!((subs.refuse(1, &limits), subs.refuse(0, &limits)), (None, Some(Reject::NoCredit)));
        let only = subs.insert_with(|_| ());
        assert_eq!(subs.refuse(1, &limits), Some(Reject::TooManySubscriptions));
        assert_eq!(subs.close(), [only]);
        subs.remove(only);
        assert_eq!(subs.refuse(1, &limits), Some(Reject::Stopping));
    }
}
