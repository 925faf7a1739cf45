//! The driver's side of the job controls: the gates of all subscriptions, and the scripts of handles.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::admitted::Note;
use super::final_records::FinalRecords;
use super::gate::Gate;
use super::io::{Io, Reports, Tag};
use super::pair::RecordBrokers;
use super::pool::{Member, Slots};
use super::script::{Calls, ScriptCall};
use super::{Controlled, Source};
use crate::diagnostic::Diagnostic;
use crate::driver::inbox::{Completions, Ticket};
use crate::driver::message::{Completion, Decision, Queue};
use crate::engine::Engine;
use crate::id::{BrokerId, DeliveryId, OpId, SubId};
use crate::name::fnv1a;
use crate::op::{OpError, Outcome, Prefetch, Sub};
use crate::output::Delivery;
use crate::rng::{Purpose, Rng, Seed};
use crate::sync::Arc;
use crate::time::{Mono, Now};

/// A handle's request to the [`Gates`].
#[derive(Debug)]
pub(crate) enum Request {
    /// The application wants more deliveries.
    Demand,
    Note(DeliveryId, Note),
    /// Answered with [`Completion::Pair`], for this name.
    Pair(Box<str>, Ticket),
    /// Answered with [`Completion::Script`].
    Script(BrokerId, ScriptCall, Ticket),
}

/// Inputs only change state. The commands that follow from them are sent by the next [`advance`](Self::advance).
pub(in crate::driver) struct Gates {
    gates: BTreeMap<SubId, Gate>,
    pools: Vec<Slots>,
    /// The gates of subscriptions that have ended.
    ended: Vec<Gate>,
    records: FinalRecords,
    shared: Shared,
    has_changed: bool,
    deadline: Option<Mono>,
}

/// The parts of an [`Io`].
struct Shared {
    brokers: RecordBrokers,
    has_fleet_changed: bool,
    calls: Calls,
    rng: Rng,
    reports: Reports,
}

impl Shared {
    fn io<'a>(&'a mut self, engine: &'a mut Engine, now: Now) -> Io<'a> {
        let Self { brokers, has_fleet_changed, calls, rng, reports } = self;
        Io { engine, now, brokers, has_fleet_changed: *has_fleet_changed, calls, rng, reports }
    }
}

impl Gates {
    pub(in crate::driver) fn new(engine: &Engine, now: Mono) -> Self {
        let rng = Rng::new(Seed::from_u64(fnv1a(engine.client_name().as_bytes())), Purpose::Jitter);
        let (mut brokers, calls, reports) = (RecordBrokers::default(), Calls::new(), Reports::default());
        brokers.update(engine, now);
        Self {
            gates: BTreeMap::new(),
            pools: Vec::new(),
            ended: Vec::new(),
            records: FinalRecords::default(),
            shared: Shared { brokers, has_fleet_changed: false, calls, rng, reports },
            has_changed: false,
            deadline: None,
        }
    }

    pub(in crate::driver) fn add(
        &mut self,
        engine: &mut Engine,
        (sub, spec): (SubId, Sub),
        Controlled { settings, signals }: Controlled,
        (queue, prefetch): (Arc<Queue>, Prefetch),
    ) {
        if let Some((pool, _)) =
            settings.pool.as_ref().filter(|(pool, _)| !self.pools.iter().any(|of| of.pool().is(pool)))
        {
            self.pools.push(Slots::new(pool.clone()));
        }
        if settings.may_hold() {
            engine.watch_drains(sub);
        }
        engine.track(sub, settings.track);
        let consumer = engine.consumer_name(sub).unwrap_or_default();
        self.gates.insert(sub, Gate::new(Source { sub, spec, consumer, settings, signals }, queue, prefetch));
        self.has_changed = true;
    }

    pub(in crate::driver) fn has_gate(&self, sub: SubId) -> bool {
        self.gates.contains_key(&sub)
    }

    fn gate(&mut self, sub: SubId) -> Option<&mut Gate> {
        let gate = self.gates.get_mut(&sub)?;
        self.has_changed = true;
        Some(gate)
    }

    pub(in crate::driver) fn set_prefetch(&mut self, sub: SubId, prefetch: Prefetch) {
        self.gate(sub).into_iter().for_each(|gate| gate.set_prefetch(prefetch));
    }

    pub(in crate::driver) fn on_delivery(&mut self, engine: &Engine, now: Mono, delivery: Delivery) {
        if let Some(gate) = self.gate(delivery.sub) {
            gate.on_delivery(delivery, engine, now);
        }
    }

    /// Records a decision on an admitted message, and returns the one to give to the engine.
    pub(in crate::driver) fn settle(
        &mut self,
        delivery: DeliveryId,
        decision: Decision,
        has_returned: bool,
    ) -> Decision {
        let mut all = self.gates.values_mut().map(Gate::admitted);
        let Some(admitted) = all.find(|admitted| admitted.contains(delivery)) else { return decision };
        self.has_changed = true;
        admitted.settle(delivery, decision, has_returned, &mut self.records)
    }

    /// Releases one message that a gate holds back, or all of them.
    pub(in crate::driver) fn release(&mut self, engine: &mut Engine, now: Now, sub: SubId, only: Option<DeliveryId>) {
        if let Some(gate) = self.gates.get_mut(&sub) {
            gate.release(|delivery| only.is_none_or(|only| only == delivery), &mut self.shared.io(engine, now));
            self.has_changed = true;
        }
    }

    pub(in crate::driver) fn leave(&mut self, sub: SubId) {
        self.gate(sub).into_iter().for_each(Gate::leave);
    }

