//! Asks the record brokers whether waiting messages may start.
//!
//! A *round* takes some messages through one step for each kind of limit: permits, then rates per key, then the other
//! rates. In that order, a key over its rate uses no tokens of the others. Each step passes on the messages that it has
//! grants for, and unused tokens of earlier steps are refunded. A consumer has one round at a time.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::io::{GateTag, Io, Tag};
use super::pair::Pair;
use super::permits::Permits;
use super::script::{Fault, Response};
use super::tokens::{Grant, Stock, Tokens};
use super::waiting::Waiting;
use super::{Limit, Source};
use crate::diagnostic::Diagnostic;
use crate::id::{BrokerId, DeliveryId, SubId};
use crate::key::Key;
use crate::time::Mono;

/// The pause after a record broker has become unavailable, and after both have replied with errors.
pub(super) const RETRY: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// Messages are fetched for this much time of a rate.
const LEAD: Duration = Duration::from_millis(100);
/// The most messages in a round.
const ROUND: usize = 256;

/// The limits of one subscription.
pub(super) struct Limiter {
    sub: SubId,
    steps: Vec<(Limit, Step)>,
    round: Option<Round>,
    rounds: u64,
    closed_until: Mono,
    /// How many messages to fetch beyond the running ones. It grows with each grant, and halves with each refusal.
    ahead: usize,
    most_ahead: usize,
    fault: Option<Diagnostic>,
}

enum Step {
    Permits(Permits),
    Tokens(Tokens, Stock),
}

struct Round {
    began: Mono,
    messages: Vec<Waiting>,
    step: usize,
    requests: Vec<Request>,
    /// The requests of this step that have not ended.
    open: usize,
    /// The first request of this step.
    first: usize,
    /// When the last token was asked for.
    tokens_at: Option<Mono>,
}

/// A request to the record pair of one key.
struct Request {
    step: usize,
    key: Key,
    pair: Pair,
    /// The position in `pair` of the broker that is being asked.
    at: usize,
    messages: Vec<DeliveryId>,
    /// The least that a broker has granted so far.
    granted: usize,
    /// The same for spare tokens.
    spare: usize,
    /// What each broker has granted, with the receipt for tokens.
    grants: Vec<(BrokerId, usize, Bytes)>,
    /// The wait of the first refused message. `None` if no broker could decide.
    wait: Option<Duration>,
}

/// The messages that have left a round.
#[derive(Default)]
pub(super) struct Decided {
    /// They may start, with tokens that were asked for at the given time.
    pub(super) passed: Vec<(Vec<Waiting>, Option<Mono>)>,
    /// They wait for another round.
    pub(super) refused: Vec<Waiting>,
    /// They are over the rate of their key for the given time.
    pub(super) postponed: Vec<(Waiting, Duration)>,
}

impl Limiter {
    pub(super) fn new(limits: &[Limit], source: &Source) -> Self {
        let mut steps = Vec::new();
        for limit in limits {
            steps.extend(Permits::new(limit, source).map(|permits| (limit.clone(), Step::Permits(permits))));
            steps.extend(Tokens::new(limit).map(|tokens| (limit.clone(), Step::Tokens(tokens, Stock::default()))));
        }
        steps.sort_by_key(|(_, step)| if let Step::Tokens(of, _) = step { 2 - u8::from(of.is_keyed()) } else { 0 });
        let bounds = steps.iter().filter_map(|(limit, step)| match step {
            Step::Permits(_) => limit.permits().map(|permits| permits as usize),
            Step::Tokens(tokens, _) => (!tokens.is_keyed()).then(|| tokens.within(LEAD)),
        });
        let most_ahead = bounds.min().unwrap_or(usize::MAX);
        let ahead = if most_ahead == usize::MAX { most_ahead } else { 1 };
        Self { sub: source.sub, steps, round: None, rounds: 0, closed_until: Mono(0), ahead, most_ahead, fault: None }
    }

    /// How many messages a round could take, if `used` others hold permits. 0 means that the limits are closed.
    pub(super) fn room(&self, used: usize, io: &Io<'_>) -> usize {
        let now = io.now.mono;
        if !self.steps.is_empty() && (now < self.closed_until || !io.brokers.is_known(now)) {
            return 0;
        }
        self.permits().map(|permits| permits.room(used, now)).fold(ROUND, usize::min)
    }

    pub(super) fn ahead(&self) -> usize {
        self.ahead
    }

    /// Why the last round could not be decided, if the brokers replied with errors.
    pub(super) fn fault(&self) -> Option<&Diagnostic> {
        self.fault.as_ref()
    }

    /// When the current round began.
    pub(super) fn round_began(&self) -> Option<Mono> {
        self.round.as_ref().map(|round| round.began)
    }

    pub(super) fn in_round(&self) -> usize {
        self.round.as_ref().map_or(0, |round| round.messages.len())
    }

