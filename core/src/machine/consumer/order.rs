//! The order in which messages are handed out, and how many of one kind at a time.
//!
//! Entries come from a broker in the order of their stream. Where that is to be the order of handling, too, each belongs to a
//! *line*: that of its key, or of its partition. The first of a line is handed out, the others wait here until it is
//! settled. What waits is in hand like everything else: it takes credit, and a consumer that ends gives it back.
//!
//! A retry that blocks stays in its place: nothing of its line passes it. It is handed out again when its time has come, and
//! only then is the attempt written down on the broker, so that one that crashes its consumer counts once.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::exclusive::Standing;
use super::streams::partition_of;
use super::{Consumer, Held, Task};
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, TopicTag};
use crate::id::{DeliveryId, Slab};
use crate::key;
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{Order, Retry, Settled, Verdict};
use crate::output::{Delivery, Event};
use crate::script::Script;

/// Messages that are handled one after the other, or so many at a time. Two keys of one hash share a line: they wait for
/// each other, and nothing else comes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line {
    reader: u32,
    partition: u32,
    key: u64,
}

impl Line {
    /// The same line, where its data set is read now.
    pub(super) fn moved_to(self, reader: u32) -> Self {
        Self { reader, ..self }
    }
}

/// Messages in hand that nobody has been given yet.
#[derive(Debug, Default)]
pub(super) struct Lines {
    lines: BTreeMap<Line, Queue>,
    /// Messages that wait in all of these queues.
    waiting: usize,
    /// Retries that block until their time.
    resting: BTreeMap<DeliveryId, Delivery>,
    /// What the application has, where a retry must be able to hand it out again.
    out: BTreeMap<DeliveryId, Delivery>,
}

/// Where a message in hand is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// With the application.
    Out,
    /// With nobody until it is known that no other copy of it was handled.
    Asked,
    /// Behind others of its line.
    Waiting,
    /// At the head of its line, until its retry is due.
    Resting,
}

/// What a retry does to a message whose order matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stays {
    /// It makes room for others.
    No,
    /// It is handed out again here.
    Here,
    /// It is handed out again by whoever has the partition next.
    WithNextOwner,
}

#[derive(Debug, Default)]
struct Queue {
    /// Of the line with the application.
    out: u32,
    waiting: VecDeque<Delivery>,
}

impl Lines {
    /// Joins the line. What comes back may be handed out at once.
    fn enter(&mut self, line: Line, delivery: Delivery, most: u32) -> Option<Delivery> {
        let queue = self.lines.entry(line).or_default();
        if queue.out < most {
            queue.out += 1;
            return Some(delivery);
        }
        queue.waiting.push_back(delivery);
        self.waiting += 1;
        None
    }

    /// One that was handed out is done with. The next, if there is one and its turn has come.
    fn leave(&mut self, line: Line, most: u32) -> Option<Delivery> {
        let queue = self.lines.get_mut(&line)?;
        // Two readers of one data set may have handed out as many each.
        let next = if queue.out > most { None } else { queue.waiting.pop_front() };
        self.waiting -= usize::from(next.is_some());
        if next.is_none() {
            queue.out = queue.out.saturating_sub(1);
            if queue.out == 0 {
                self.lines.remove(&line);
            }
        }
        next
    }

    /// A data set is read by another reader from now on, which may have read some of it already.
    pub(super) fn move_all(&mut self, from: u32, to: u32) {
        let moving: Vec<Line> = self.lines.keys().filter(|line| line.reader == from).copied().collect();
        for line in moving {
            let Some(mut queue) = self.lines.remove(&line) else { continue };
            let there = self.lines.entry(line.moved_to(to)).or_default();
            there.out += queue.out;
            // What was read first goes first.
            queue.waiting.append(&mut there.waiting);
            there.waiting = queue.waiting;
        }
    }

