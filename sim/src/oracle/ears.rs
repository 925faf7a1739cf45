//! Channels: what lies there, who listens, and what each listener has heard.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::reply::StreamId;

use crate::broker::{Change, Why};
use crate::plan::Plan;
use crate::seen::{Host, Item, Missed, Seen, What};
use crate::world;

/// Everything about channels.
#[derive(Debug)]
pub struct Ears {
    /// What was published: by broker and channel, in the order in which it was stored.
    lying: BTreeMap<(u32, String), Vec<Lying>>,
    /// Brokers that are being rebuilt from what their disks kept.
    recovering: BTreeSet<u32>,
    /// By service, and the channel's place there.
    ears: BTreeMap<(u32, u32), EarState>,
    /// By service, in the order of their places.
    channels: Vec<Vec<String>>,
    stored: u64,
}

/// A message that was published, where it was stored.
#[derive(Clone, Debug)]
pub struct Lying {
    /// The entry.
    pub id: StreamId,
    /// Which message it is.
    pub item: Item,
    /// When it was stored.
    pub at: u64,
    /// Its place among all that was stored.
    pub place: u64,
    /// It is gone: trimmed, or lost by its broker.
    pub gone: Option<Gone>,
    /// It was trimmed, and is there again: its broker has forgotten that.
    pub is_back: bool,
}

/// How a message went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gone {
    /// It was removed to make room, or by an operator.
    Trimmed,
    /// Its broker has lost it, with others.
    Forgotten,
}

/// Somebody who listens.
#[derive(Clone, Debug)]
pub struct EarState {
    /// To which channel.
    pub channel: String,
    /// Since when whatever is published reaches it; none as long as that is not certain.
    pub since: Option<u64>,
    /// What it has heard, and how often.
    pub heard: BTreeMap<Item, u32>,
    /// What it was told that it has missed.
    pub missed: Vec<Missed>,
}

impl Ears {
    pub(crate) fn new(plan: &Plan) -> Self {
        let channels =
            |listens: &Vec<crate::plan::Listens>| listens.iter().map(|of| Plan::channel(of.channel)).collect();
        Self {
            lying: BTreeMap::new(),
            recovering: BTreeSet::new(),
            ears: BTreeMap::new(),
            channels: plan.services.iter().map(|service| channels(&service.listens)).collect(),
            stored: 0,
        }
    }

    /// A listener.
    #[must_use]
    pub fn get(&self, service: u32, ear: u32) -> Option<&EarState> {
        self.ears.get(&(service, ear))
    }

    /// What was published to a channel on a broker, what is gone included.
    #[must_use]
    pub fn lying(&self, broker: u32, channel: &str) -> &[Lying] {
        self.lying.get(&(broker, channel.to_string())).map_or(&[], Vec::as_slice)
    }

    /// A message that somebody who listens has not heard although it lies there, or has missed and was not told so.
    #[must_use]
    pub fn owed(&self) -> Option<Owed> {
        self.owed_at(|_| true)
    }

    /// Like [`Self::owed`], for the selected brokers only.
    pub(super) fn owed_at(&self, selected: impl Fn(u32) -> bool) -> Option<Owed> {
        self.ears.iter().find_map(|((service, ear), state)| {
            let here =
                self.lying.iter().filter(|((broker, channel), _)| selected(*broker) && *channel == state.channel);
            here.flat_map(|((broker, _), all)| all.iter().map(|lying| (*broker, lying))).find_map(|(broker, lying)| {
                let unheard =
                    state.since.is_some_and(|since| lying.at >= since) && !state.heard.contains_key(&lying.item);
                let untold = || !state.missed.iter().any(|missed| covers(missed, broker, lying.id));
                let owed = match lying.gone {
                    None => unheard,
                    Some(Gone::Trimmed) => unheard && untold() && !self.lies_elsewhere(state, lying),
                    // Nobody can tell what a broker has lost before anybody had read it.
                    Some(Gone::Forgotten) => false,
                };
                owed.then(|| Owed { service: *service, ear: *ear, broker, lying: lying.clone() })
            })
        })
    }

