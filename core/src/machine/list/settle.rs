//! Settling in-flight messages, and renewing their leases until then.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::consumer::{Consumer, Held, Location};
use super::lease::Lease;
use super::reader::Reader;
use crate::command::list::OnList;
use crate::command::{Arg, Command, Eval};
use crate::effect::{Cx, Effect, ListTag, Route};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;
use crate::session::{Counted, Stop};

/// The maximum number of messages in one command.
const MAX_SETTLEMENTS: usize = 256;

/// How a message is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Delete the message.
    Done,
    /// Return the message to the front of the queue.
    Release,
    /// Deliver the message again after this delay.
    Retry(Duration),
    /// Move the message to the list of rejected messages. Only Flota uses that list: `@imqueue/core` counts no
    /// deliveries and has no dead letters.
    Rejected,
}

impl Action {
    fn outcome(self) -> Option<Counted> {
        match self {
            Self::Done => Some(Counted::Acknowledged),
            Self::Retry(_) => Some(Counted::Retried),
            Self::Rejected => Some(Counted::DeadLettered),
            Self::Release => None,
        }
    }
}

/// A verdict that the broker has not confirmed yet.
#[derive(Debug)]
pub(super) struct Settlement {
    pub(super) action: Action,
    pub(super) location: Location,
    /// Set if the application wants [`Event::Settled`].
    pub(super) confirm: Option<DeliveryId>,
    /// The settlement was sent before and got no reply.
    repeated: bool,
}

impl Consumer {
    /// Queues the settlement of a delivery and returns its credit.
    pub(super) fn queue_settlement(
        &mut self,
        id: DeliveryId,
        held: Held,
        what: Action,
        confirm: bool,
        cx: &mut Cx<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(held.reader as usize) else { return };
        reader.held -= 1;
        self.credit.on_settled();
        if let Some(window) = &mut self.window {
            window.on_settled(held.bytes, cx.now.mono);
        }
        let counter = match what {
            Action::Done => &mut cx.stats.acked,
            Action::Release => &mut cx.stats.released,
            Action::Retry(_) => &mut cx.stats.deferred,
            Action::Rejected => &mut cx.stats.dead,
        };
        *counter += 1;
        let confirm = confirm.then_some(id);
        let result = match held.location {
            Location::Lost => {
                reader.ignored.add((confirm.is_none() && what != Action::Release).into());
                Settled::Fenced
            }
            Location::Local(_) if what == Action::Done => {
                self.tally.add(Counted::Acknowledged, 1);
                Settled::Ok
            }
            location => return reader.settlements.push_back(Settlement::new(what, location, confirm)),
        };
        confirm_settlement(confirm, result, cx);
    }

