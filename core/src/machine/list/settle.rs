//! What became of messages in hand, until their broker has heard it; and holding them until then.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::consumer::{Consumer, Held, Place};
use super::lease::Lease;
use super::reader::Reader;
use crate::command::list::OnList;
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, Effect, ListTag, Route};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;
use crate::session::Stop;

/// Messages that one command is about.
const EACH: usize = 256;

/// What is to become of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// It is done, and goes.
    Done,
    /// It goes back to the queue, to be taken next.
    Back,
    /// It comes again after a while.
    Later(Duration),
    /// Nobody is to handle it: it lies with others of that kind until somebody looks at them.
    Rejected,
}

/// What a broker is to hear of a message.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) what: What,
    pub(super) place: Place,
    /// Who wants to know what came of it.
    pub(super) told: Option<DeliveryId>,
    /// It was said before, and no answer came.
    again: bool,
}

impl Consumer {
    /// The application has let go of a message.
    pub(super) fn let_go(&mut self, id: DeliveryId, held: Held, what: What, tell: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(held.reader as usize) else { return };
        reader.held -= 1;
        self.credit.on_settled();
        if let Some(window) = &mut self.window {
            window.on_settled(held.bytes, cx.now.mono);
        }
        let counter = match what {
            What::Done => &mut cx.stats.acked,
            What::Back => &mut cx.stats.released,
            What::Later(_) => &mut cx.stats.deferred,
            What::Rejected => &mut cx.stats.dead,
        };
        *counter += 1;
        let told = tell.then_some(id);
        let result = match held.place {
            Place::Gone => Settled::Fenced,
            Place::Here(_) if what == What::Done => Settled::Ok,
            place => return reader.words.push_back(Word::new(what, place, told)),
        };
        tell_of(told, result, cx);
    }

