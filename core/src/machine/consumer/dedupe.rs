//! A message that is stored twice is handled once: its id is remembered on brokers for a while.
//!
//! A message has two copies when the answer to a send was lost and the message was placed again on another broker, or when
//! its sender sent the same id twice. Before a copy is handed out, the two brokers that a rendezvous hash of the message id
//! names are asked: has another copy been done with, or is one in somebody's hands? The first is acknowledged, the second
//! put away until that somebody's claim would lapse. A claim lasts as long as an entry is safe from being taken over, and
//! is renewed with it: if a consumer dies, its own copy comes again, or the other one.
//!
//! Two brokers, because the usual reason for a second copy is a broker that was away: among those that are left, the second
//! of before is the first. What cannot be asked is handed out: a message is rather handled twice than never.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::streams::partition_of;
use super::{Consumer, Held};
use crate::command::{Arg, By, Command, Eval};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, Route, TopicTag};
use crate::id::{DeliveryId, Slab};
use crate::key;
use crate::mutant::Mutant;
use crate::name::{MessageId, fnv1a};
use crate::op::Verdict;
use crate::output::Delivery;
use crate::reply::Reply;
use crate::script::Script;
use crate::time::Mono;
use crate::topic::expires::has_expired;

/// Message ids in one script.
const IDS: usize = 500;
/// The script's answer for an id that a full broker could not record.
const NOT_RECORDED: i64 = -2;
/// The shortest time between two warnings about unrecorded ids.
const WARNING_PAUSE: Duration = Duration::from_secs(300);

/// What one subscription asks and tells about copies.
#[derive(Debug, Default)]
pub(super) struct Once {
    /// Read, and not handed out yet: by reader and stream, in the order in which they were read.
    held_back: BTreeMap<Spot, Check>,
    reads: u64,
    /// Those nobody has been asked about yet.
    fresh: Vec<Spot>,
    /// Of which copies an answer is awaited, by the number of the question.
    asked: BTreeMap<u32, (u32, Vec<Spot>)>,
    questions: u32,
    /// What the application has in hand.
    handed_out: BTreeMap<DeliveryId, Copy>,
    /// What is to be said to the keepers: of which copy, for how long, and whether the message is done with.
    to_tell: Vec<(Copy, Duration, bool)>,
    /// The earliest time for another `dedupe_degraded` warning.
    next_warning: Mono,
}

/// Reader, stream, and a number that counts up.
type Spot = (u32, u16, u64);

#[derive(Debug)]
struct Check {
    delivery: Delivery,
    /// None if nobody can be asked for it, and it only waits for those before it.
    copy: Option<Copy>,
    /// Answers that are still to come; `UNASKED` before anybody is asked.
    awaited: u8,
    /// The keeper that was asked first.
    best: u32,
    /// Another copy is claimed for so many milliseconds more: by the best keeper that has answered. Two copies may each
    /// have been the first at one of the two, and one of them has to win.
    elsewhere_ms: Option<u64>,
    done: bool,
}

const UNASKED: u8 = u8::MAX;

/// One of the copies of a message.
#[derive(Clone, Debug)]
struct Copy {
    message: MessageId,
    /// The same for a retry of the copy: where it was stored first.
    who: Arc<str>,
}

