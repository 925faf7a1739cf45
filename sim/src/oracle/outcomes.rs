//! The outcome of each message. Without faults, both fidelities must agree on it (44).

use std::collections::BTreeSet;

use flota_core::op::OpError;

use super::Ledger;
use crate::seen::Given;

/// The outcome of one message at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The result that the producer received, if any.
    pub done: Option<Class>,
    /// The numbers of the groups that handled the message.
    pub handled: BTreeSet<u8>,
    /// The number of dead letters made from the message.
    pub dead: u32,
}

/// The kind of result that a send had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A broker stored the message.
    Stored,
    /// The message certainly reached no broker.
    NotSent,
    /// A broker refused the message.
    Refused,
    /// The message may or may not be stored.
    Ambiguous,
}

impl Ledger {
    /// Returns the outcome of each message, in the order of `Plan::work`.
    #[must_use]
    pub fn outcomes(&self) -> Vec<Outcome> {
        let mut all: Vec<Outcome> = self
            .items
            .iter()
            .map(|state| Outcome {
                done: state.done.as_ref().map(|(_, result)| match result {
                    Ok(_) => Class::Stored,
                    Err(OpError::NotSent(_) | OpError::Partitions(_)) => Class::NotSent,
                    Err(OpError::Refused(_)) => Class::Refused,
                    Err(OpError::Ambiguous(_) | OpError::Unanswered(_)) => Class::Ambiguous,
                }),
                handled: BTreeSet::new(),
                dead: state.dead,
            })
            .collect();
        for hand in self.hands.iter().filter(|hand| hand.says(Given::Done)) {
            if let Some(outcome) = hand.item.and_then(|item| all.get_mut(item.0 as usize)) {
                outcome.handled.insert(hand.group);
            }
        }
        all
    }
}
