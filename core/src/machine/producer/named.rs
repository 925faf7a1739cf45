//! Places a scheduled message that has a unique name and no key, so that a second send of the name meets the first.
//!
//! The name stands in for the key. It promises no order, so its message does not wait for a broker that cannot take it.

use super::{Pending, Producer, Sending};
use crate::id::OpId;

impl Producer {
    pub(crate) fn is_placed_by_name(&self, op: OpId) -> bool {
        matches!(self.ops.get(op), Some(Pending::Send(sending)) if sending.is_placed_by_name())
    }

    /// Lets any broker take a message that was placed by its name.
    pub(super) fn unpin_name(&mut self, op: OpId) {
        if let Some(Pending::Send(sending)) = self.ops.get_mut(op)
            && sending.is_placed_by_name()
        {
            self.key_queues.leave(sending);
            sending.key_hash = None;
        }
    }
}

impl Sending {
    pub(super) fn has_key(&self) -> bool {
        self.extra.as_ref().is_some_and(|extra| extra.key.is_some())
    }

    fn is_placed_by_name(&self) -> bool {
        self.key_hash.is_some() && !self.has_key()
    }
}