impl Once {
    /// Holds a delivery back until its message has been asked for, and those before it in its stream. Nobody can be asked if it
    /// has no id that is one, or was sent again by an operator, who knows that it was handled before. False if it need not wait.
    fn hold_back(&mut self, delivery: &Delivery, place: (u32, u16), store: &str) -> bool {
        let field = |name: &[u8]| delivery.batch.field(delivery.index as usize, name);
        let text = |name: &[u8]| field(name).and_then(|text| core::str::from_utf8(text).ok());
        let is_replay = delivery.retry && text(b"attempt") == Some("1");
        // The `id` of a foreign entry is data, which different messages may share.
        let is_foreign = delivery.batch.is_foreign(delivery.index as usize);
        let message = text(b"id").and_then(MessageId::parse).filter(|_| !is_replay && !is_foreign);
        let mut before = self.held_back.range((place.0, place.1, 0)..=(place.0, place.1, u64::MAX));
        if message.is_none() && before.next().is_none() {
            return false;
        }
        let origin = text(b"origin").filter(|_| delivery.retry).map(String::from);
        let origin = origin.unwrap_or_else(|| format!("{}", delivery.entry()));
        let who = format!("{store} {} {origin}", delivery.partition).into();
        self.reads += 1;
        let place = (place.0, place.1, self.reads);
        let check = Check {
            delivery: delivery.clone(),
            copy: message.map(|message| Copy { message, who }),
            awaited: if message.is_some() { UNASKED } else { 0 },
            best: u32::MAX,
            elsewhere_ms: None,
            done: false,
        };
        self.held_back.insert(place, check);
        self.fresh.extend(message.map(|_| place));
        true
    }

    fn on_verdict(&mut self, id: DeliveryId, verdict: &Verdict, window: Duration, safe: Duration) {
        let Some(copy) = self.handed_out.remove(&id) else { return };
        match verdict {
            Verdict::Done | Verdict::Answer(_) => self.to_tell.push((copy, window, true)),
            Verdict::Retry { after, .. } => {
                self.to_tell.push((copy, safe.saturating_add(after.unwrap_or_default()), false));
            }
            // Until it lies among the dead letters it is not done with; another copy may become one, too. And whoever gets
            // what is given back claims it by the same name.
            Verdict::Reject { .. } | Verdict::Release { .. } => {}
        }
    }
}

impl Consumer {
    /// Whether a message that was just read waits until others have been asked for it.
    pub(super) fn hold_back(&mut self, delivery: &Delivery, at: u32, stream: u16, cx: &Cx<'_>) -> bool {
        let (Some(once), Some(reader)) = (&mut self.once, self.readers.get(at)) else { return false };
        !cx.mutant(Mutant::CopiesUnasked) && once.hold_back(delivery, (at, stream), reader.session.identity().copy_id())
    }

    /// Takes out what waits for an answer: of one partition of a reader, or of all.
    pub(super) fn take_held_back(&mut self, of: Option<(u32, u32)>) -> Vec<DeliveryId> {
        let Some(once) = &mut self.once else { return Vec::new() };
        let is_its = |at: u32, stream: u16| of.is_none_or(|of| of == (at, partition_of(stream)));
        let spots: Vec<Spot> = once.held_back.keys().filter(|(at, stream, _)| is_its(*at, *stream)).copied().collect();
        spots.iter().filter_map(|spot| once.held_back.remove(spot)).map(|check| check.delivery.delivery).collect()
    }

    /// A message that blocks its line until its retry has another number now.
    pub(super) fn keep_claim(&mut self, id: DeliveryId, again: DeliveryId) {
        if let Some(once) = &mut self.once
            && let Some(copy) = once.handed_out.remove(&id)
        {
            once.handed_out.insert(again, copy);
        }
    }

    /// The application says what became of a message.
    pub(super) fn note_verdict(&mut self, id: DeliveryId, verdict: &Verdict) {
        if let (Some(once), Some(window)) = (&mut self.once, self.spec.dedupe) {
            once.on_verdict(id, verdict, window, self.spec.claim_idle);
        }
    }

    /// What is in hand is renewed on its broker, and so are the claims.
    pub(super) fn renew_claims(&mut self) {
        let safe = self.spec.claim_idle;
        if let Some(once) = &mut self.once {
            once.to_tell.extend(once.handed_out.values().map(|copy| (copy.clone(), safe, false)));
        }
    }

