//! Tracks topic consumers and their deliveries, from the observations of services and brokers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::op::Settled;
use flota_core::reply::StreamId;
use flota_core::script::Script;

use crate::broker::Change;
use crate::plan::{Consume, Plan};
use crate::seen::{Delivered, Given, Hand, Host, Item, Line, Seen, What, Word};

/// Identifies a consumer: one subscription of one process, as encoded in its consumer name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Who {
    /// The index of the service.
    pub service: u32,
    /// The number of the process among the service's starts.
    pub life: u32,
    /// The number of the subscription in that process, starting at 1.
    pub number: u32,
}

/// The location of a stream entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spot {
    /// The index of the broker.
    pub broker: u32,
    /// The key of the stream.
    pub key: Bytes,
    /// The id of the entry.
    pub id: StreamId,
}

/// The state of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerState {
    /// The consumer's index in `ServicePlan::consumes`.
    pub sub: u32,
    /// The number of the topic.
    pub topic: u8,
    /// The number of the group.
    pub group: u8,
    /// The limit on messages in flight.
    pub in_flight: u32,
    /// The number of messages in flight.
    pub held: u32,
    /// Whether the application has asked to unsubscribe.
    pub unsubscribing: bool,
    /// Whether the consumer is unsubscribing or its process is shutting down.
    pub stopping: bool,
    /// The time at which the consumer ended.
    pub ended: Option<u64>,
}

/// The state of a delivery.
#[derive(Clone, Debug)]
pub struct HandState {
    /// The consumer that received the delivery.
    pub who: Who,
    /// The number of the consumer's group.
    pub group: u8,
    /// The entry that was delivered.
    pub spot: Spot,
    /// The message, if the body matches one in the plan.
    pub item: Option<Item>,
    /// The delivery count of the entry.
    pub deliveries: u32,
    /// The attempt number of the message, which also counts the deliveries of earlier retries.
    pub attempt: u32,
    /// The fencing token, for an exclusive partition.
    pub token: Option<u64>,
    /// The time of the delivery.
    pub at: u64,
    /// Whether the handler has started.
    pub started: bool,
    /// Whether the partition was lost while the message was in flight. Known only in fast fidelity.
    pub fenced: bool,
    /// The application's verdict and its time.
    pub verdict: Option<(Given, u64)>,
    /// The engine's receipt for the verdict.
    pub answered: Option<Settled>,
    /// Whether the process or the subscription ended before a verdict.
    pub over: bool,
}

/// The delivery tracker: all topic consumers and deliveries of a run.
#[derive(Debug)]
pub struct Hands {
    plan: Vec<Vec<Consume>>,
    consumers: BTreeMap<Who, ConsumerState>,
    /// The consumers that have not ended.
    open: BTreeSet<Who>,
    lives: Vec<u32>,
    hands: Vec<HandState>,
    by_hand: BTreeMap<(u32, Hand), usize>,
    by_spot: BTreeMap<Spot, Vec<usize>>,
    /// Each consumer's deliveries without a verdict.
    left: BTreeMap<Who, BTreeSet<usize>>,
    /// The command that each broker is executing.
    running: Vec<Option<(Line, Word)>>,
    /// The time at which a consumer read or claimed an entry. Renewals do not count.
    taken: BTreeMap<(Spot, Who), u64>,
}

impl Who {
    /// Parses a consumer name. Returns `None` for other names, such as the one that holds released entries.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(name).ok()?;
        let mut parts = text.strip_prefix('s')?.split('.');
        let service = parts.next()?.parse().ok()?;
        let incarnation = u64::from_str_radix(parts.next()?, 16).ok()?;
        let number = parts.next()?.parse().ok()?;
        Some(Self { service, life: incarnation as u32, number })
    }
}

impl std::fmt::Display for Who {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "subscription {} of service {} (process {})", self.number, self.service, self.life)
    }
}

impl std::fmt::Display for Spot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "entry {} of {} on broker {}", self.id, String::from_utf8_lossy(&self.key), self.broker)
    }
}

impl HandState {
    /// Returns whether the delivery is still in flight.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.verdict.is_none() && !self.over
    }

    /// Returns whether the application gave this verdict.
    #[must_use]
    pub fn says(&self, given: Given) -> bool {
        self.verdict.is_some_and(|(verdict, _)| verdict == given)
    }
}

/// Parses the number of a group from its name, ignoring any suffix after a dot.
#[must_use]
pub(crate) fn group_number(name: &[u8]) -> Option<u8> {
    let text = std::str::from_utf8(name).ok()?.strip_prefix('g')?;
    text.split('.').next()?.parse().ok()
}

