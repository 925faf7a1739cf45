//! Shared polls: what the waits and the idle schedules of one client ask a broker is merged into a few commands.
//!
//! A poll is due at the next multiple of its period, so the polls with one period fall into one *round*.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::script::word;
use crate::command::Command;
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, Query, QueryKind};
use crate::id::BrokerId;
use crate::key;
use crate::reply::Reply;
use crate::script::Lua;
use crate::time::Mono;

/// The most subjects of one command.
const BATCH: usize = 512;
/// `EXISTS` only counts its keys. If it finds some, it is repeated for this many parts of them.
const PARTS: usize = 24;

/// The polls that await their answers, by the time of their round.
#[derive(Default)]
pub(super) struct Polls {
    planned: BTreeMap<Mono, Round>,
    running: BTreeMap<Mono, Round>,
    unsent: Vec<Batch>,
}

#[derive(Default)]
struct Round {
    polls: Vec<(Vec<Query>, Ticket)>,
    answers: BTreeMap<Query, Option<Bytes>>,
    open_batches: usize,
}

/// The queries of one command. There is at least one.
pub(super) struct Batch {
    round: Mono,
    queries: Vec<Query>,
}

impl Polls {
    pub(super) fn add(&mut self, period: Duration, queries: Vec<Query>, ticket: Ticket, now: Mono) {
        let due = Mono((now.0 + 1).next_multiple_of((period.as_micros() as u64).max(1)));
        self.planned.entry(due).or_default().polls.push((queries, ticket));
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.planned.keys().next().copied()
    }

    /// Returns the commands that are due.
    pub(super) fn poll_commands(&mut self, now: Mono) -> Vec<(BrokerId, Command, Batch)> {
        while let Some(first) = self.planned.first_entry().filter(|first| *first.key() <= now) {
            let (due, mut round) = first.remove_entry();
            let distinct: BTreeSet<&Query> = round.polls.iter().flat_map(|(queries, _)| queries).collect();
            let sorted: Vec<Query> = distinct.into_iter().cloned().collect();
            let alike = sorted.chunk_by(|a, b| a.broker == b.broker && a.kind == b.kind);
            for queries in alike.flat_map(|alike| alike.chunks(BATCH)) {
                round.open_batches += 1;
                self.unsent.push(Batch { round: due, queries: queries.into() });
            }
            self.running.insert(due, round);
        }
        self.unsent.drain(..).map(|batch| (batch.queries[0].broker, batch.command(), batch)).collect()
    }

    /// Takes the reply to a command, or `None` if it has failed. Returns the polls that this completes.
    pub(super) fn on_reply(&mut self, batch: Batch, reply: Option<&Reply>) -> Vec<(Ticket, Completion)> {
        let Some(round) = self.running.get_mut(&batch.round) else { return Vec::new() };
        let (count, len) = (reply.and_then(|reply| reply.view().as_int()), batch.queries.len());
        let all = |is_so: bool| batch.queries.iter().map(move |query| (query.clone(), is_so.then(Bytes::new)));
        match (&batch.queries[0].kind, count) {
            (QueryKind::Exists, Some(found)) if found > 0 && found < len as i64 => {
                for queries in batch.queries.chunks(len.div_ceil(PARTS)) {
                    round.open_batches += 1;
                    self.unsent.push(Batch { round: batch.round, queries: queries.into() });
                }
            }
            (QueryKind::Exists, Some(found)) => round.answers.extend(all(found > 0)),
            (QueryKind::Heartbeat, Some(unknown)) => round.answers.extend(all(unknown == 0)),
            _ => {
                let values = reply.and_then(|reply| reply.view().items()).into_iter().flatten();
                let values = values.map(|value| (!value.is_nil()).then(|| value.slice().unwrap_or_default()));
                round.answers.extend(batch.queries.iter().cloned().zip(values));
            }
        }
        round.open_batches -= 1;
        if round.open_batches > 0 {
            return Vec::new();
        }
        let Round { polls, answers, .. } = self.running.remove(&batch.round).unwrap_or_default();
        let answers_to = |queries: Vec<Query>| queries.iter().map(|query| answers.get(query).cloned()).collect();
        polls.into_iter().map(|(queries, ticket)| (ticket, Completion::Polled(Box::new(answers_to(queries))))).collect()
    }
}

impl Batch {
    fn command(&self) -> Command {
        let subjects = self.queries.iter().map(|query| query.subject.clone());
        let head = match &self.queries[0].kind {
            QueryKind::Exists => alloc::vec![word("EXISTS")],
            QueryKind::Field(hash) => alloc::vec![word("HMGET"), word(hash.as_str())],
            QueryKind::NewMark(marks) => return Lua::NewMarks.call(core::slice::from_ref(marks), subjects),
            QueryKind::Heartbeat => return Lua::Heartbeat.call(&[key::SCHEDULES.into()], subjects),
        };
        Command::Raw(head.into_iter().chain(subjects).collect())
    }
}
