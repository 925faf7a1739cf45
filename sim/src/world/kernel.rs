//! The simulation kernel: true time, the event queue, and the state that all hosts share.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use flota_core::diagnostic::Diagnostic;

use super::app::{self, Application};
use super::failover::{Roles, Step};
use super::net::Net;
use super::signing::Signing;
use flota_core::id::ListenerId;

use crate::plan::{Extensions, Plan, SlowdownKind};
use crate::rng::Rng;
use crate::seen::{Host, Item, Line, Seen, TraceHash, What};

/// A scheduled simulation event.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A service's process starts.
    ServiceStart(u32),
    /// A service sends its next message.
    Work(u32),
    /// An application event, with its service and incarnation.
    App(u32, u32, AppEvent),
    /// A datagram reaches a service's socket.
    Datagram { service: u32, letter: Rc<Letter> },
    /// A datagram is broadcast to every service.
    Broadcast { letter: Rc<Letter>, broker: Option<u32> },
    /// A connection attempt succeeds, fails or is repeated.
    Dial { line: Line, tries: u32 },
    /// Bytes reach the broker, up to stream offset `upto`.
    ToBroker { line: Line, upto: u64 },
    /// Bytes reach the service, up to stream offset `upto`.
    ToService { line: Line, upto: u64 },
    /// The broker detects that the service's end is closed.
    BrokerLearns(Line),
    /// The service detects that the broker's end is closed.
    ServiceLearns { line: Line, reset: bool },
    /// A service's timer fires, unless its deadline is no longer `at`.
    Wake { service: u32, life: u32, at: u64 },
    /// A service ends a turn that batched inputs. In full fidelity, it polls its woken tasks.
    EndTurn { service: u32, life: u32 },
    /// A broker's process starts.
    BrokerStart(u32),
    /// A broker executes queued commands.
    BrokerStep { broker: u32, life: u32 },
    /// A broker checks its blocked commands for timeouts.
    BrokerTick { broker: u32, life: u32 },
    /// An announcer sends a datagram, unless its timer generation is no longer `voice`.
    Announce { broker: u32, voice: u32 },
    /// A fault of the plan begins.
    FaultBegins(u32),
    /// A fault of the plan ends.
    FaultEnds(u32),
    /// A permanent fault begins.
    PermanentFault(u32),
    /// A server is promoted, demoted or retired.
    Planned(Step),
    /// Brokers close the connections that have outlasted their idle timeout.
    CloseIdle,
    /// Hosts outside the fleet send a burst of datagrams.
    Flood(u32),
    /// The attacker of signed announcements sends a datagram.
    Attack,
    /// The simulation checks whether to enter its next phase.
    Look,
}

/// A datagram, shared because thousands of services may receive it.
#[derive(Debug)]
pub(crate) struct Letter {
    pub(crate) from: SocketAddr,
    pub(crate) payload: Bytes,
}

/// A scheduled action of an application.
#[derive(Clone, Debug)]
pub(crate) enum AppEvent {
    /// A handler starts on a delivery.
    Start(u64),
    /// A user-supplied handler runs, and finishes this many microseconds later.
    Act(u64, u64),
    /// A handler finishes.
    Finish(u64),
    /// A producer cancels a send.
    Cancel(u32),
    /// A consumer unsubscribes, or subscribes again.
    Resubscribe(u32),
    /// A list queue handler finishes.
    Handled(u64),
    /// A list queue consumer unsubscribes, or subscribes again.
    Retake(u32),
    /// The caller with this index in `ServicePlan::calls` starts a batch of calls.
    Call(u32),
    /// A request handler finishes.
    Reply(u64),
    /// A listener has processed this many messages.
    Taken(ListenerId, u32),
    /// The listener with this index in `ServicePlan::listens` stops, or starts again.
    Relisten(u32),
    /// *Full only.* A task's timer fires.
    Timer(u64),
}

/// The shared state: time, event queue, randomness, network and observations.
pub(crate) struct Kernel {
    /// True time, in microseconds.
    pub(crate) at: u64,
    pub(crate) plan: Plan,
    pub(crate) extensions: Extensions,
    /// Present if announcements are signed.
    pub(crate) signing: Option<Signing>,
    /// Diagnostics that the oracles have not read yet, each with its service.
    pub(crate) diagnostics: Vec<(u32, Diagnostic)>,
    /// In a run with a crowd: the commands that the oracles have not counted yet, each with its name and its cost, which
    /// is 1 plus the number of commands that its script called.
    pub(crate) costs: Vec<(String, u64)>,
    /// In a run with planned operations: the roles of each broker's servers.
    pub(crate) roles: BTreeMap<u32, Roles>,
    pub(crate) net: Net,
    pub(crate) seen: Vec<Seen>,
    /// A user-supplied application, which replaces the plan's bodies and fates.
    pub(crate) application: Option<Rc<RefCell<dyn Application>>>,
    /// A hash of the bytes that drivers have written. It is kept only for applications that the plan does not describe.
    pub(crate) written: Option<TraceHash>,
    /// Events handled so far.
    pub(crate) events: u64,
    /// The source of randomness for the network.
    pub(crate) network: Rng,
    /// The source of randomness for hosts and handlers.
    pub(crate) hosts: Rng,
    order: Rng,
    queue: BinaryHeap<Reverse<Entry>>,
    sequence: u64,
}