    /// Moves the state of readers whose store has moved to the reader at the new address. Otherwise the store would
    /// deliver finished messages again.
    ///
    /// A message that is only in this process goes to any ready broker if its own has left or the subscription is
    /// closing. That is safe, because every consumer reads every broker.
    pub(super) fn follow_moved_stores(&mut self, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for from in 0..self.readers.len() {
            let is_left =
                |reader: &&Reader| !reader.session.is_ready() && (reader.held > 0 || !reader.settlements.is_empty());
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
                let moves =
                    |settlement: &Settlement| twin.is_some() || matches!(settlement.location, Location::Local(_));
                let settlements = core::mem::take(&mut left.settlements).into_iter();
                let (moved, rest): (VecDeque<Settlement>, VecDeque<Settlement>) = settlements.partition(moves);
                left.settlements = rest;
                reader.settlements.extend(moved);
                if twin.is_some() {
                    reader.held += core::mem::take(&mut left.held);
                    reader.sweep.apart |= left.sweep.apart;
                    let (from, to) = (u32::try_from(from).unwrap_or(u32::MAX), u32::try_from(to).unwrap_or(u32::MAX));
                    let moved = deliveries.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == from);
                    moved.for_each(|(_, held)| held.reader = to);
                }
            }
            if is_gone {
                self.fail_confirmations(from, cx);
            }
        }
    }

    /// Sends the queued settlements.
    pub(super) fn send_settlements(&mut self, cx: &mut Cx<'_>) {
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            let Some(reader) = self.readers.get_mut(at as usize).filter(|reader| reader.session.is_ready()) else {
                continue;
            };
            reader.ignored.report(self.spec.list.name(), reader.session.endpoint(), cx);
            // Kill a hanging read first. It must not move a message to a lease key after that key was released.
            if let (Some(lost), Some(broker)) = (reader.session.take_stale_client(), reader.broker)
                && lost.is_of(reader.session.identity().run_id())
            {
                cx.effect(Effect::Command { broker, command: Command::Kill(lost.id), route: Route::Discard });
            }
            let (mut done, mut back, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
            for settlement in core::mem::take(&mut reader.settlements) {
                match settlement.action {
                    Action::Done if settlement.confirm.is_none() => done.push(settlement),
                    Action::Release if settlement.confirm.is_none() => back.push(settlement),
                    Action::Rejected if settlement.confirm.is_none() => rejected.push(settlement),
                    _ => self.send_batch(at, alloc::vec![settlement], cx),
                }
            }
            // Release the newest message first, so that the oldest ends up at the front of the queue.
            back.reverse();
            back.sort_by_key(|settlement: &Settlement| core::cmp::Reverse(settlement.number()));
            for mut settlements in [done, back, rejected] {
                while !settlements.is_empty() {
                    let rest = settlements.split_off(settlements.len().min(MAX_SETTLEMENTS));
                    self.send_batch(at, core::mem::replace(&mut settlements, rest), cx);
                }
            }
        }
    }

    /// Sends settlements that have the same action as one command.
    fn send_batch(&mut self, at: u32, settlements: Vec<Settlement>, cx: &mut Cx<'_>) {
        let Some(what) = settlements.first().map(|settlement| settlement.action) else { return };
        let another = if let Action::Retry(_) = what { Some(self.leases.another_id()) } else { None };
        let held = settlements
            .iter()
            .flat_map(|settlement| settlement.names())
            .map(|lease| self.leases.key(*lease, &self.spec));
        let bodies = settlements.iter().filter_map(|settlement| match &settlement.location {
            Location::Local(body) => Some(Arg::Bytes(body.clone())),
            Location::Leased(_) | Location::Lost => None,
        });
        let list = &self.spec.list;
        let to = |list: Key| {
            let keys = core::iter::once(list).chain(held.clone()).collect();
            Eval { script: Script::ListBack, keys, args: bodies.clone().collect() }
        };
        let command = match what {
            Action::Done => Command::List(OnList::Delete(held.collect())),
            Action::Release => to(list.queue().clone()).into_command(),
            Action::Rejected => to(list.rejected()).into_command(),
            Action::Retry(delay) => {
                let ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX).min(1 << 50);
                let bell = another.map(|id| list.bell(id));
                let keys = core::iter::once(list.delayed().clone()).chain(bell).chain(held).collect();
                let args = [Arg::Int(ms), Arg::Word("back")].into_iter().chain(bodies).collect();
                Script::ListDelay.call(keys, args)
            }
        };
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        reader.commands = reader.commands.wrapping_add(1);
        let number = reader.commands;
        reader.unconfirmed.insert(number, settlements);
        self.command(at, command, ListTag::Settle(number), cx);
    }

    pub(super) fn on_settled(&mut self, at: u32, number: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(settlements) = reader.unconfirmed.remove(&number) else { return };
        let result = match reply {
            // The error is temporary: queue the settlements again.
            Reply::Error(error) if error.class().is_transient() => return reader.settlements.extend(settlements),
            Reply::Error(error) => {
                let (broker, error) = (reader.session.endpoint().clone(), error.text().to_string());
                let what = "settling messages of a list queue";
                let warning = Warning::Refused { broker, what, error: error.clone() };
                cx.event(Event::Warning(warning.into()));
                Settled::Lost(error)
            }
            // The reply is a count, or the status of the delay script.
            reply if took_effect(reply.view()) => Settled::Ok,
            _ => Settled::Fenced,
        };
        let server_ms = reader.session.server_ms(cx.now.mono);
        for settlement in settlements {
            // The lease is still valid, so no other client took the message. The first attempt must have succeeded.
            let is_done = settlement.repeated && settlement.names().last().is_some_and(|name| name.holds_at(server_ms));
            if let Some(outcome) = settlement.action.outcome().filter(|_| is_done || result == Settled::Ok) {
                self.tally.add(outcome, 1);
            }
            let is_ignored = !is_done && result == Settled::Fenced && settlement.action != Action::Release;
            reader.ignored.add((is_ignored && settlement.confirm.is_none()).into());
            confirm_settlement(settlement.confirm, if is_done { Settled::Ok } else { result.clone() }, cx);
        }
    }

    /// Reports as lost the settlements of this reader that the application waits for.
    pub(super) fn fail_confirmations(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let settlements = reader.settlements.iter_mut().chain(reader.unconfirmed.values_mut().flatten());
        for delivery in settlements.filter_map(|settlement| settlement.confirm.take()) {
            let result = Settled::Lost("the broker left the fleet".into());
            cx.event(Event::Settled { delivery, result });
        }
    }

    /// Renews the lease of every in-flight message.
    pub(super) fn renew(&mut self, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        self.drop_expired_settlements(cx);
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            self.renew_at(at, deliveries, cx);
        }
    }

    /// Drops the settlements for a departed broker whose leases have expired. If it returns, it delivers these messages
    /// again.
    fn drop_expired_settlements(&mut self, cx: &mut Cx<'_>) {
        for reader in self.readers.iter_mut().filter(|reader| reader.broker.is_none()) {
            let server_ms = reader.session.server_ms(cx.now.mono);
            let is_over =
                |settlement: &Settlement| settlement.names().last().is_some_and(|name| !name.holds_at(server_ms));
            let (over, rest): (VecDeque<Settlement>, _) =
                core::mem::take(&mut reader.settlements).into_iter().partition(is_over);
            reader.settlements = rest;
            over.into_iter().for_each(|settlement| {
                confirm_settlement(settlement.confirm, Settled::Lost("the broker left the fleet".into()), cx)
            });
        }
    }

    /// Renews the leases on one broker.
    pub(super) fn renew_at(&mut self, at: u32, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at as usize).filter(|reader| reader.session.is_ready() && reader.held > 0)
        else {
            return;
        };
        if cx.mutant(Mutant::ListNotProlonged) {
            return;
        }
        let (server_ms, apart) = (reader.session.server_ms(cx.now.mono), reader.holds_apart());
        // Keep all possible keys of a message in one command, so that the reply shows whether any of them existed.
        let mut commands: Vec<Vec<(DeliveryId, Lease, Lease)>> = Vec::new();
        for (id, held) in deliveries.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == at) {
            let Location::Leased(names) = &mut held.location else { continue };
            let Some(later) = names.last().map(|name| name.renewed(server_ms, apart)) else { continue };
            let pairs = names.iter().map(|name| (id, *name, later));
            match commands.last_mut().filter(|pairs| pairs.len() + names.len() <= MAX_SETTLEMENTS) {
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
            reader.renewing.insert(number, pairs.iter().map(|(id, _, later)| (*id, *later)).collect());
            self.command(at, eval.into_command(), ListTag::Renew(number), cx);
        }
    }

    /// Handles the reply to a renewal. A message that had none of its keys is fenced: another consumer may have it.
    pub(super) fn on_renewed(
        &mut self,
        at: u32,
        number: u32,
        reply: &Reply,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(pairs) = reader.renewing.remove(&number) else { return };
        let Some(kept) = reply.view().items() else { return };
        let mut gone = Vec::new();
        for ((id, later), kept) in pairs.into_iter().zip(kept) {
            let Some(Location::Leased(names)) = deliveries.get_mut(id).map(|held| &mut held.location) else { continue };
            if kept.as_int() == Some(1) {
                // Search by position, not by deadline: the server's clock may have been set back.
                let at = names.iter().rposition(|name| *name == later).unwrap_or(0);
                names.drain(..at);
                gone.retain(|other| *other != id);
            } else if names.last() == Some(&later) && names.len() > 1 {
                gone.push(id);
            }
        }
        gone.dedup();
        for delivery in gone {
            if let Some(held) = deliveries.get_mut(delivery) {
                held.location = Location::Lost;
                cx.stats.fenced += 1;
                cx.event(Event::Fenced { sub: self.id, delivery });
            }
        }
    }
}

impl Settlement {
    pub(super) fn new(what: Action, location: Location, confirm: Option<DeliveryId>) -> Self {
        Self { action: what, location, confirm, repeated: false }
    }

    /// Marks a settlement that is sent again because it got no reply.
    pub(super) fn repeated(self) -> Self {
        Self { repeated: true, ..self }
    }

    fn names(&self) -> &[Lease] {
        match &self.location {
            Location::Leased(names) => names,
            Location::Local(_) | Location::Lost => &[],
        }
    }

    fn number(&self) -> u64 {
        self.names().first().map_or(0, |name| name.number)
    }
}

/// Whether the reply shows that a message was found under its lease key.
fn took_effect(tag: View<'_>) -> bool {
    let settlement = tag.items().and_then(|mut items| items.next()).and_then(View::as_str);
    tag.as_int().is_some_and(|count| count > 0) || settlement == Some("ok")
}

pub(super) fn confirm_settlement(confirm: Option<DeliveryId>, result: Settled, cx: &mut Cx<'_>) {
    if let Some(delivery) = confirm {
        cx.event(Event::Settled { delivery, result });
    }
}