impl Hands {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.services.iter().map(|service| service.consumes.clone()).collect(),
            consumers: BTreeMap::new(),
            open: BTreeSet::new(),
            lives: vec![0; plan.services.len()],
            hands: Vec::new(),
            by_hand: BTreeMap::new(),
            by_spot: BTreeMap::new(),
            left: BTreeMap::new(),
            running: vec![None; plan.brokers.len()],
            taken: BTreeMap::new(),
        }
    }

    /// Returns a consumer, even if it has ended.
    #[must_use]
    pub fn consumer(&self, who: Who) -> Option<&ConsumerState> {
        self.consumers.get(&who)
    }

    /// Returns all consumers, including those that have ended.
    pub fn consumers(&self) -> impl Iterator<Item = (Who, &ConsumerState)> {
        self.consumers.iter().map(|(who, state)| (*who, state))
    }

    /// Returns one delivery of a service.
    #[must_use]
    pub fn hand(&self, service: u32, hand: Hand) -> Option<&HandState> {
        self.hands.get(*self.by_hand.get(&(service, hand))?)
    }

    /// Returns all deliveries of an entry, oldest first.
    pub fn at(&self, spot: &Spot) -> impl DoubleEndedIterator<Item = &HandState> {
        self.by_spot.get(spot).into_iter().flatten().filter_map(|at| self.hands.get(*at))
    }

    /// Returns a consumer's deliveries that have no verdict.
    pub fn left(&self, who: Who) -> impl Iterator<Item = &HandState> {
        self.left.get(&who).into_iter().flatten().filter_map(|at| self.hands.get(*at))
    }

    /// Returns all deliveries, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &HandState> {
        self.hands.iter()
    }

    /// Returns the command that a broker is executing or executed last.
    #[must_use]
    pub fn running(&self, broker: u32) -> Option<Word> {
        (*self.running.get(broker as usize)?).map(|(_, word)| word)
    }

    /// Returns the connection that sent the [`running`](Self::running) command.
    #[must_use]
    pub fn running_for(&self, broker: u32) -> Option<Line> {
        (*self.running.get(broker as usize)?).map(|(line, _)| line)
    }

    /// Returns the time at which a consumer last read or claimed an entry.
    #[must_use]
    pub fn taken(&self, spot: &Spot, who: Who) -> Option<u64> {
        self.taken.get(&(spot.clone(), who)).copied()
    }

    /// Returns the newest consumer in a service's current process for the index `sub` in `ServicePlan::consumes`.
    #[must_use]
    pub fn newest(&self, service: u32, sub: u32) -> Option<Who> {
        self.of_life(service).rfind(|(_, state)| state.sub == sub).map(|(who, _)| who)
    }

    /// Returns the consumers that have not ended.
    pub fn open(&self) -> impl Iterator<Item = (Who, &ConsumerState)> {
        self.open.iter().filter_map(|who| self.consumers.get(who).map(|state| (*who, state)))
    }

    /// Returns the number of open subscriptions in a service's current process.
    #[must_use]
    pub fn subscriptions(&self, service: u32) -> usize {
        self.open_of_life(service).count()
    }

    fn open_of_life(&self, service: u32) -> impl Iterator<Item = Who> {
        let life = self.lives.get(service as usize).copied().unwrap_or(0);
        let range = Who { service, life, number: 0 }..=Who { service, life, number: u32::MAX };
        self.open.range(range).copied()
    }

    fn of_life(&self, service: u32) -> impl DoubleEndedIterator<Item = (Who, &ConsumerState)> {
        let life = self.lives.get(service as usize).copied().unwrap_or(0);
        let range = Who { service, life, number: 0 }..=Who { service, life, number: u32::MAX };
        self.consumers.range(range).map(|(who, state)| (*who, state))
    }

    // ---- observations ----

    pub(crate) fn see(&mut self, seen: &Seen) {
        match (seen.host, &seen.what) {
            (Host::Service(service), what) => self.see_service(service, seen.at, what),
            (Host::Broker(broker), What::Executed { line, command, .. }) => {
                if let Some(running) = self.running.get_mut(broker as usize) {
                    *running = Some((*line, *command));
                }
            }
            (Host::Broker(broker), What::Changed(change)) => self.see_change(broker, seen.at, change),
            _ => {}
        }
    }

    fn see_change(&mut self, broker: u32, at: u64, change: &Change) {
        let Change::Pending { key, id, consumer, from, .. } = change else { return };
        let Some(who) = Who::named(consumer) else { return };
        let claims = self.running(broker) == Some(Word::Script(Script::Claim));
        if claims || from.as_ref() != Some(consumer) {
            self.taken.insert((Spot { broker, key: key.clone(), id: *id }, who), at);
        }
    }

    fn see_service(&mut self, service: u32, at: u64, what: &What) {
        match what {
            What::Born(life) => {
                if let Some(known) = self.lives.get_mut(service as usize) {
                    *known = *life;
                }
            }
            What::Subscribed(sub) => self.subscribe(service, *sub),
            What::Unsubscribing(sub) => {
                let who = self.newest(service, *sub);
                if let Some(state) = who.and_then(|who| self.consumers.get_mut(&who)) {
                    (state.unsubscribing, state.stopping) = (true, true);
                }
            }
            What::Stopping { .. } => {
                let all: Vec<Who> = self.of_life(service).map(|(who, _)| who).collect();
                for who in all {
                    self.consumers.entry(who).and_modify(|state| state.stopping = true);
                }
            }
            What::Unsubscribed(sub) => {
                let mine = |who: &Who| self.consumers.get(who).is_some_and(|state| state.sub == *sub);
                let who = self.open_of_life(service).find(mine);
                if let Some(who) = who {
                    self.end(who, at);
                }
            }
            What::Died(_) | What::Stopped => {
                let all: Vec<Who> = self.open_of_life(service).collect();
                for who in all {
                    self.end(who, at);
                }
            }
            What::Delivered(delivered) => self.deliver(service, at, delivered),
            What::Started(hand) => {
                if let Some(state) = self.hand_mut(service, *hand) {
                    state.started = true;
                }
            }
            What::Fenced(hand) => {
                if let Some(state) = self.hand_mut(service, *hand) {
                    state.fenced = true;
                }
            }
            What::Settled { hand, verdict, live: true } => self.settle(service, at, *hand, *verdict),
            What::Answered { hand, result } => {
                if let Some(state) = self.hand_mut(service, *hand) {
                    state.answered = Some(result.clone());
                }
            }
            _ => {}
        }
    }

    fn subscribe(&mut self, service: u32, sub: u32) {
        let life = self.lives.get(service as usize).copied().unwrap_or(0);
        let number = self.of_life(service).next_back().map_or(0, |(who, _)| who.number) + 1;
        let consume = self.plan.get(service as usize).and_then(|consumes| consumes.get(sub as usize));
        let Some(consume) = consume else { return };
        let state = ConsumerState {
            sub,
            topic: consume.topic,
            group: consume.group,
            in_flight: consume.in_flight,
            held: 0,
            unsubscribing: false,
            stopping: false,
            ended: None,
        };
        self.consumers.insert(Who { service, life, number }, state);
        self.open.insert(Who { service, life, number });
    }

    fn end(&mut self, who: Who, at: u64) {
        self.open.remove(&who);
        if let Some(state) = self.consumers.get_mut(&who) {
            state.ended = Some(at);
            state.held = 0;
        }
        for at in self.left.get(&who).into_iter().flatten() {
            if let Some(hand) = self.hands.get_mut(*at) {
                hand.over = true;
            }
        }
    }

    fn deliver(&mut self, service: u32, at: u64, delivered: &Delivered) {
        // A stopping consumer delivers nothing, so this delivery belongs to the newest one.
        let Some(who) = self.newest(service, delivered.sub) else { return };
        let Some(consumer) = self.consumers.get_mut(&who) else { return };
        consumer.held += 1;
        let (topic, number) = (Plan::topic(consumer.topic), delivered.partition);
        let key = if delivered.retry {
            flota_core::key::retry_stream(&topic, number, &Plan::group(consumer.group))
        } else {
            flota_core::key::partition(&topic, number)
        };
        let key = Bytes::copy_from_slice(key.as_str().as_bytes());
        let spot = Spot { broker: delivered.broker.unwrap_or(u32::MAX), key, id: delivered.entry };
        let number = self.hands.len();
        self.by_hand.insert((service, delivered.hand), number);
        self.by_spot.entry(spot.clone()).or_default().push(number);
        self.left.entry(who).or_default().insert(number);
        self.hands.push(HandState {
            who,
            group: consumer.group,
            spot,
            item: delivered.item,
            deliveries: delivered.deliveries,
            attempt: delivered.attempt,
            token: delivered.token,
            at,
            started: false,
            fenced: false,
            verdict: None,
            answered: None,
            over: false,
        });
    }

    fn settle(&mut self, service: u32, at: u64, hand: Hand, verdict: Given) {
        let Some(number) = self.by_hand.get(&(service, hand)).copied() else { return };
        let Some(state) = self.hands.get_mut(number) else { return };
        let (held, who) = (state.is_held(), state.who);
        state.verdict = Some((verdict, at));
        if let Some(left) = self.left.get_mut(&who) {
            left.remove(&number);
        }
        if held && let Some(consumer) = self.consumers.get_mut(&who) {
            consumer.held = consumer.held.saturating_sub(1);
        }
    }

    fn hand_mut(&mut self, service: u32, hand: Hand) -> Option<&mut HandState> {
        self.hands.get_mut(*self.by_hand.get(&(service, hand))?)
    }
}