struct Entry {
    at: u64,
    /// Orders simultaneous events. It is random in shuffled runs.
    tie: u64,
    sequence: u64,
    event: Event,
}

impl Entry {
    fn key(&self) -> (u64, u64, u64) {
        (self.at, self.tie, self.sequence)
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

impl Kernel {
    pub(crate) fn new(plan: Plan) -> Self {
        let seed = plan.seed;
        Self {
            at: 0,
            extensions: Extensions::default(),
            signing: None,
            diagnostics: Vec::new(),
            costs: Vec::new(),
            roles: BTreeMap::new(),
            net: Net::default(),
            seen: Vec::new(),
            application: None,
            written: None,
            events: 0,
            network: Rng::new(seed, "network"),
            hosts: Rng::new(seed, "hosts"),
            order: Rng::new(seed, "order"),
            queue: BinaryHeap::new(),
            sequence: 0,
            plan,
        }
    }

    /// Creates a placeholder that is swapped with this kernel while it is lent.
    pub(crate) fn stand_in(&self) -> Self {
        let plan = Plan {
            seed: self.plan.seed,
            knobs: self.plan.knobs.clone(),
            network: self.plan.network.clone(),
            warm_up_ms: self.plan.warm_up_ms,
            heal_at_ms: self.plan.heal_at_ms,
            shuffled: self.plan.shuffled,
            fidelity: self.plan.fidelity,
            partitions: self.plan.partitions,
            ..Plan::default()
        };
        Self::new(plan)
    }

    pub(crate) fn has_permanent_faults(&self) -> bool {
        !self.extensions.permanent_faults.is_empty()
    }

    /// Whether an oracle reads the services' diagnostics.
    pub(crate) fn judges_diagnostics(&self) -> bool {
        let Extensions { replication, planned, .. } = &self.extensions;
        self.has_permanent_faults() || self.signing.is_some() || replication.is_some() || planned.is_some()
    }

    /// How long a topic consumer with a subscribe loop of `period_us` stays subscribed this time.
    ///
    /// An interrupted handler uses no attempt, so after the faults have healed, a handler gets the time to time out.
    pub(crate) fn subscribed_us(&self, period_us: u64) -> u64 {
        let is_healed = period_us > 0 && self.at >= self.plan.heal_at_ms * 1000;
        period_us + if is_healed { self.plan.knobs.handler_timeout_ms * 1000 } else { 0 }
    }

    /// Whether callers still start new calls.
    pub(crate) fn is_calling(&self) -> bool {
        /// Runs with permanent faults have no clock skew, so calls need not cover every minute boundary.
        const PERMANENT_CALLS_MS: u64 = 25_000;
        if self.has_permanent_faults() {
            return self.at < (self.plan.heal_at_ms + PERMANENT_CALLS_MS) * 1000;
        }
        if self.extensions.unequal.is_some() {
            return self.at < self.plan.heal_at_ms * 1000;
        }
        self.plan.is_calling_at(self.at)
    }

    /// How many calls a caller starts at once, if `open` of its calls have not ended.
    pub(crate) fn calls_to_start(&mut self, open: u32) -> u32 {
        let count = self.hosts.between(1, 3) as u32;
        self.extensions.window().map_or(count, |window| count.min(window.saturating_sub(open)))
    }

    /// The current extra delay of the broker's replies, in microseconds.
    pub(crate) fn lateness_us(&self, broker: u32) -> u64 {
        if let Some(SlowdownKind::Late(us)) = self.slowdown(broker) { us } else { 0 }
    }

    /// The time that each command takes while the broker's capacity is capped, in microseconds.
    pub(crate) fn capped_us(&self, broker: u32) -> Option<u64> {
        if let Some(SlowdownKind::Capped(us)) = self.slowdown(broker) { Some(us) } else { None }
    }

    fn slowdown(&self, broker: u32) -> Option<SlowdownKind> {
        self.extensions.unequal.as_ref()?.slowdown(broker, self.at)
    }

    /// The body of a message, as it is stored.
    pub(crate) fn body(&self, item: Item) -> Option<Bytes> {
        if let Some(application) = &self.application {
            return application.borrow().body(item);
        }
        self.plan.work.get(item.0 as usize).map(|work| app::body(item, work))
    }

    /// Schedules an event `us` microseconds from now.
    pub(crate) fn after(&mut self, us: u64, event: Event) {
        self.at(self.at.saturating_add(us), event);
    }

    /// Schedules an event at a true time, or now if that time has passed.
    pub(crate) fn at(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        let tie = if self.plan.shuffled { self.order.next() } else { 0 };
        self.queue.push(Reverse(Entry { at: at.max(self.at), tie, sequence: self.sequence, event }));
    }

    /// The true time of the next event.
    #[cfg(feature = "apps")]
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.queue.peek().map(|Reverse(entry)| entry.at)
    }

    /// Takes the next event and advances the clock to it.
    pub(crate) fn next(&mut self) -> Option<Event> {
        let Reverse(entry) = self.queue.pop()?;
        self.at = entry.at;
        self.events += 1;
        Some(entry.event)
    }

    pub(crate) fn see(&mut self, host: Host, what: What) {
        self.seen.push(Seen { at: self.at, host, what });
    }
}