    /// What is left with readers whose data set has moved goes to those that read it elsewhere. A message that lies only here
    /// goes to any broker when its own is gone, or when there is no time to wait for that: the queue is read there, too.
    pub(super) fn unite(&mut self, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for from in 0..self.readers.len() {
            let is_left =
                |reader: &&Reader| !reader.session.is_ready() && (reader.held > 0 || !reader.words.is_empty());
            let Some(left) = self.readers.get(from).filter(is_left) else { continue };
            let is_gone = left.broker.is_none();
            let is_twin = |reader: &Reader| {
                reader.session.is_ready() && left.session.identity().shares_store(reader.session.identity())
            };
            let twin = self.readers.iter().position(is_twin).filter(|_| left.has_moved(cx.now.mono));
            let is_urgent = self.stop == Some(Stop::Closing);
            let other = self.readers.iter().position(|reader| reader.session.is_ready() && (is_gone || is_urgent));
            if let Some(to) = twin.or(other)
                && let Ok([left, reader]) = self.readers.get_disjoint_mut([from, to])
            {
                let moves = |word: &Word| twin.is_some() || matches!(word.place, Place::Here(_));
                let words = core::mem::take(&mut left.words).into_iter();
                let (moved, rest): (VecDeque<Word>, VecDeque<Word>) = words.partition(moves);
                left.words = rest;
                reader.words.extend(moved);
                if twin.is_some() {
                    reader.held += core::mem::take(&mut left.held);
                    reader.sweep.apart |= left.sweep.apart;
                    let (from, to) = (u32::try_from(from).unwrap_or(u32::MAX), u32::try_from(to).unwrap_or(u32::MAX));
                    let moved = hand.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == from);
                    moved.for_each(|(_, held)| held.reader = to);
                }
            }
            if is_gone {
                self.stop_telling(from, cx);
            }
        }
    }

    /// Tells brokers what they have not heard yet.
    pub(super) fn speak(&mut self, cx: &mut Cx<'_>) {
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            let Some(reader) = self.readers.get_mut(at as usize).filter(|reader| reader.session.is_ready()) else {
                continue;
            };
            // First of all: a read that hangs must not take anything after its names were looked through.
            if let (Some(lost), Some(broker)) = (reader.session.take_stale_client(), reader.broker)
                && lost.is_of(reader.session.identity().run_id())
            {
                cx.effect(Effect::Command { broker, command: Command::Kill(lost.id), route: Route::Discard });
            }
            let (mut done, mut back, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
            for word in core::mem::take(&mut reader.words) {
                match word.what {
                    What::Done if word.told.is_none() => done.push(word),
                    What::Back if word.told.is_none() => back.push(word),
                    What::Rejected if word.told.is_none() => rejected.push(word),
                    _ => self.say(at, alloc::vec![word], cx),
                }
            }
            // Taken last, it goes back first: what is oldest is to be taken next.
            back.reverse();
            back.sort_by_key(|word: &Word| core::cmp::Reverse(word.number()));
            for mut words in [done, back, rejected] {
                while !words.is_empty() {
                    let rest = words.split_off(words.len().min(EACH));
                    self.say(at, core::mem::replace(&mut words, rest), cx);
                }
            }
        }
    }

    /// Says the same of several messages in one command.
    fn say(&mut self, at: u32, words: Vec<Word>, cx: &mut Cx<'_>) {
        let Some(what) = words.first().map(|word| word.what) else { return };
        let another = if let What::Later(_) = what { Some(self.leases.another_id()) } else { None };
        let held = words.iter().flat_map(|word| word.names()).map(|lease| self.leases.key(*lease, &self.spec));
        let bodies = words.iter().filter_map(|word| match &word.place {
            Place::Here(body) => Some(Arg::Bytes(body.clone())),
            Place::There(_) | Place::Gone => None,
        });
        let list = &self.spec.list;
        let to = |list: Key| {
            let keys = core::iter::once(list).chain(held.clone()).collect();
            Eval { script: Script::ListBack, keys, args: bodies.clone().collect() }
        };
        let command = match what {
            What::Done => Command::List(OnList::Delete(held.collect())),
            What::Back => Command::Eval(to(list.queue().clone()).into(), By::Sha1),
            What::Rejected => Command::Eval(to(list.rejected()).into(), By::Sha1),
            What::Later(delay) => {
                let ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX).min(1 << 50);
                let bell = another.map(|id| list.bell(id));
                let keys = core::iter::once(list.delayed().clone()).chain(bell).chain(held).collect();
                let args = [Arg::Int(ms), Arg::Word("back")].into_iter().chain(bodies).collect();
                Command::Eval(Eval { script: Script::ListDelay, keys, args }.into(), By::Sha1)
            }
        };
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        reader.commands = reader.commands.wrapping_add(1);
        let number = reader.commands;
        reader.said.insert(number, words);
        self.command(at, command, ListTag::Said(number), cx);
    }

    pub(super) fn on_said(&mut self, at: u32, number: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(words) = reader.said.remove(&number) else { return };
        let result = match reply {
            // It refuses everything for now, and is told again when it does not.
            Reply::Error(error) if error.class().is_transient() => return reader.words.extend(words),
            Reply::Error(error) => {
                let (broker, error) = (reader.session.endpoint().clone(), error.text().to_string());
                let what = "settling messages of a list queue";
                let warning = Warning::Refused { broker, what, error: error.clone() };
                cx.event(Event::Warning(warning.into()));
                Settled::Lost(error)
            }
            // How many there were; or what a delay says.
            reply if took_effect(reply.view()) => Settled::Ok,
            _ => Settled::Fenced,
        };
        let server_ms = reader.session.server_ms(cx.now.mono);
        for word in words {
            // Nobody may have taken it meanwhile: it was done when it was said first.
            let is_done = word.again && word.names().last().is_some_and(|name| name.holds_at(server_ms));
            tell_of(word.told, if is_done { Settled::Ok } else { result.clone() }, cx);
        }
    }

    /// Nobody will hear what came of verdicts there.
    pub(super) fn stop_telling(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let words = reader.words.iter_mut().chain(reader.said.values_mut().flatten());
        for delivery in words.filter_map(|word| word.told.take()) {
            let result = Settled::Lost("the broker left the fleet".into());
            cx.event(Event::Settled { delivery, result });
        }
    }

    /// Gives every message in hand a later name, so that nobody takes it for a dead consumer's.
    pub(super) fn prolong(&mut self, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        self.forget_overdue_words(cx);
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            self.prolong_at(at, hand, cx);
        }
    }

    /// A broker that is away for longer than a message is held gives that to others when it is back: there is nothing to say
    /// any more.
    fn forget_overdue_words(&mut self, cx: &mut Cx<'_>) {
        for reader in self.readers.iter_mut().filter(|reader| reader.broker.is_none()) {
            let server_ms = reader.session.server_ms(cx.now.mono);
            let is_over = |word: &Word| word.names().last().is_some_and(|name| !name.holds_at(server_ms));
            let (over, rest): (VecDeque<Word>, _) = core::mem::take(&mut reader.words).into_iter().partition(is_over);
            reader.words = rest;
            over.into_iter().for_each(|word| tell_of(word.told, Settled::Lost("the broker left the fleet".into()), cx));
        }
    }

    /// … what lies on one broker.
    pub(super) fn prolong_at(&mut self, at: u32, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at as usize).filter(|reader| reader.session.is_ready() && reader.held > 0)
        else {
            return;
        };
        if cx.mutant(Mutant::ListNotProlonged) {
            return;
        }
        let (server_ms, apart) = (reader.session.server_ms(cx.now.mono), reader.holds_apart());
        // All names of a message are in one command: its answer says whether it was found under any.
        let mut commands: Vec<Vec<(DeliveryId, Lease, Lease)>> = Vec::new();
        for (id, held) in hand.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == at) {
            let Place::There(names) = &mut held.place else { continue };
            let Some(later) = names.last().map(|name| name.prolonged(server_ms, apart)) else { continue };
            let pairs = names.iter().map(|name| (id, *name, later));
            match commands.last_mut().filter(|pairs| pairs.len() + names.len() <= EACH) {
                Some(last) => last.extend(pairs),
                None => commands.push(pairs.collect()),
            }
            names.push(later);
        }
        for pairs in commands {
            let key = |name| self.leases.key(name, &self.spec);
            let keys = pairs.iter().flat_map(|(_, name, later)| [key(*name), key(*later)]).collect();
            let eval = Eval { script: Script::ListHold, keys, args: Vec::new() };
            let Some(reader) = self.readers.get_mut(at as usize) else { return };
            reader.commands = reader.commands.wrapping_add(1);
            let number = reader.commands;
            reader.prolonging.insert(number, pairs.iter().map(|(id, _, later)| (*id, *later)).collect());
            self.command(at, Command::Eval(eval.into(), By::Sha1), ListTag::Prolonged(number), cx);
        }
    }

    /// Which messages have their later names. One that was found under none of its names is somebody else's.
    pub(super) fn on_prolonged(
        &mut self,
        at: u32,
        number: u32,
        reply: &Reply,
        hand: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(pairs) = reader.prolonging.remove(&number) else { return };
        let Some(kept) = reply.view().items() else { return };
        let mut gone = Vec::new();
        for ((id, later), kept) in pairs.into_iter().zip(kept) {
            let Some(Place::There(names)) = hand.get_mut(id).map(|held| &mut held.place) else { continue };
            if kept.as_int() == Some(1) {
                // By its place: the server's clock may have been set back since it had the others.
                let at = names.iter().rposition(|name| *name == later).unwrap_or(0);
                names.drain(..at);
                gone.retain(|other| *other != id);
            } else if names.last() == Some(&later) && names.len() > 1 {
                gone.push(id);
            }
        }
        gone.dedup();
        for delivery in gone {
            if let Some(held) = hand.get_mut(delivery) {
                held.place = Place::Gone;
                cx.stats.fenced += 1;
                cx.event(Event::Fenced { sub: self.id, delivery });
            }
        }
    }
}

impl Word {
    pub(super) fn new(what: What, place: Place, told: Option<DeliveryId>) -> Self {
        Self { what, place, told, again: false }
    }

    /// The same once more: its answer never came.
    pub(super) fn repeated(self) -> Self {
        Self { again: true, ..self }
    }

    fn names(&self) -> &[Lease] {
        match &self.place {
            Place::There(names) => names,
            Place::Here(_) | Place::Gone => &[],
        }
    }

    fn number(&self) -> u64 {
        self.names().first().map_or(0, |name| name.number)
    }
}

/// Whether the answer says that a message was where it was looked for.
fn took_effect(answer: View<'_>) -> bool {
    let word = answer.items().and_then(|mut items| items.next()).and_then(View::as_str);
    answer.as_int().is_some_and(|count| count > 0) || word == Some("ok")
}

pub(super) fn tell_of(told: Option<DeliveryId>, result: Settled, cx: &mut Cx<'_>) {
    if let Some(delivery) = told {
        cx.event(Event::Settled { delivery, result });
    }
}
