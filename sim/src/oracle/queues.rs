//! What lies in list queues, and which of their messages are in whose hand: kept from what services and brokers are seen
//! to do.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::broker::Change;
use crate::plan::Plan;
use crate::seen::{Hand, Host, Item, Seen, What, Word};
use crate::world;

/// All of them.
#[derive(Debug)]
pub struct Queues {
    /// What lies on each broker, by key.
    brokers: Vec<BTreeMap<Bytes, Vec<Item>>>,
    /// What applications have in hand, by service.
    mails: BTreeMap<(u32, Hand), MailState>,
    /// What each broker is about to store, by the command that it executes.
    pushing: Vec<Option<Item>>,
    stored: Option<Item>,
    parted: Option<MailState>,
    /// By item: whether anybody takes from the queue that it is for.
    has_taker: Vec<bool>,
}

/// A message in hand.
#[derive(Clone, Debug)]
pub struct MailState {
    /// Which.
    pub item: Item,
    /// The broker it lay on.
    pub broker: Option<u32>,
    /// Its consumer's place in `ServicePlan::takes`.
    pub taker: u32,
    /// Since when.
    pub at: u64,
    /// Its consumer or its process is ending: it may be given back at any time.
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

    /// The message that the last observation has put into a queue, for the first time on its broker.
    #[must_use]
    pub fn stored(&self) -> Option<Item> {
        self.stored
    }

    /// Whether a broker has a message in a queue, held, or waiting for its time.
    #[must_use]
    pub fn lies(&self, broker: u32, item: Item) -> bool {
        self.brokers.get(broker as usize).is_some_and(|keys| keys.values().flatten().any(|other| *other == item))
    }

    /// Who has a message in hand that lay on that broker.
    pub fn holders(&self, broker: u32, item: Item) -> impl Iterator<Item = (u32, &MailState)> {
        let is_it = move |state: &&MailState| state.item == item && state.broker == Some(broker);
        self.mails.iter().map(|((service, _), state)| (*service, state)).filter(move |(_, state)| is_it(state))
    }

    /// The message of which the last observation says what became.
    #[must_use]
    pub fn parted(&self) -> Option<&MailState> {
        self.parted.as_ref()
    }

    /// Something that still waits to be handled, wherever it lies. What is rejected is there for good.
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
        // Whoever waits for a message takes it within the same command.
        self.stored = self.pushing.get_mut(broker).and_then(|item| item.take_if(|item| items.contains(item)));
        let Some(keys) = self.brokers.get_mut(broker) else { return };
        if items.is_empty() {
            keys.remove(key);
        } else {
            keys.insert(key.clone(), items);
        }
    }
}
