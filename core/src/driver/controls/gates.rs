//! The driver's side of the job controls: the gates of all subscriptions, and the scripts of handles.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use smallvec::SmallVec;

use super::GateSource;
use super::admission::{Admission, Context, Fate, Output};
use super::gate::Gate;
use super::io::{Io, Reports, Tag};
use super::pair::RecordBrokers;
use super::polls::Polls;
use super::script::Calls;
use super::tracking::FinalRecords;
use crate::diagnostic::Diagnostic;
use crate::driver::inbox::Completions;
use crate::driver::message::{Completion, ControlRequest, Decision, Note, Pair, Queue};
use crate::driver::settings::Controlled;
use crate::engine::Engine;
use crate::id::{DeliveryId, OpId, SubId};
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{OpError, Order, Outcome, Prefetch, Sub};
use crate::output::Delivery;
use crate::rng::{Purpose, Rng, Seed};
use crate::sync::Arc;
use crate::time::{Mono, Now};

/// Inputs only change state. The commands that follow from them are sent by the next [`advance`](Self::advance).
pub(in crate::driver) struct Gates {
    gates: BTreeMap<SubId, Gate>,
    admission: Admission,
    /// The gates of subscriptions that have ended.
    ended: Vec<Gate>,
    records: FinalRecords,
    polls: Polls,
    shared: Shared,
    has_changed: bool,
    deadline: Option<Mono>,
}

/// The parts of an [`Io`] and of a [`Context`].
struct Shared {
    brokers: RecordBrokers,
    has_fleet_changed: bool,
    has_new_view: bool,
    calls: Calls,
    rng: Rng,
    mutant: Option<Mutant>,
    outputs: Vec<Output>,
    reports: Reports,
}

impl Shared {
    fn io<'a>(&'a mut self, engine: &'a mut Engine, now: Now) -> Io<'a> {
        let Self { brokers, has_fleet_changed, calls, reports, .. } = self;
        Io { engine, now, brokers, has_fleet_changed: *has_fleet_changed, calls, reports }
    }

    fn context(&mut self, now: Mono) -> Context<'_> {
        let (have_brokers_changed, mutant) = (self.has_fleet_changed || self.has_new_view, self.mutant);
        let Self { brokers, rng, outputs, .. } = self;
        Context { now, brokers, have_brokers_changed, rng, mutant, outputs }
    }
}