    /// Asks for what was read, and tells what was settled: one script for each broker and kind.
    pub(super) fn flush_once(&mut self, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Some(once) = &mut self.once else { return };
        let (fresh, told) = (core::mem::take(&mut once.fresh), core::mem::take(&mut once.to_tell));
        let mut tell: BTreeMap<(u32, Duration), Vec<Copy>> = BTreeMap::new();
        for (copy, keep, done) in told {
            let who = if done { "".into() } else { copy.who.clone() };
            for at in self.keepers(copy.message).into_iter().flatten() {
                tell.entry((at, keep)).or_default().push(Copy { message: copy.message, who: who.clone() });
            }
        }
        for ((at, keep), all) in tell {
            all.chunks(IDS).for_each(|some| self.say_once(at, keep, some, Route::Discard, cx));
        }
        let mut ask: BTreeMap<u32, Vec<Spot>> = BTreeMap::new();
        let mut alone = Vec::new();
        for place in fresh {
            let Some(message) = self.check(place).and_then(|check| Some(check.copy.as_ref()?.message)) else {
                continue;
            };
            let keepers = self.keepers(message);
            let awaited = keepers.iter().flatten().count();
            if let Some(check) = self.check(place) {
                check.awaited = u8::try_from(awaited).unwrap_or(0);
                check.best = keepers[0].unwrap_or(u32::MAX);
            }
            if awaited == 0 {
                alone.push(place);
            }
            keepers.into_iter().flatten().for_each(|at| ask.entry(at).or_default().push(place));
        }
        alone.into_iter().for_each(|place| self.let_through(place, hand, cx));
        for (at, places) in ask {
            places.chunks(IDS).for_each(|some| self.ask_once(at, some, cx));
        }
    }

    fn ask_once(&mut self, at: u32, places: &[Spot], cx: &mut Cx<'_>) {
        let copies = places.iter().filter_map(|place| self.check(*place)?.copy.clone());
        let copies: Vec<Copy> = copies.collect();
        let Some(once) = &mut self.once else { return };
        once.questions = once.questions.wrapping_add(1);
        let number = once.questions;
        once.asked.insert(number, (at, places.to_vec()));
        let route = Route::Consumer(self.id, TopicTag::Once(number));
        self.say_once(at, self.spec.claim_idle, &copies, route, cx);
    }

