//! List queues: each message is stored in one place, is not lost and is handled (30). A message in flight is not
//! delivered to another consumer (60). A delayed message is never early, and a notified consumer asks for it
//! immediately (61).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::script::Script;

use super::address::Address;
use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::plan::Plan;
use crate::seen::{Given, Host, Item, Line, Mail, Seen, What, Word};
use crate::world;

#[derive(Default)]
pub(crate) struct Queueing {
    /// The messages at each key before the current change.
    lay: BTreeMap<(u32, Bytes), BTreeSet<Item>>,
    /// The messages that the running command has removed from a key.
    missing: Vec<(u32, Item)>,
    /// The messages that the running command has added to a key.
    arrived: Vec<(u32, Item)>,
    /// The messages that have been delivered, by broker.
    taken: BTreeSet<(u32, Item)>,
    /// Those of them that a broker has reloaded from its disk.
    restored: BTreeSet<(u32, Item)>,
    /// The messages that a handler has finished, by broker.
    done: BTreeSet<(u32, Item)>,
    /// Brokers that are reloading their data from disk.
    recovering: BTreeSet<u32>,
    by_operator: bool,
    /// The last time that a fault may have kept any consumer from extending its hold on a message.
    troubled_at: u64,
    /// The last time that each broker lost data.
    forgot_at: BTreeMap<u32, u64>,
    /// The due notifications that a service has not acted on: their time and connection, by service and broker address.
    rung: BTreeMap<(u32, Address), (u64, Line)>,
}

/// How long a message in flight is safe despite any fault, in microseconds: from an extension of its hold to the hold's
/// expiry.
const SAFE_US: u64 = 55_000_000;
/// A notified consumer must ask for the due message within this many microseconds.
const AT_ONCE_US: u64 = 20_000;
/// How much faster than simulated time a process's clock may run, in percent.
const DRIFT: u64 = 2;

impl Oracle for Queueing {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if !matches!(seen.what, What::Changed(_)) {
            self.judge_moves(seen.at, scene, verdict);
        }
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(_) | What::FaultEnds(_)) => self.troubled_at = seen.at,
            (Host::Service(_), What::Mail(mail)) => self.taken(mail, seen, scene, verdict),
            (Host::Service(_), What::Parted { verdict: Given::Done, .. }) => {
                let parted = scene.ledger.queues.parted();
                self.done.extend(parted.and_then(|state| Some((state.broker?, state.item))));
            }
            (Host::Service(_), What::Resumed) => self.troubled_at = seen.at,
            (Host::Service(service), What::Rung(line)) => {
                if let Some(wire) = scene.lines.get(*line) {
                    self.rung.entry((service, wire.to)).or_insert((seen.at, *line));
                }
            }
            (Host::Service(service), What::Wrote { line, command: Word::Script(Script::ListDue), .. }) => {
                let rung = scene.lines.get(*line).and_then(|wire| self.rung.remove(&(service, wire.to)));
                rung.into_iter().for_each(|_| verdict.mark("a consumer was told that a message is due"));
            }
            // A consumer that unsubscribes no longer needs to ask.
            (Host::Service(service), What::Leaving(_)) => self.rung.retain(|(of, _), _| *of != service),
            (Host::Service(service), What::Turn { .. }) => self.judge_rung(service, seen, scene, verdict),
            (Host::Broker(broker), What::Forgot(_)) => {
                self.recovering.insert(broker);
                self.forgot_at.insert(broker, seen.at);
                self.lay.retain(|(of, _), _| *of != broker);
            }
            (Host::Broker(broker), What::Up(_)) => {
                self.recovering.remove(&broker);
                self.troubled_at = seen.at;
            }
            (Host::Broker(_), What::Executed { line, .. }) => self.by_operator = *line == Line::OPERATOR,
            (Host::Broker(broker), What::Changed(change)) => {
                if let Change::Queue { key, messages } = &**change {
                    self.changed(broker, key, messages);
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.judge_moves(scene.at, scene, verdict);
    }

    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let Some((broker, text)) = scene.ledger.queues.unfinished() {
            verdict.fail(30, scene.at, Host::Broker(broker), || format!("{text}, long after all faults healed"));
        }
    }
}

impl Queueing {
    fn changed(&mut self, broker: u32, key: &Bytes, messages: &[Bytes]) {
        let now: BTreeSet<Item> = messages.iter().filter_map(|message| world::item_pushed(message)).collect();
        let before = self.lay.remove(&(broker, key.clone())).unwrap_or_default();
        if self.recovering.contains(&broker) {
            self.restored.extend(now.iter().map(|item| (broker, *item)).filter(|of| self.taken.contains(of)));
        } else if !self.by_operator {
            self.missing.extend(before.difference(&now).map(|item| (broker, *item)));
            self.arrived.extend(now.difference(&before).map(|item| (broker, *item)));
        }
        if !now.is_empty() {
            self.lay.insert((broker, key.clone()), now);
        }
    }