    /// Whether another copy of a message can still be heard.
    fn lies_elsewhere(&self, state: &EarState, of: &Lying) -> bool {
        let mut all = self.lying.iter().filter(|((_, channel), _)| *channel == state.channel).flat_map(|(_, all)| all);
        all.any(|lying| lying.item == of.item && lying.gone.is_none())
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        match (seen.host, &seen.what) {
            (Host::Service(service), what) => self.see_service(service, seen.at, what),
            (Host::Broker(broker), What::Forgot(_)) => drop(self.recovering.insert(broker)),
            (Host::Broker(broker), What::Up(_)) => drop(self.recovering.remove(&broker)),
            (Host::Broker(broker), What::Changed(change)) => self.change(broker, seen.at, change),
            _ => {}
        }
    }

    fn see_service(&mut self, service: u32, at: u64, what: &What) {
        match what {
            What::Listening(ear) => self.ear(service, *ear).since = Some(at),
            What::Unlistening(ear) => drop(self.ears.remove(&(service, *ear))),
            // One that stops may still take what had come before.
            What::Born(_) | What::Died(_) | What::Stopping { .. } | What::Stopped => {
                self.ears.retain(|(of, _), _| *of != service);
            }
            What::Broadcast(heard) => {
                if let Some(item) = heard.item {
                    *self.ear(service, heard.ear).heard.entry(item).or_default() += 1;
                }
            }
            What::Missed(missed) => self.ear(service, missed.ear).missed.push((**missed).clone()),
            _ => {}
        }
    }

    /// Some may be heard before it is certain that all are.
    fn ear(&mut self, service: u32, ear: u32) -> &mut EarState {
        let channel = self.channels.get(service as usize).and_then(|all| all.get(ear as usize));
        self.ears.entry((service, ear)).or_insert_with(|| EarState {
            channel: channel.cloned().unwrap_or_default(),
            since: None,
            heard: BTreeMap::new(),
            missed: Vec::new(),
        })
    }

    fn change(&mut self, broker: u32, at: u64, change: &Change) {
        match change {
            Change::Added { key, id, fields } => {
                let (Some(channel), Some(item)) = (channel_of(key), world::item_in(fields)) else { return };
                let all = self.lying.entry((broker, channel.to_string())).or_default();
                if self.recovering.contains(&broker) {
                    // It was there before, and still is.
                    if let Some(known) = all.iter_mut().rev().find(|lying| lying.id == *id && lying.item == item) {
                        known.is_back |= known.gone.take() == Some(Gone::Trimmed);
                    }
                } else {
                    self.stored += 1;
                    all.push(Lying { id: *id, item, at, place: self.stored, gone: None, is_back: false });
                }
            }
            Change::Removed { key, id, why } => {
                let Some(all) = self.of(broker, key) else { return };
                let gone = if *why == Why::Trimmed { Gone::Trimmed } else { Gone::Forgotten };
                let lying = all.iter_mut().rev().find(|lying| lying.id == *id && lying.gone.is_none());
                lying.into_iter().for_each(|lying| lying.gone = Some(gone));
            }
            Change::StreamGone { key } => {
                let all = self.of(broker, key).into_iter().flatten().filter(|lying| lying.gone.is_none());
                all.for_each(|lying| lying.gone = Some(Gone::Forgotten));
            }
            _ => {}
        }
    }

    fn of(&mut self, broker: u32, key: &Bytes) -> Option<&mut Vec<Lying>> {
        self.lying.get_mut(&(broker, channel_of(key)?.to_string()))
    }
}

/// What a listener still has to hear, or to be told.
#[derive(Clone, Debug)]
pub struct Owed {
    /// Who listens.
    pub service: u32,
    /// The channel's place there.
    pub ear: u32,
    /// Where the message was stored.
    pub broker: u32,
    /// The message.
    pub lying: Lying,
}

/// Whether a listener was told that an entry is among those it has missed.
fn covers(missed: &Missed, broker: u32, id: StreamId) -> bool {
    let within = id > missed.after && missed.before.is_none_or(|before| id < before);
    missed.broker == Some(broker) && (within || missed.forgotten)
}

/// The channel of a stream; none for any other key.
pub(super) fn channel_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok().and_then(flota_core::key::parse_broadcast)
}