    fn say_once(&self, at: u32, keep: Duration, copies: &[Copy], route: Route, cx: &mut Cx<'_>) {
        let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) else { return };
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let keys = copies.iter().map(|copy| key::once(topic, group, copy.message)).collect();
        let keep = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX).clamp(1, 1 << 50);
        let mut args = alloc::vec![Arg::Int(keep)];
        args.extend(copies.iter().map(|copy| Arg::Text(copy.who.clone())));
        let eval = Eval { script: Script::Once, keys, args };
        cx.effect(Effect::Command { broker, command: Command::Eval(eval.into(), By::Sha1), route });
    }

    /// What a keeper says of some messages, or that it does not say.
    pub(super) fn on_once(
        &mut self,
        number: u32,
        reply: Option<&Reply>,
        hand: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let Some((at, places)) = self.once.as_mut().and_then(|once| once.asked.remove(&number)) else { return };
        let mut answers = reply.and_then(|reply| reply.view().items()).into_iter().flatten();
        for place in places {
            let answer = answers.next().and_then(|answer| answer.as_int());
            if answer == Some(NOT_RECORDED) {
                self.warn_not_recorded(at, cx);
            }
            let Some(check) = self.check(place) else { continue };
            check.awaited = check.awaited.saturating_sub(1);
            check.done |= answer == Some(-1);
            if let Some(ms) = answer.and_then(|ms| u64::try_from(ms).ok())
                && (check.best == at || check.elsewhere_ms.is_none())
            {
                check.elsewhere_ms = Some(ms);
            }
            if check.awaited == 0 {
                self.let_through(place, hand, cx);
            }
        }
    }

    fn warn_not_recorded(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(once) = self.once.as_mut().filter(|once| cx.now.mono >= once.next_warning) else { return };
        once.next_warning = cx.now.mono + WARNING_PAUSE;
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let message = format!("no memory to record message ids: group {group} of {topic} may handle duplicates");
        let broker = self.readers.get(at).map(|reader| reader.session.endpoint().clone());
        let remedy = "raise maxmemory or shorten the deduplication window";
        cx.report(Diagnostic::warning("dedupe_degraded", message).with_broker(broker).with_remedy(remedy));
    }

    /// Hands out what was decided, in the order in which it was read from its stream.
    fn let_through(&mut self, place: Spot, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let (at, stream, _) = place;
        loop {
            let Some(once) = &mut self.once else { return };
            let mut line = once.held_back.range((at, stream, 0)..=(at, stream, u64::MAX));
            let Some((first, Check { awaited: 0, .. })) = line.next() else { return };
            let first = *first;
            let Some(check) = once.held_back.remove(&first) else { return };
            self.decide(check, hand, cx);
        }
    }

    fn decide(&mut self, check: Check, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Check { delivery, copy, done, elsewhere_ms, .. } = check;
        let id = delivery.delivery;
        let wait_ms = elsewhere_ms.unwrap_or(0);
        // It may have expired while others were asked.
        let expired = !done && self.expired_meanwhile(&delivery, hand, cx);
        if self.stop.is_none() && !done && !expired && wait_ms == 0 {
            if let (Some(once), Some(copy)) = (&mut self.once, copy) {
                cx.stats.unchecked += u64::from(elsewhere_ms.is_none());
                once.handed_out.insert(id, copy);
            }
            let place = self.hand_out(delivery, hand.get(id).and_then(|held| held.line), cx);
            if let Some(held) = hand.get_mut(id) {
                held.place = place;
            }
            return;
        }
        // It may have been given back meanwhile.
        let Some(held) = hand.remove(id) else { return };
        if self.stop.is_some() {
            return self.settle(id, &held, Verdict::Release { started: false }, false, cx);
        }
        cx.stats.duplicates += u64::from(done);
        if expired {
            self.tell_expired(1, cx);
        }
        if done || expired || cx.mutant(Mutant::CopyInHandAcked) {
            return self.settle(id, &held, Verdict::Done, false, cx);
        }
        self.put_off(id, &held, Duration::from_millis(wait_ms), cx);
    }

    pub(super) fn expired_meanwhile(&self, delivery: &Delivery, hand: &Slab<DeliveryId, Held>, cx: &Cx<'_>) -> bool {
        let reader = hand.get(delivery.delivery).and_then(|held| self.readers.get(held.reader));
        let expired = |server_ms| has_expired(&delivery.batch, delivery.index as usize, delivery.retry, server_ms);
        reader.is_some_and(|reader| expired(reader.session.server_ms(cx.now.mono)))
            && !cx.mutant(Mutant::ExpiredDelivered)
    }

    /// The two brokers that know of a message, the better one first; as many as are there.
    fn keepers(&self, message: MessageId) -> [Option<u32>; 2] {
        let hash = fnv1a(&message.0).rotate_left(32);
        let mut best: [Option<(u64, Reverse<i64>, u32)>; 2] = [None, None];
        for (reader, at) in self.readers.indexed().filter(|(reader, _)| reader.session.is_ready()) {
            let share = fnv1a(&(fnv1a(reader.session.identity().store_id().as_bytes()) ^ hash).to_le_bytes());
            // A clone has its original's share. The older server has the current claims, and must win in every process.
            let weight = (share, Reverse(reader.session.started_ms()), at);
            if best[0].is_none_or(|first| weight > first) {
                best = [Some(weight), best[0]];
            } else if best[1].is_none_or(|second| weight > second) {
                best[1] = Some(weight);
            }
        }
        best.map(|keeper| keeper.map(|(.., at)| at))
    }

    fn check(&mut self, place: Spot) -> Option<&mut Check> {
        self.once.as_mut()?.held_back.get_mut(&place)
    }
}
