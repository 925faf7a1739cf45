//! Finds a bug in a handler with the simulator, then shows that the corrected handler passes.
//!
//! Messages are delivered at least once, so the handler must remember which orders it has charged. The buggy handler
//! keeps that set in process memory. The customer is charged twice if the process crashes between the charge and the
//! acknowledgement, or if a producer resends after an ambiguous failure and another process gets the duplicate.
//!
//! ```sh
//! cargo run -p flota-sim --example planted_bug
//! ```

use std::collections::{BTreeMap, BTreeSet};

use flota_sim::sim::{Found, Sim, search};
use flota_sim::{Job, Verdict};

/// The payment provider, which survives crashes of the services. It counts the charges for each order.
#[derive(Debug, Default)]
pub(crate) struct Bank {
    charges: BTreeMap<String, u32>,
}

impl Bank {
    fn charge(&mut self, order: &str) {
        *self.charges.entry(order.to_string()).or_default() += 1;
    }

    /// Charges an order at most once, using the order as an idempotency key.
    fn charge_once(&mut self, order: &str) {
        self.charges.entry(order.to_string()).or_insert(1);
    }

    /// Checks that no order was charged twice.
    fn is_fair(&self) -> Result<(), String> {
        let twice = self.charges.iter().find(|(_, times)| **times > 1);
        twice.map_or(Ok(()), |(order, times)| Err(format!("{order} was charged {times} times")))
    }
}

/// The buggy handler: it remembers charged orders in process memory.
pub(crate) fn forgetful() -> impl FnMut(&mut Bank, &Job) -> Verdict + Clone {
    let mut charged = BTreeSet::new();
    move |bank, job| {
        let order = job.text().into_owned();
        if charged.insert(order.clone()) {
            bank.charge(&order);
        }
        Verdict::Done
    }
}

/// The correct handler: it lets the bank deduplicate.
pub(crate) fn careful() -> impl FnMut(&mut Bank, &Job) -> Verdict + Clone {
    |bank, job| {
        bank.charge_once(&job.text());
        Verdict::Done
    }
}

/// Builds a simulation with two billing services, 100 orders and 30 seconds of random faults.
pub(crate) fn fleet<H>(seed: u64, handler: H) -> Sim<Bank>
where
    H: FnMut(&mut Bank, &Job) -> Verdict + Clone + 'static,
{
    Sim::new(seed, Bank::default())
        .services(2, |service| service.consume("orders", "billing", handler))
        .send("orders", 100, |n| format!("order {n}"))
        .chaos()
        .always(Bank::is_fair)
        .check(|bank, messages| {
            let unpaid = messages.iter().find(|m| m.is_stored() && !bank.charges.contains_key(&*m.text()));
            unpaid.map_or(Ok(()), |message| Err(format!("{} was never charged", message.text())))
        })
}

/// Returns the first seed below `seeds` with which the buggy handler charges twice.
pub(crate) fn hunt(seeds: u64) -> Option<Found<Bank>> {
    search(0..seeds, |seed| fleet(seed, forgetful()))
}

fn main() {
    let found = hunt(SEEDS).expect("a seed that shows the bug");
    println!("{found}\n");
    let last = found.run.report.seed;
    match search(0..=last, |seed| fleet(seed, careful())) {
        None => println!("the correct handler passes the same seeds, 0 to {last}"),
        Some(found) => println!("the correct handler also failed: {found}"),
    }
}

/// Enough seeds to find the bug many times.
const SEEDS: u64 = 20;
