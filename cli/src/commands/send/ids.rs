//! `send --print-ids`: prints the id of each stored message, in input order.
//!
//! An id is printed as soon as all earlier lines have a result. If standard output is closed or its disk is full, the
//! rest of the input is still sent; a full disk then gives exit status 1.

use std::collections::BTreeMap;

use flota_core::topic::MessageId;
use serde::Serialize;

use super::bodies::Place;
use crate::error::Failure;
use crate::output;

/// Puts results back into input order, because brokers confirm independently.
pub(super) struct Ids {
    json: bool,
    /// The [`Place::sequence`] of the next result to print.
    next: u64,
    /// Results that have not been printed, by sequence. `None` stands for a failed message.
    results: BTreeMap<u64, Option<Stored>>,
    /// The first write error. Sending continues after it, so that `| head -1` does not drop the rest of the input.
    written: Result<(), Failure>,
}

#[derive(Serialize)]
struct Stored {
    id: String,
    line: u64,
}

impl Ids {
    pub(super) fn new(json: bool) -> Self {
        Self { json, next: 0, results: BTreeMap::new(), written: Ok(()) }
    }

    /// Records the id of a stored message, or `None` for a failed one.
    pub(super) fn record(&mut self, place: Place, id: Option<MessageId>) {
        self.results.insert(place.sequence, id.map(|id| Stored { id: id.to_string(), line: place.line }));
    }

    /// Prints the ids up to the first message that has no result yet.
    pub(super) fn print_ready(&mut self) {
        let mut ready = Vec::new();
        while let Some(result) = self.results.remove(&self.next) {
            self.next += 1;
            ready.extend(result);
        }
        self.print(ready);
    }

    /// Prints the remaining ids, which follow unconfirmed messages. Fails if any id could not be written.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let rest = std::mem::take(&mut self.results).into_values().flatten().collect();
        self.print(rest);
        self.written
    }

    fn print(&mut self, messages: Vec<Stored>) {
        if self.written.is_ok() && !messages.is_empty() {
            let line = |stored: Stored| if self.json { output::to_json(&stored) } else { stored.id + "\n" };
            self.written = output::write(messages.into_iter().map(line).collect::<String>().as_bytes());
        }
    }
}
