//! Lets one subscription at a time have a [suspect](super::claim::SUSPECT_FROM), because a crash ends them all.
//!
//! A subscription is the *holder* while a suspect is in flight there, or may arrive with a claim. The others skip their
//! suspects meanwhile, which stay available to other processes.

use core::mem;

use super::Consumers;
use crate::effect::Cx;
use crate::id::SubId;
use crate::mutant::Mutant;

/// The holder, as one subscription sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Holder {
    #[default]
    Vacant,
    /// This subscription has just asked for a suspect or received one, and the others do not know yet.
    Becoming,
    This,
    Other,
}

impl Holder {
    pub(super) fn take(&mut self) {
        if *self == Self::Vacant {
            *self = Self::Becoming;
        }
    }

    pub(super) fn is_this(self) -> bool {
        matches!(self, Self::Becoming | Self::This)
    }
}

impl Consumers {
    /// The holder, as a new subscription sees it.
    pub(super) fn holder_for_new(&self) -> Holder {
        if self.subs.iter().any(|(_, consumer)| consumer.holder.is_this()) { Holder::Other } else { Holder::Vacant }
    }

    /// Tells the other subscriptions if `sub` has become the holder or has ceased to be, before any of them acts.
    #[cold]
    pub(super) fn update_holder(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        if consumer.suspects == 0 && !consumer.readers.iter().any(|of| of.claims.may_bring_suspect(cx.now.mono)) {
            consumer.holder = Holder::Vacant;
            self.free_holder(cx);
        } else if mem::replace(&mut consumer.holder, Holder::This) == Holder::Becoming
            && !cx.mutant(Mutant::SuspectsOverlap)
        {
            self.subs.iter_mut().filter(|(id, _)| *id != sub).for_each(|(_, other)| other.holder = Holder::Other);
        }
    }

    /// Lets the subscriptions that have waited for the holder claim their suspects.
    pub(super) fn free_holder(&mut self, cx: &mut Cx<'_>) {
        for sub in self.subs.ids() {
            let Some(other) = self.subs.get_mut(sub).filter(|other| other.holder == Holder::Other) else { continue };
            other.holder = Holder::Vacant;
            if other.readers.iter().any(|reader| reader.claims.has_skipped_suspects()) {
                other.resume_suspects(cx);
                self.mark(sub);
            }
        }
    }
}