    /// The messages of the current round. The caller may remove some.
    pub(super) fn messages_mut(&mut self) -> Option<&mut Vec<Waiting>> {
        self.round.as_mut().map(|round| &mut round.messages)
    }

    /// Starts a round with no more messages than there is [`room`](Self::room) for.
    pub(super) fn begin(&mut self, messages: Vec<Waiting>, used: usize, out: &mut Decided, io: &mut Io<'_>) {
        self.rounds += 1;
        let began = io.now.mono;
        let round = Round { began, messages, step: 0, requests: Vec::new(), open: 0, first: 0, tokens_at: None };
        self.proceed(round, used, out, io);
    }

    /// Sends the requests of the next step that needs any, or ends the round.
    fn proceed(&mut self, mut round: Round, used: usize, out: &mut Decided, io: &mut Io<'_>) {
        while let Some((limit, step)) = self.steps.get_mut(round.step).filter(|_| !round.messages.is_empty()) {
            let ids = || round.messages.iter().map(|message| message.delivery.delivery).collect();
            let mut by_key: BTreeMap<Key, Vec<DeliveryId>> = BTreeMap::new();
            let mut spare = 0;
            match step {
                Step::Permits(permits) if permits.spare(used) >= round.messages.len() => {
                    round.step += 1;
                    continue;
                }
                Step::Permits(permits) => drop(by_key.insert(permits.key().clone(), ids())),
                Step::Tokens(tokens, stock) => {
                    if let Some(asked_at) = stock.take(round.messages.len(), io.now.mono) {
                        round.tokens_at = Some(asked_at);
                        round.step += 1;
                        continue;
                    }
                    spare = if tokens.is_keyed() { 0 } else { stock.reorder(io.now.mono) };
                    for Waiting { delivery, .. } in &round.messages {
                        by_key.entry(limit.tokens_of(delivery)).or_default().push(delivery.delivery);
                    }
                }
            }
            (round.first, round.open) = (round.requests.len(), by_key.len());
            for (key, messages) in by_key {
                let (step, pair, granted) =
                    (round.step, io.brokers.granting_pair(key.as_str(), io.now.mono), messages.len());
                round.requests.push(Request {
                    step,
                    key,
                    pair,
                    at: 0,
                    messages,
                    granted,
                    spare,
                    grants: Vec::new(),
                    wait: None,
                });
                let index = round.requests.len() - 1;
                self.ask_next(&mut round, index, io);
            }
            if round.open > 0 {
                self.round = Some(round);
                return;
            }
            self.end_step(&mut round, out, io);
        }
        self.end_round(round, out, io);
    }

    /// Sends a request to its next broker, or ends it.
    fn ask_next(&mut self, round: &mut Round, index: usize, io: &mut Io<'_>) {
        let request = &round.requests[index];
        let Some(broker) = request.pair.get(request.at).filter(|_| request.granted > 0) else {
            round.open -= 1;
            return;
        };
        let call = match &mut self.steps[request.step].1 {
            Step::Permits(permits) => permits.ask(request.granted),
            Step::Tokens(tokens, _) => {
                round.tokens_at = Some(io.now.mono);
                tokens.ask(&request.key, request.granted, request.spare, request.at > 0)
            }
        };
        io.send(*broker, call, Tag::Gate(self.sub, GateTag::Round(self.rounds, index)));
    }

    pub(super) fn on_response(
        &mut self,
        (number, index): (u64, usize),
        response: &Response,
        used: usize,
        out: &mut Decided,
        io: &mut Io<'_>,
    ) {
        let Some(mut round) = self.round.take_if(|_| number == self.rounds) else { return };
        let request = &mut round.requests[index];
        let (limit, step) = &mut self.steps[request.step];
        let grant = match step {
            Step::Permits(permits) => {
                permits.on_response(response).map(|permits| Grant { tokens: permits, ..Grant::default() })
            }
            Step::Tokens(..) => response.result.as_ref().ok().and_then(Grant::parse),
        };
        match (grant, &response.result) {
            (Some(Grant { tokens, spare, wait, receipt }), _) => {
                request.spare = spare;
                request.wait = if tokens < request.granted { Some(wait) } else { request.wait.or(Some(wait)) };
                request.granted = request.granted.min(tokens);
                request.grants.push((response.broker, tokens, receipt));
                self.fault = None;
            }
            // The other broker decides alone.
            (None, Err(Fault::Refused(refused))) => {
                let message = format!("cannot check the limit {}: {}", limit.name(), refused.error.text());
                let warning = Diagnostic::warning("limit_failed", message)
                    .with_broker(refused.broker.clone())
                    .with_remedy("messages wait while both brokers of the limit fail; run `flota doctor`");
                self.fault = request.grants.is_empty().then(|| warning.clone());
                request.spare = 0;
                io.warn(warning);
            }
            // The pair is about to change.
            (None, _) => (request.granted, request.wait) = (0, None),
        }
        request.at += 1;
        self.ask_next(&mut round, index, io);
        if round.open > 0 {
            self.round = Some(round);
        } else {
            self.end_step(&mut round, out, io);
            self.proceed(round, used, out, io);
        }
    }

