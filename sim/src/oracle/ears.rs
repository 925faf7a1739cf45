//! Tracks broadcast channels: their stored messages, their subscribers and the messages that each has received.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::reply::StreamId;

use crate::broker::{Change, Why};
use crate::plan::Plan;
use crate::seen::{Host, Item, Missed, Seen, What};
use crate::world;

/// The state of all broadcast channels and subscribers.
#[derive(Debug)]
pub struct Ears {
    /// The published messages in stored order, by broker and channel.
    lying: BTreeMap<(u32, String), Vec<Lying>>,
    /// Brokers that are reloading their data from disk.
    recovering: BTreeSet<u32>,
    /// The subscribers, by service and index in `ServicePlan::listens`.
    ears: BTreeMap<(u32, u32), EarState>,
    /// The channel of each subscriber, by service.
    channels: Vec<Vec<String>>,
    stored: u64,
    /// When the application sent each message.
    sent_at: BTreeMap<Item, u64>,
    /// The highest id of each stream that was deleted while its broker kept running, by broker and channel.
    deleted_up_to: BTreeMap<(u32, String), StreamId>,
    /// The places of the entries that the successor of such a stream has stored under an id that is not higher.
    reissued: BTreeSet<u64>,
    /// The broker and the channel of each such deletion, and the place of the last entry that was published before it.
    deletions: Vec<(u32, String, u64)>,
}

/// A published message as stored on one broker.
#[derive(Clone, Debug)]
pub struct Lying {
    /// The id of the stream entry.
    pub id: StreamId,
    /// The message that the entry holds.
    pub item: Item,
    /// The time at which the entry was stored, or at which it was published if its publisher wrote the time into it.
    pub at: u64,
    /// The entry's position among all published entries of the run.
    pub place: u64,
    /// The reason that the entry is no longer stored, if it is not.
    pub gone: Option<Gone>,
    /// Whether the entry was trimmed or deleted before a crash. If it is stored all the same, the crash has lost that removal.
    pub is_back: bool,
}

/// The reason that a published message is no longer stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gone {
    /// The channel's cap or an operator trimmed it.
    Trimmed,
    /// Its broker lost data.
    Forgotten,
}