    /// Checks a finished command. Each message that it removed must be stored elsewhere or be done, and each that it
    /// added must be stored nowhere else.
    fn judge_moves(&mut self, at: u64, scene: &Scene<'_>, verdict: &mut Verdict) {
        for (broker, item) in std::mem::take(&mut self.arrived) {
            let places = self.lay.iter().filter(|((of, _), items)| *of == broker && items.contains(&item)).count();
            // A consumer that removes what it reads puts its own copy back, also after a crash has undone the removal.
            let is_restored = || is_at_most_once(scene.plan, item) && self.restored.contains(&(broker, item));
            let most = stores(scene, broker, item).max(1);
            if places > most
                && !verdict.exempts(places == most + 1 && is_restored(), "exempt from 30: a crash undid a read")
            {
                verdict.fail(30, at, Host::Broker(broker), || format!("{item} is stored in {places} places at once"));
            }
        }
        for (broker, item) in std::mem::take(&mut self.missing) {
            let is_kept = !is_at_most_once(scene.plan, item);
            if is_kept && !self.done.contains(&(broker, item)) && !scene.ledger.queues.lies(broker, item) {
                verdict.fail(30, at, Host::Broker(broker), || {
                    format!("{item} is in no list of its queue, but no handler reported it as done")
                });
            }
        }
    }

    /// Checks that a notified consumer has asked for the due message, unless it has lost the connection or the broker
    /// is not ready.
    fn judge_rung(&mut self, service: u32, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(fleet) = scene.lines.fleet(service) else { return };
        self.rung.retain(|(of, at), (_, line)| {
            *of != service || (scene.lines.get(*line).is_some() && fleet.at(*at).any(|broker| broker.ready))
        });
        let mut rung = self.rung.iter().filter(|((of, _), _)| *of == service);
        if let Some(((_, at), (since, _))) = rung.find(|(_, (since, _))| seen.at - since > AT_ONCE_US) {
            let ms = (seen.at - since) / 1_000;
            verdict.fail(61, seen.at, seen.host, || {
                format!("{at} signalled that a message is due, but {ms} ms later the consumer has not asked for it")
            });
        }
    }

    fn taken(&mut self, mail: &Mail, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(item) = mail.item.filter(|_| mail.intact) else {
            return verdict
                .fail(5, seen.at, seen.host, || "a list queue delivered a body that was never pushed".to_string());
        };
        let work = scene.plan.work.get(item.0 as usize);
        let accepted = scene.ledger.items.get(item.0 as usize).and_then(|state| state.accepted);
        if let (Some(delay_ms), Some((accepted, _))) = (work.and_then(|work| work.delay_ms), accepted) {
            let waited = seen.at.saturating_sub(accepted) * (100 + DRIFT) / 100;
            // Allow for rounding to whole milliseconds on each side.
            if waited + 3_000 < delay_ms * 1_000 {
                verdict.fail(61, seen.at, seen.host, || {
                    format!(
                        "{item} was delivered {} ms after it was pushed; its delay is {delay_ms} ms",
                        waited / 1_000
                    )
                });
            }
        }
        if work.is_some_and(|work| work.delay_ms.is_some()) {
            verdict.mark("a message that had waited for its time was taken");
        }
        let Some(broker) = mail.broker else { return };
        if !self.taken.insert((broker, item)) {
            verdict.mark("a message was taken from its queue again");
        }
        let mut others = scene.ledger.queues.holders(broker, item).filter(|(_, state)| state.at < seen.at);
        let held = others.find(|(_, state)| {
            let forgotten = self.forgot_at.get(&broker).is_some_and(|at| *at >= state.at);
            let lapsed = seen.at - state.at > SAFE_US && self.troubled_at >= state.at;
            !state.leaving && !forgotten && !lapsed
        });
        if let Some((service, state)) = held.filter(|_| stores(scene, broker, item) < 2) {
            verdict.fail(60, seen.at, seen.host, || {
                let ms = (seen.at - state.at) / 1_000;
                format!("{item} was delivered again although it has been in flight at service {service} for {ms} ms")
            });
        }
    }
}

/// How often a message was stored on a broker.
fn stores(scene: &Scene<'_>, broker: u32, item: Item) -> usize {
    let stores = scene.ledger.items.get(item.0 as usize).map(|state| &state.stores);
    stores.map_or(0, |stores| stores.iter().filter(|(of, ..)| *of == broker).count())
}

/// Whether the message's consumers remove it from the queue as they read it.
fn is_at_most_once(plan: &Plan, item: Item) -> bool {
    let Some(work) = plan.work.get(item.0 as usize) else { return false };
    plan.services.iter().flat_map(|service| &service.takes).any(|takes| takes.list == work.topic && takes.at_most_once)
}