    /// How many wait behind others.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn waiting(&self) -> usize {
        assert_eq!(self.waiting, self.lines.values().map(|queue| queue.waiting.len()).sum::<usize>());
        self.waiting
    }

    /// Messages that a free handler cannot take: they wait for their turn or for their retry.
    pub(super) fn blocked(&self) -> u32 {
        u32::try_from(self.waiting + self.resting.len()).unwrap_or(u32::MAX)
    }

    /// Takes out what nobody has been given: of one partition of a reader, or of all.
    fn take(&mut self, of: Option<(u32, u32)>, hand: &Slab<DeliveryId, Held>) -> Vec<DeliveryId> {
        let is_its = |reader, partition| of.is_none_or(|of| of == (reader, partition));
        let mut taken = Vec::new();
        for (_, queue) in self.lines.iter_mut().filter(|(line, _)| is_its(line.reader, line.partition)) {
            taken.extend(queue.waiting.drain(..).map(|delivery| delivery.delivery));
        }
        self.waiting -= taken.len();
        let resting = self.resting.keys().copied();
        let resting =
            resting.filter(|id| hand.get(*id).is_some_and(|held| is_its(held.reader, partition_of(held.stream))));
        let resting: Vec<DeliveryId> = resting.collect();
        for id in &resting {
            self.resting.remove(id);
        }
        taken.extend(resting);
        taken
    }
}

impl Consumer {
    /// The line that a message belongs to; none if it waits for nobody.
    pub(super) fn line_of(&self, reader: u32, partition: u32, key: Option<&[u8]>) -> Option<Line> {
        let key = match (self.spec.order, self.spec.per_key) {
            (Order::Partition, _) => 0,
            (Order::Key, _) | (Order::None, Some(_)) => fnv1a(key?),
            (Order::None, None) => return None,
        };
        Some(Line { reader, partition, key })
    }

    /// Whether entries may have to wait for others of their line.
    pub(super) fn has_lines(&self) -> bool {
        self.spec.order != Order::None || self.spec.per_key.is_some()
    }

    /// Gives a message to the application, or keeps it until its turn has come. Where it is now.
    pub(super) fn hand_out(&mut self, delivery: Delivery, line: Option<Line>, cx: &mut Cx<'_>) -> Place {
        let now = match line {
            Some(line) => self.lines.enter(line, delivery, self.most_of_a_line(cx)),
            None => Some(delivery),
        };
        let Some(delivery) = now else { return Place::Waiting };
        self.give(delivery, cx);
        Place::Out
    }

    /// How many of a line may be with the application at once.
    fn most_of_a_line(&self, cx: &Cx<'_>) -> u32 {
        let one = self.spec.order != Order::None && !cx.mutant(Mutant::NextAtOnce);
        if one { 1 } else { self.spec.per_key.unwrap_or(u32::MAX).max(1) }
    }

    fn give(&mut self, delivery: Delivery, cx: &mut Cx<'_>) {
        if self.spec.retry == Retry::Block || self.spec.order != Order::None {
            self.lines.out.insert(delivery.delivery, delivery.clone());
        }
        cx.event(Event::Delivery(delivery));
    }

    /// A message that was given to the application is settled: the next of its line goes out.
    pub(super) fn next_in_line(&mut self, line: Option<Line>, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let most = self.most_of_a_line(cx);
        while let Some(next) = line.and_then(|line| self.lines.leave(line, most)) {
            if self.drop_expired(&next, hand, cx) {
                continue;
            }
            if let Some(held) = hand.get_mut(next.delivery) {
                held.place = Place::Out;
            }
            return self.give(next, cx);
        }
    }

    /// What waited for its turn, or for its retry, may have expired meanwhile: then nobody is given it. Whether that is so.
    fn drop_expired(&mut self, delivery: &Delivery, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) -> bool {
        let id = delivery.delivery;
        if !self.expired_meanwhile(delivery, hand, cx) {
            return false;
        }
        let Some(held) = hand.remove(id) else { return false };
        self.note_verdict(id, &Verdict::Done);
        self.settle(id, &held, Verdict::Done, false, cx);
        self.tell_expired(1, cx);
        true
    }

