//! Tracks the contents of list queues and their messages in flight, from the observations of services and brokers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::broker::Change;
use crate::plan::Plan;
use crate::seen::{Hand, Host, Item, Seen, What, Word};
use crate::world;

/// The state of all list queues.
#[derive(Debug)]
pub struct Queues {
    /// The messages on each broker, by key.
    brokers: Vec<BTreeMap<Bytes, Vec<Item>>>,
    /// The messages in flight, by service and delivery.
    mails: BTreeMap<(u32, Hand), MailState>,
    /// The message that each broker's running command is about to store.
    pushing: Vec<Option<Item>>,
    stored: Option<Item>,
    parted: Option<MailState>,
    /// For each message, whether its queue has a consumer.
    has_taker: Vec<bool>,
}

/// A list message in flight.
#[derive(Clone, Debug)]
pub struct MailState {
    /// The message.
    pub item: Item,
    /// The broker that delivered the message.
    pub broker: Option<u32>,
    /// The consumer's index in `ServicePlan::takes`.
    pub taker: u32,
    /// The time of the delivery.
    pub at: u64,
    /// Whether the consumer or its process is stopping, so that the message may be released at any time.
    pub leaving: bool,
}

impl Queues {
    pub(crate) fn new(plan: &Plan) -> Self {
        let taken: BTreeSet<_> =
            plan.services.iter().flat_map(|service| &service.takes).map(|takes| takes.list).collect();
        Self {
            brokers: vec![BTreeMap::new(); plan.brokers.len()],
            mails: BTreeMap::new(),
            pushing: vec![None; plan.brokers.len()],
            stored: None,
            parted: None,
            has_taker: plan.work.iter().map(|work| work.list && taken.contains(&work.topic)).collect(),
        }
    }

    /// Returns the message that the last observation newly pushed to a queue.
    #[must_use]
    pub fn stored(&self) -> Option<Item> {
        self.stored
    }

    /// Returns whether a broker stores a message, whether queued, in flight or delayed.
    #[must_use]
    pub fn lies(&self, broker: u32, item: Item) -> bool {
        self.brokers.get(broker as usize).is_some_and(|keys| keys.values().flatten().any(|other| *other == item))
    }

    /// Returns the services that have a message from this broker in flight, with each delivery.
    pub fn holders(&self, broker: u32, item: Item) -> impl Iterator<Item = (u32, &MailState)> {
        let is_it = move |state: &&MailState| state.item == item && state.broker == Some(broker);
        self.mails.iter().map(|((service, _), state)| (*service, state)).filter(move |(_, state)| is_it(state))
    }

    /// Returns the delivery that the last observation settled.
    #[must_use]
    pub fn parted(&self) -> Option<&MailState> {
        self.parted.as_ref()
    }

    /// Returns a broker that has an unhandled list message, with a description of it. Rejected messages do not count.
    #[must_use]
    pub fn unfinished(&self) -> Option<(u32, String)> {
        self.unfinished_at(|_| true)
    }

    /// Like [`Self::unfinished`], for the selected brokers only.
    pub(super) fn unfinished_at(&self, selected: impl Fn(u32) -> bool) -> Option<(u32, String)> {
        let waits = |item: &&Item| self.has_taker.get(item.0 as usize).is_some_and(|has| *has);
        for (keys, broker) in self.brokers.iter().zip(0..).filter(|(_, broker)| selected(*broker)) {
            for (key, items) in keys.iter().filter(|(key, _)| !key.ends_with(b":rejected")) {
                if let Some(first) = items.iter().find(waits) {
                    let (key, count) = (String::from_utf8_lossy(key), items.iter().filter(waits).count());
                    return Some((broker, format!("{first} and {} other messages are still in {key}", count - 1)));
                }
            }
        }
        None
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        (self.stored, self.parted) = (None, None);
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Mail(mail)) => {
                if let Some(item) = mail.item {
                    let state = MailState { item, broker: mail.broker, taker: mail.taker, at: seen.at, leaving: false };
                    self.mails.insert((service, mail.hand), state);
                }
            }
            (Host::Service(service), What::Parted { hand, .. }) => self.parted = self.mails.remove(&(service, *hand)),
            (Host::Service(service), What::Leaving(taker)) => self.leave(service, |state| state.taker == *taker),
            (Host::Service(service), What::Stopping { .. }) => self.leave(service, |_| true),
            (Host::Service(service), What::Died(_) | What::Stopped) => self.mails.retain(|(of, _), _| *of != service),
            (Host::Broker(broker), What::Forgot(_)) => {
                if let Some(keys) = self.brokers.get_mut(broker as usize) {
                    keys.clear();
                }
            }
            (Host::Broker(broker), What::Executed { command, refused, .. }) => {
                if let Some(pushing) = self.pushing.get_mut(broker as usize) {
                    *pushing = match command {
                        Word::Add(item) if refused.is_none() => *item,
                        _ => None,
                    };
                }
            }
            (Host::Broker(broker), What::Changed(change)) => {
                if let Change::Queue { key, messages } = &**change {
                    self.change(broker as usize, key, messages);
                }
            }
            _ => {}
        }
    }

    fn leave(&mut self, service: u32, is_it: impl Fn(&MailState) -> bool) {
        let mails = self.mails.iter_mut().filter(|((of, _), state)| *of == service && is_it(state));
        mails.for_each(|(_, state)| state.leaving = true);
    }

    fn change(&mut self, broker: usize, key: &Bytes, messages: &[Bytes]) {
        let items: Vec<Item> = messages.iter().filter_map(|message| world::item_pushed(message)).collect();
        // A blocked consumer takes the message within the same command, so look for it under any key.
        self.stored = self.pushing.get_mut(broker).and_then(|item| item.take_if(|item| items.contains(item)));
        let Some(keys) = self.brokers.get_mut(broker) else { return };
        if items.is_empty() {
            keys.remove(key);
        } else {
            keys.insert(key.clone(), items);
        }
    }
}
