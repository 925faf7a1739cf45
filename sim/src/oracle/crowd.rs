//! The oracles for a large group: its cost (76), and the promptness of its reads, claims (77) and short delays (73).
//!
//! They assume that all consumers of the plan belong to one group of one topic, or share one list queue or service.

mod cost;
mod queues;
#[cfg(test)]
mod tests;
mod waiting;

use super::Oracle;
use crate::plan::{Crowd, Plan};

pub(super) fn oracles(crowd: &Crowd, plan: &Plan) -> Vec<Box<dyn Oracle>> {
    if queues::workers(plan) > 0 {
        return vec![Box::new(queues::Queues::new(crowd))];
    }
    if workers(plan) < Crowd::WORKERS_MIN {
        return Vec::new();
    }
    vec![Box::new(cost::Cost::new(crowd)), Box::new(waiting::Waiting::new(plan))]
}

fn workers(plan: &Plan) -> u64 {
    plan.services.iter().filter(|service| !service.consumes.is_empty()).count() as u64
}

/// The number of the topic's streams on all brokers, retry streams included.
fn streams(ledger: &super::Ledger) -> u64 {
    ledger.streams.values().filter(|stream| stream.partition.is_some()).count() as u64
}