/// A subscriber to a channel.
#[derive(Clone, Debug)]
pub struct EarState {
    /// The name of the channel.
    pub channel: String,
    /// The time from which every published message must reach the subscriber. `None` until the subscription is
    /// established.
    pub since: Option<u64>,
    /// The number of times that the subscriber received each message.
    pub heard: BTreeMap<Item, u32>,
    /// The gaps that were reported to the subscriber.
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
            sent_at: BTreeMap::new(),
            deleted_up_to: BTreeMap::new(),
            reissued: BTreeSet::new(),
            deletions: Vec::new(),
        }
    }

    /// Returns a subscriber by service and index in `ServicePlan::listens`.
    #[must_use]
    pub fn get(&self, service: u32, ear: u32) -> Option<&EarState> {
        self.ears.get(&(service, ear))
    }

    /// Returns all messages published to a channel on a broker, including those no longer stored.
    #[must_use]
    pub fn lying(&self, broker: u32, channel: &str) -> &[Lying] {
        self.lying.get(&(broker, channel.to_string())).map_or(&[], Vec::as_slice)
    }

    /// Returns a message that a subscriber has not received and that is either still stored or was trimmed without a
    /// gap report.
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
                    None => unheard && !self.is_passed_over(state, broker, lying),
                    Some(Gone::Trimmed) => {
                        unheard
                            && untold()
                            && !self.lies_elsewhere(state, lying)
                            && !self.is_passed_over(state, broker, lying)
                            && !self.is_trim_erased(state, broker, lying)
                    }
                    // A subscriber cannot know about entries that a broker lost before they were read.
                    Some(Gone::Forgotten) => false,
                };
                owed.then(|| Owed { service: *service, ear: *ear, broker, lying: lying.clone() })
            })
        })
    }

    /// Whether a subscriber has read past an entry that a broker with its clock set back has stored after `FLUSHALL`. Its
    /// connection stayed open, so only the stream's counts can show the gap, and not on every server.
    pub(super) fn is_passed_over(&self, state: &EarState, broker: u32, of: &Lying) -> bool {
        let is_beyond = |later: &&Lying| later.place > of.place && !self.reissued.contains(&later.place);
        self.reissued.contains(&of.place)
            && self
                .lying(broker, &state.channel)
                .iter()
                .filter(is_beyond)
                .any(|later| state.heard.contains_key(&later.item))
    }

    /// Whether an entry was trimmed, and `FLUSHALL` deleted its stream before the subscriber read on. No trace of it is left.
    pub(super) fn is_trim_erased(&self, state: &EarState, broker: u32, of: &Lying) -> bool {
        let mut deletions = self.deletions.iter().filter(|(on, channel, _)| *on == broker && *channel == state.channel);
        let Some(&(.., last)) = deletions.find(|(.., last)| *last >= of.place) else { return false };
        let mut later =
            self.lying(broker, &state.channel).iter().filter(|later| (of.place..=last).contains(&later.place));
        of.gone == Some(Gone::Trimmed)
            && state.since.is_some_and(|since| of.at >= since)
            && !later.any(|later| state.heard.contains_key(&later.item))
    }

    /// Whether a subscriber has not received a message, and is not owed it for this `reason`.
    pub(super) fn has_unheard(&self, reason: fn(&Self, &EarState, u32, &Lying) -> bool) -> bool {
        self.ears.values().any(|state| {
            let here = self.lying.iter().filter(|((_, channel), _)| *channel == state.channel);
            here.flat_map(|((broker, _), all)| all.iter().map(|lying| (*broker, lying)))
                .any(|(broker, lying)| !state.heard.contains_key(&lying.item) && reason(self, state, broker, lying))
        })
    }

    /// Whether a duplicate of the message is still stored.
    fn lies_elsewhere(&self, state: &EarState, of: &Lying) -> bool {
        let mut all = self.lying.iter().filter(|((_, channel), _)| *channel == state.channel).flat_map(|(_, all)| all);
        all.any(|lying| lying.item == of.item && lying.gone.is_none())
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        match (seen.host, &seen.what) {
            (Host::Service(service), what) => self.see_service(service, seen.at, what),
            (Host::Broker(broker), What::Forgot(_)) => {
                self.recovering.insert(broker);
                // An entry that had gone before this crash is back if the disk still has it.
                let all = self.lying.iter_mut().filter(|((of, _), _)| *of == broker).flat_map(|(_, all)| all);
                all.for_each(|lying| lying.is_back |= lying.gone.is_some());
            }
            (Host::Broker(broker), What::Up(_)) => drop(self.recovering.remove(&broker)),
            (Host::Broker(broker), What::Changed(change)) => self.change(broker, seen.at, change),
            _ => {}
        }
    }

    fn see_service(&mut self, service: u32, at: u64, what: &What) {
        match what {
            What::Submitted { item, .. } => drop(self.sent_at.insert(*item, at)),
            What::Listening(ear) => self.ear(service, *ear).since = Some(at),
            What::Unlistening(ear) => drop(self.ears.remove(&(service, *ear))),
            // A stopping process may still receive messages that had already arrived.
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

    /// Returns a subscriber, creating it if needed: messages may arrive before the subscription is established.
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
                    // The entry survived the crash.
                    if let Some(known) = all.iter().rposition(|lying| lying.id == *id && lying.item == item) {
                        // A trim removes the oldest entries. So the crash has undone the trim of any later entry, and has
                        // lost that entry, unless it follows now.
                        all[known..].iter_mut().for_each(|lying| lying.gone = Some(Gone::Forgotten));
                        all[known].gone = None;
                    }
                } else {
                    let is_stamped = fields.iter().step_by(2).any(|name| name == "stored-ms");
                    let at = self.sent_at.get(&item).copied().filter(|_| is_stamped).unwrap_or(at);
                    self.stored += 1;
                    if self.deleted_up_to.get(&(broker, channel.to_string())).is_some_and(|last| id <= last) {
                        self.reissued.insert(self.stored);
                    }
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
                if let Some(channel) = channel_of(key).filter(|_| !self.recovering.contains(&broker))
                    && let Some(last) = self.lying(broker, channel).iter().map(|lying| lying.id).max()
                {
                    self.deleted_up_to.insert((broker, channel.to_string()), last);
                    self.deletions.push((broker, channel.to_string(), self.stored));
                }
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

/// A message that a subscriber must still receive, or be told that it missed.
#[derive(Clone, Debug)]
pub struct Owed {
    /// The subscriber's service.
    pub service: u32,
    /// The subscriber's index in `ServicePlan::listens`.
    pub ear: u32,
    /// The broker that stored the message.
    pub broker: u32,
    /// The message.
    pub lying: Lying,
}

/// Whether a reported gap includes an entry.
fn covers(missed: &Missed, broker: u32, id: StreamId) -> bool {
    let within = id > missed.after && missed.before.is_none_or(|before| id < before);
    missed.broker == Some(broker) && (within || missed.forgotten)
}

/// Returns the channel name if `key` is a broadcast stream.
pub(super) fn channel_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok().and_then(flota_core::key::parse_broadcast)
}