    /// Gives back what nobody was given: of a partition, or of all.
    pub(super) fn give_back_waiting(
        &mut self,
        of: Option<(u32, u32)>,
        lost: bool,
        hand: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let mut all = self.lines.take(of, hand);
        all.extend(self.take_held_back(of));
        for id in all {
            let Some(mut held) = hand.remove(id) else { continue };
            held.fenced |= lost;
            let rests = held.place == Place::Resting;
            let verdict = Verdict::Release { started: held.started };
            self.note_verdict(id, &verdict);
            self.settle(id, &held, verdict, false, cx);
            if rests {
                self.next_in_line(held.line, hand, cx);
            }
        }
    }

    /// What a verdict means for the message's place.
    pub(super) fn stays(&mut self, id: DeliveryId, held: &Held, verdict: &Verdict, cx: &Cx<'_>) -> Stays {
        let blocks = self.spec.retry == Retry::Block && !cx.mutant(Mutant::BlockPasses);
        let retries = matches!(verdict, Verdict::Retry { .. }) && blocks;
        // Nobody else can have it, and what is behind it must not pass it.
        let ordered = held.line.is_some() && self.spec.order != Order::None;
        let back = matches!(verdict, Verdict::Release { .. }) && ordered;
        let counts = !matches!(verdict, Verdict::Release { started: false });
        let last = counts && held.attempt >= self.spec.max_deliveries;
        if !(retries || back) || last || held.fenced {
            self.lines.out.remove(&id);
            return Stays::No;
        }
        let reader = self.readers.get(held.reader);
        let ours = reader.is_some_and(|reader| reader.standing(held.stream) == Standing::Ours);
        if self.stop.is_none() && ours {
            return Stays::Here;
        }
        self.lines.out.remove(&id);
        if retries { Stays::WithNextOwner } else { Stays::No }
    }

    /// Keeps a message in hand until its retry is due, or for a moment if it was given back: to whoever gives everything back
    /// it would come at once, and again. Its line waits for it.
    pub(super) fn rest_in_place(
        &mut self,
        id: DeliveryId,
        held: Held,
        verdict: &Verdict,
        tell: bool,
        hand: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let Some(mut delivery) = self.lines.out.remove(&id) else { return };
        let (after, counts) = match verdict {
            Verdict::Retry { after, .. } => (after.unwrap_or_else(|| self.retry_delay(held.attempt)), true),
            Verdict::Release { started } => (self.spec.retry_base, *started),
            Verdict::Done | Verdict::Answer(_) | Verdict::Reject { .. } => return,
        };
        let due = cx.now.mono + after;
        let more = u32::from(counts);
        let (deliveries, attempt) = (held.deliveries.saturating_add(more), held.attempt.saturating_add(more));
        // Started means here that it has been handled in vain.
        let again = hand.insert(Held { deliveries, attempt, started: counts, place: Place::Resting, ..held });
        (delivery.delivery, delivery.deliveries, delivery.attempt) = (again, deliveries, attempt);
        self.keep_claim(id, again);
        self.lines.resting.insert(again, delivery);
        self.plan(due, Task::Repeat(again), cx);
        cx.stats.blocked += 1;
        if tell {
            cx.event(Event::Settled { delivery: id, result: Settled::Ok });
        }
    }

    /// The time of a retry that blocks has come.
    pub(super) fn repeat(&mut self, id: DeliveryId, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Some(delivery) = self.lines.resting.remove(&id) else { return };
        let line = hand.get(id).and_then(|held| held.line);
        if self.drop_expired(&delivery, hand, cx) {
            return self.next_in_line(line, hand, cx);
        }
        let Some(held) = hand.get_mut(id) else { return };
        held.place = Place::Out;
        let counts = core::mem::take(&mut held.started);
        let (at, stream, entry, count) = (held.reader, held.stream, held.entry, held.deliveries);
        self.give(delivery, cx);
        if !counts {
            return;
        }
        let Some(reader) = self.readers.get(at) else { return };
        let Some(key) = reader.streams.key(stream).cloned() else { return };
        let (group, me) = (Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone()));
        let partition = partition_of(stream).into();
        let args = alloc::vec![group, me, partition, reader.token(stream), entry.into(), count.into()];
        let keys = alloc::vec![key, key::owners(self.spec.topic.name(), &self.spec.group)];
        self.command(at, Command::Eval(Eval { script: Script::Note, keys, args }.into(), By::Sha1), TopicTag::Note, cx);
    }
}
