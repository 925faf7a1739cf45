//! The queue from the client's thread to the host.
//!
//! A batch is one buffer: the bodies of its events, then a JSON array of the events, then the length of that array as four
//! little-endian bytes. An event is `[kind, token, length of its body, value]`.

use std::collections::VecDeque;
use std::sync::Mutex;

use serde::Serialize;
use tokio::sync::Notify;

use crate::losses::Losses;
use crate::{Token, lock};

/// A batch takes no more events once it has this size, because hosts limit the size of a buffer.
const BATCH_BYTES: usize = 1 << 20;

/// The first element of an event.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A request has succeeded, or a runner has stopped. The method that returned the token describes the value.
    Resolved = 0,
    /// A request or a runner has failed. The value is a [`Failure`](crate::Failure).
    Rejected = 1,
    /// The host must call a handler. The value is `[the runner's token, details]`; see [`Bridge::begin`](crate::Bridge::begin).
    Handle = 2,
    /// A running handler should stop. The value is `[code, message]`.
    Interrupt = 3,
    /// A diagnostic, as an object. It has no token.
    Log = 4,
    /// One of the messages that a [listener has asked for](crate::Bridge::read).
    Item = 5,
    /// Attempts that have ended, each as `[topic, group, task, id, attempt, state, error, duration]`. It has no token.
    Outcomes = 6,
    /// The host must [log in](crate::Bridge::log_in) to the broker whose address is the value.
    Credentials = 7,
}

#[derive(Default)]
pub(crate) struct Events {
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<Batch>,
    taken: u64,
    /// The losses that the next event reports.
    noted: Option<Losses>,
}

#[derive(Default)]
struct Batch {
    bodies: Vec<u8>,
    json: Vec<u8>,
    losses: Losses,
    outcomes: usize,
}

impl Events {
    pub(crate) fn push(&self, kind: Kind, token: Token, value: impl Serialize, body: &[u8]) {
        self.append(kind, token, value, body, 0);
    }

    pub(crate) fn push_outcomes(&self, outcomes: Vec<impl Serialize>) {
        self.append(Kind::Outcomes, Token(0), &outcomes, b"", outcomes.len());
    }

    /// The number of outcomes that the host has not taken.
    pub(crate) fn outcomes(&self) -> usize {
        lock(&self.queue).batches.iter().map(|batch| batch.outcomes).sum()
    }

    fn append(&self, kind: Kind, token: Token, value: impl Serialize, body: &[u8], outcomes: usize) {
        let Queue { batches, noted, .. } = &mut *lock(&self.queue);
        if batches.is_empty() {
            self.filled.notify_one();
        }
        if batches.back().is_none_or(|batch| batch.bodies.len() + batch.json.len() >= BATCH_BYTES) {
            batches.push_back(Batch::default());
        }
        let batch = batches.back_mut().expect("a batch with room");
        batch.json.push(if batch.json.is_empty() { b'[' } else { b',' });
        serde_json::to_writer(&mut batch.json, &(kind as u8, token.0, body.len(), value)).expect("plain values");
        batch.bodies.extend_from_slice(body);
        batch.outcomes += outcomes;
        if let Some(losses) = noted.take() {
            batch.losses.add(losses);
        }
    }

    pub(crate) fn take(&self) -> Option<Vec<u8>> {
        let mut queue = lock(&self.queue);
        let Batch { mut bodies, mut json, .. } = queue.batches.pop_front()?;
        queue.taken += 1;
        if !queue.batches.is_empty() {
            self.filled.notify_one();
        }
        drop(queue);
        json.push(b']');
        json.extend(u32::try_from(json.len()).expect("less than 4 GiB of JSON").to_le_bytes());
        bodies.extend(json);
        Some(bodies)
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.queue).batches.is_empty()
    }

    /// The number of batches that the host has taken.
    pub(crate) fn taken(&self) -> u64 {
        lock(&self.queue).taken
    }

    /// Remembers losses until the host takes the next event, which reports them.
    pub(crate) fn note(&self, losses: Losses) {
        lock(&self.queue).noted.get_or_insert_default().add(losses);
    }

    pub(crate) fn take_losses(&self) -> Losses {
        let (Queue { batches, noted, .. }, mut all) = (&mut *lock(&self.queue), Losses::default());
        let queued = batches.iter_mut().map(|batch| std::mem::take(&mut batch.losses));
        queued.chain(noted.take()).for_each(|losses| all.add(losses));
        all
    }

    /// Calls `wake` for each batch. As a task, this runs after the tasks that are ready, so their events share the batch.
    pub(crate) async fn announce(&self, wake: impl Fn()) {
        loop {
            self.filled.notified().await;
            wake();
        }
    }
}