    /// Removes the messages that the step has no grants for.
    fn end_step(&mut self, round: &mut Round, out: &mut Decided, io: &mut Io<'_>) {
        let (now, step) = (io.now.mono, &mut self.steps[round.step].1);
        // The wait of each message that is over the rate of its key, or `None` for the other refused ones.
        let mut refused: BTreeMap<DeliveryId, Option<Duration>> = BTreeMap::new();
        for request in &round.requests[round.first..] {
            let granted = if request.wait.is_some() { request.granted } else { 0 };
            let rest = request.messages.get(granted..).unwrap_or_default();
            refused.extend(rest.iter().map(|message| (*message, None)));
            match (&mut *step, request.wait) {
                (Step::Permits(permits), wait) => {
                    let is_even = wait.is_some() && request.grants.iter().all(|(_, more, _)| *more == granted);
                    permits.on_asked(granted, request.messages.len(), is_even, io);
                }
                (Step::Tokens(tokens, _), Some(wait)) if tokens.is_keyed() => {
                    let waits = (0..).map(|place| Some(wait.saturating_add(tokens.time_of(place))));
                    refused.extend(rest.iter().copied().zip(waits));
                }
                (Step::Tokens(tokens, _), Some(wait)) if !rest.is_empty() => {
                    self.closed_until = now + wait + tokens.time_of(tokens.places(rest.len()) - 1);
                }
                (Step::Tokens(_, stock), Some(_)) => stock.fill(request.spare),
                (Step::Tokens(..), None) => {}
            }
            if request.wait.is_none() {
                self.closed_until = now + RETRY[usize::from(self.fault.is_some())];
            }
        }
        if self.most_ahead < usize::MAX && refused.values().any(Option::is_none) {
            self.ahead = self.ahead.div_ceil(2);
        }
        for message in round.messages.extract_if(.., |message| refused.contains_key(&message.delivery.delivery)) {
            match refused.get(&message.delivery.delivery) {
                Some(Some(wait)) => out.postponed.push((message, *wait)),
                _ => out.refused.push(message),
            }
        }
        round.step += 1;
    }

    fn end_round(&mut self, round: Round, out: &mut Decided, io: &mut Io<'_>) {
        let has_passed = |id: &&DeliveryId| round.messages.iter().any(|message| message.delivery.delivery == **id);
        for request in round.requests {
            let Step::Tokens(tokens, _) = self.steps[request.step].1 else { continue };
            let used = request.messages.iter().filter(has_passed).count();
            for (broker, granted, receipt) in request.grants.into_iter().filter(|(_, granted, _)| *granted > used) {
                io.send(broker, tokens.refund(&request.key, receipt, granted - used), Tag::None);
            }
        }
        if self.closed_until <= io.now.mono {
            self.ahead = self.ahead.saturating_add(round.messages.len()).min(self.most_ahead);
        }
        out.passed.push((round.messages, round.tokens_at));
    }

    /// Forgets the current round, so that the next flush returns any permits that it was granted.
    pub(super) fn abandon_round(&mut self, io: &mut Io<'_>) {
        if let Some((_, Step::Permits(permits))) = self.round.take().and_then(|round| self.steps.get_mut(round.step)) {
            permits.on_asked(0, 0, false, io);
        }
    }

    pub(super) fn on_renewed(&mut self, step: usize, response: &Response) {
        if let Some((_, Step::Permits(permits))) = self.steps.get_mut(step) {
            permits.on_response(response);
        }
    }

    /// Drops the permits that must not be reused. Returns the name of a limit whose `used` permits have expired.
    pub(super) fn check_permits(&mut self, used: usize, io: &mut Io<'_>) -> Option<&str> {
        let mut expired = None;
        for (limit, step) in &mut self.steps {
            if let Step::Permits(permits) = step
                && !permits.check(used, io)
            {
                expired = Some(Limit::name(limit));
            }
        }
        expired
    }

    /// Renews the `used` permits and returns the others, which stay for a moment if the consumer `lingers`.
    pub(super) fn flush_permits(&mut self, used: usize, lingers: bool, io: &mut Io<'_>) {
        for (at, (_, step)) in self.steps.iter_mut().enumerate() {
            if let Step::Permits(permits) = step {
                permits.flush(used, lingers, || Tag::Gate(self.sub, GateTag::Renewal(at)), io);
            }
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        self.permits().flat_map(Permits::deadlines).chain([self.closed_until])
    }

    fn permits(&self) -> impl Iterator<Item = &Permits> {
        self.steps.iter().filter_map(|(_, step)| if let Step::Permits(permits) = step { Some(permits) } else { None })
    }
}