impl Gates {
    pub(in crate::driver) fn new(engine: &Engine, now: Mono) -> Self {
        let rng = Rng::new(Seed::from_u64(fnv1a(engine.client_name().as_bytes())), Purpose::Jitter);
        let (mut brokers, calls, reports) = (RecordBrokers::default(), Calls::default(), Reports::default());
        let mutant = Mutant::CONTROLS.iter().copied().find(|mutant| engine.is_mutant(*mutant));
        brokers.update(engine, now);
        Self {
            gates: BTreeMap::new(),
            admission: Admission::new(engine.client_name()),
            ended: Vec::new(),
            records: FinalRecords::default(),
            polls: Polls::default(),
            shared: Shared {
                brokers,
                has_fleet_changed: false,
                has_new_view: false,
                calls,
                rng,
                mutant,
                outputs: Vec::new(),
                reports,
            },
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
        self.admission.add(sub, &settings);
        let tenancy = settings.tenancy(spec.order == Order::Partition || engine.is_mutant(Mutant::TenantsShareQueue));
        tenancy.iter().for_each(|tenancy| engine.set_tenancy(sub, tenancy.clone()));
        if settings.may_hold() {
            engine.watch_drains(sub);
        }
        engine.track(sub, settings.track);
        if settings.tasks.as_ref().is_some_and(|table| table.is_named()) {
            engine.expect_named_tasks(sub);
        }
        let consumer = engine.consumer_name(sub).unwrap_or_default();
        self.gates
            .insert(sub, Gate::new(GateSource { sub, spec, consumer, tenancy, settings, signals }, queue, prefetch));
        self.has_changed = true;
    }

    pub(in crate::driver) fn has_gate(&self, sub: SubId) -> bool {
        self.gates.contains_key(&sub)
    }

    pub(in crate::driver) fn has_any_gate(&self) -> bool {
        !self.gates.is_empty()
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
        if let Some(gate) = self.gates.get_mut(&delivery.sub) {
            let queue = if self.admission.has_limits() { gate.queue_of(&delivery, &self.shared.brokers) } else { 0 };
            let needs =
                gate.will_run(&delivery).then(|| self.admission.needs(delivery.sub, queue, |per| per.value(&delivery)));
            let needs = needs.unwrap_or_default();
            gate.on_delivery(delivery, needs, engine, now);
            self.has_changed = true;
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
        self.admission.leave(sub);
    }

    /// Records the running jobs as released. A stopping engine disconnects before it reports the end of a subscription.
    pub(in crate::driver) fn abandon_jobs(&mut self) {
        self.gates.values_mut().for_each(|gate| gate.admitted().abandon(&mut self.records));
        self.has_changed = true;
    }

    pub(in crate::driver) fn remove(&mut self, sub: SubId) {
        self.ended.extend(self.gates.remove(&sub));
        self.admission.remove(sub);
        self.has_changed = true;
    }

    pub(in crate::driver) fn on_request(
        &mut self,
        engine: &mut Engine,
        now: Now,
        request: ControlRequest,
        completions: &mut Completions<Completion>,
    ) {
        self.has_changed = true;
        match request {
            ControlRequest::Demand => {}
            ControlRequest::Note(delivery, note) => self.note(delivery, note),
            ControlRequest::Pair(name, ticket) => {
                let brokers = &self.shared.brokers;
                let pair = if brokers.has_record(&name, now.mono) { brokers.all(&name) } else { Pair::new() };
                completions.push(ticket, Completion::Pair(Box::new((pair, self.shared.rng.next_u64()))));
            }
            ControlRequest::Poll(period, queries, ticket) => self.polls.add(period, queries, ticket, now.mono),
            ControlRequest::Script(broker, call, ticket) => {
                self.shared.io(engine, now).send(broker, call, Tag::Handle(ticket))
            }
        }
    }

    pub(in crate::driver) fn note(&mut self, delivery: DeliveryId, note: Note) {
        if let Some(admitted) = self.gates.values_mut().map(Gate::admitted).find(|of| of.contains(delivery)) {
            admitted.note(delivery, note);
        }
    }

    /// Whether an operation is one of the gates' scripts.
    pub(in crate::driver) fn awaits(&self, op: OpId) -> bool {
        self.shared.calls.awaits(op)
    }

    pub(in crate::driver) fn on_done(&mut self, engine: &Engine, op: OpId, result: Result<Outcome, OpError>) {
        self.shared.calls.on_done(engine, op, result);
        self.has_changed = true;
    }

    pub(in crate::driver) fn on_fleet_changed(&mut self, engine: &Engine, now: Mono) {
        self.shared.brokers.update(engine, now);
        (self.shared.has_fleet_changed, self.has_changed) = (true, true);
    }

    /// Why gates cannot start messages.
    pub(in crate::driver) fn faults(&self) -> impl Iterator<Item = &Diagnostic> {
        self.gates.values().filter_map(|gate| gate.fault(&self.admission))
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
            let all = gates.chain(self.admission.deadlines()).chain(self.shared.brokers.deadlines());
            let all = all.chain(self.polls.deadline());
            self.deadline = all.filter(|at| now.mono < *at && *at < Mono::NEVER).min();
        }
        self.shared.reports.take()
    }

    fn take_responses(&mut self, engine: &mut Engine, now: Now, completions: &mut Completions<Completion>) {
        while let Some((tag, response)) = self.shared.calls.next_finished() {
            let io = &mut self.shared.io(engine, now);
            match tag {
                Tag::None => {}
                Tag::Admission(tags) => {
                    let cx = &mut self.shared.context(now.mono);
                    tags.into_iter().for_each(|tag| self.admission.on_response(tag, &response, cx));
                }
                Tag::Views(store) => {
                    self.shared.has_new_view |= self.shared.brokers.on_surveyed(store, &response, now.mono);
                }
                Tag::Handle(ticket) => completions.push(ticket, Completion::Script(Box::new(response.result))),
                Tag::Poll(batch) => {
                    let ended = self.polls.on_reply(batch, response.result.as_ref().ok());
                    ended.into_iter().for_each(|(ticket, answers)| completions.push(ticket, answers));
                }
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
        for (store, broker, call) in self.shared.brokers.survey(self.admission.has_limits(), now.mono) {
            self.shared.io(engine, now).send(broker, call, Tag::Views(store));
        }
        for (broker, command, batch) in self.polls.poll_commands(now.mono) {
            self.shared.io(engine, now).send(broker, command, Tag::Poll(batch));
        }
        self.admission.expire(&mut self.shared.context(now.mono));
        self.carry_out(engine, now);
        let io = &mut self.shared.io(engine, now);
        self.ended.drain(..).for_each(|gate| gate.close(&mut self.records, io));
        for (sub, gate) in &mut self.gates {
            let brokers = io.brokers;
            gate.prepare(|| self.admission.is_open(*sub, brokers, now.mono), &mut self.records, io);
        }
        let mut offers: SmallVec<_, 2> = self.gates.values().map(|gate| gate.offer(now.mono)).collect();
        let mut plans = self.admission.decide(&mut offers, &mut self.shared.context(now.mono));
        drop(offers);
        self.carry_out(engine, now);
        let has_moved = plans.iter().flat_map(|plan| &plan.fates).any(|fate| !matches!(fate, Fate::Reserve));
        let (io, mut has_uncounted, mut has_more) = (&mut self.shared.io(engine, now), false, false);
        for (gate, plan) in self.gates.values_mut().zip(&mut plans) {
            has_uncounted |= gate.follow(plan, &mut self.records, io);
        }
        // A job's final record precedes the first record of its next attempt.
        self.records.flush(io);
        for (gate, plan) in self.gates.values_mut().zip(&plans) {
            has_more |= gate.finish(plan, has_uncounted, io);
        }
        // An offer has only some of the messages.
        self.has_changed = has_moved && has_more;
        (self.shared.has_fleet_changed, self.shared.has_new_view) = (false, false);
    }

    /// Acts on the outputs of the admission.
    fn carry_out(&mut self, engine: &mut Engine, now: Now) {
        for output in core::mem::take(&mut self.shared.outputs) {
            let io = &mut self.shared.io(engine, now);
            match output {
                Output::Call(broker, call, tags) => io.send(broker, call, Tag::Admission(tags)),
                Output::Warning(warning) => io.warn(warning),
                Output::PermitsLost(of, name) => {
                    self.gates.values_mut().for_each(|gate| gate.on_permits_lost(of, &name, &mut self.records, io));
                }
            }
        }
    }
}