    /// Records the running jobs as released. A stopping engine disconnects before it reports the end of a subscription.
    pub(in crate::driver) fn abandon_jobs(&mut self) {
        self.gates.values_mut().for_each(|gate| gate.admitted().abandon(&mut self.records));
        self.has_changed = true;
    }

    pub(in crate::driver) fn remove(&mut self, sub: SubId) {
        self.ended.extend(self.gates.remove(&sub));
        self.has_changed = true;
    }

    pub(in crate::driver) fn on_request(
        &mut self,
        engine: &mut Engine,
        now: Now,
        request: Request,
        completions: &mut Completions<Completion>,
    ) {
        self.has_changed = true;
        match request {
            Request::Demand => {}
            Request::Note(delivery, note) => {
                if let Some(admitted) = self.gates.values_mut().map(Gate::admitted).find(|of| of.contains(delivery)) {
                    admitted.note(delivery, note);
                }
            }
            Request::Pair(name, ticket) => {
                let pair = self.shared.brokers.granting_pair(&name, now.mono);
                completions.push(ticket, Completion::Pair(Box::new((pair, self.shared.rng.next_u64()))));
            }
            Request::Script(broker, call, ticket) => {
                self.shared.io(engine, now).send(broker, call, Tag::Handle(ticket))
            }
        }
    }

    /// Whether an operation is one of the gates' scripts.
    pub(in crate::driver) fn awaits(&self, op: OpId) -> bool {
        self.shared.calls.awaits(op)
    }

    pub(in crate::driver) fn on_done(
        &mut self,
        engine: &mut Engine,
        now: Now,
        op: OpId,
        result: Result<Outcome, OpError>,
    ) {
        self.shared.calls.on_done(engine, now, op, result);
        self.has_changed = true;
    }

    pub(in crate::driver) fn on_fleet_changed(&mut self, engine: &Engine, now: Mono) {
        self.shared.brokers.update(engine, now);
        self.shared.calls.on_fleet_changed();
        (self.shared.has_fleet_changed, self.has_changed) = (true, true);
    }

    /// Why gates cannot start messages.
    pub(in crate::driver) fn faults(&self) -> impl Iterator<Item = &Diagnostic> {
        self.gates.values().filter_map(Gate::fault)
    }

    pub(in crate::driver) fn deadline(&self) -> Option<Mono> {
        self.deadline
    }

    pub(in crate::driver) fn is_due(&self, engine: &Engine, now: Mono) -> bool {
        self.has_changed
            || self.deadline.is_some_and(|at| at <= now)
            || self.gates.values().any(|gate| gate.has_news(engine))
    }

    /// Handles the replies and deadlines so far, starts the messages that may start, and returns new diagnostics.
    pub(in crate::driver) fn advance(
        &mut self,
        engine: &mut Engine,
        now: Now,
        completions: &mut Completions<Completion>,
    ) -> Vec<Diagnostic> {
        // A further pass follows a start, or a call that failed at once. Each part pauses after a failure.
        while self.is_due(engine, now.mono) || self.shared.calls.has_finished() {
            self.take_responses(engine, now, completions);
            self.pass(engine, now);
            let gates = self.gates.values().flat_map(Gate::deadlines);
            let pools = self.pools.iter().filter_map(Slots::opens_at);
            let all = gates.chain(pools).chain(self.shared.brokers.deadlines());
            self.deadline = all.filter(|at| now.mono < *at && *at < Mono::NEVER).min();
        }
        self.shared.reports.take()
    }

    fn take_responses(&mut self, engine: &mut Engine, now: Now, completions: &mut Completions<Completion>) {
        let io = &mut self.shared.io(engine, now);
        while let Some((tag, response)) = io.calls.next_finished() {
            match tag {
                Tag::None => {}
                Tag::Handle(ticket) => completions.push(ticket, Completion::Script(Box::new(response.result))),
                Tag::Records(records) => self.records.on_response(records, &response, io),
                Tag::Gate(sub, tag) => {
                    if let Some(gate) = self.gates.get_mut(&sub) {
                        gate.on_response(tag, &response, &mut self.records, io);
                    }
                }
            }
        }
    }

    fn pass(&mut self, engine: &mut Engine, now: Now) {
        let io = &mut self.shared.io(engine, now);
        self.ended.drain(..).for_each(|gate| gate.close(&mut self.records, io));
        let mut members: Vec<Member> =
            self.gates.values_mut().map(|gate| gate.prepare(&mut self.records, io)).collect();
        members.iter_mut().for_each(|member| member.granted = member.startable);
        self.pools.retain_mut(|slots| {
            let is_member =
                |gate: &Gate| gate.source().settings.pool.as_ref().is_some_and(|(of, _)| of.is(slots.pool()));
            let all = self.gates.values().zip(&mut members);
            let mut own: Vec<_> = all.filter(|(gate, _)| is_member(gate)).map(|(_, member)| member).collect();
            slots.allocate(&mut own, now.mono);
            !own.is_empty()
        });
        let mut has_uncounted = false;
        for (gate, member) in self.gates.values_mut().zip(&members) {
            has_uncounted |= gate.begin(member, &mut self.records, io);
        }
        // A job's final record precedes the first record of its next attempt.
        self.records.flush(io);
        for (gate, member) in self.gates.values_mut().zip(&members) {
            gate.finish(member, has_uncounted, io);
        }
        // A round that needed no reply may have left messages behind.
        self.has_changed = members.iter().any(|member| member.granted > 0);
        self.shared.has_fleet_changed = false;
    }
}
