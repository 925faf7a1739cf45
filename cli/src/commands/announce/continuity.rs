//! Notices that the announced server has lost its data, or has gone back to an older snapshot.
//!
//! The store id does not show that: a snapshot has it, and consumers restore it after `FLUSHALL`. The next count would then
//! replace the only record of the lost messages. So the announcer keeps a serial in the server, and raises it with each count
//! that differs from the previous one.

use std::time::Duration;

use flota_core::script::Lua;
use flota_tokio::{Client, Command, RosterEntry};

use super::roster::Entries;

const KEY: &str = "streaming:mq:counted";

#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The least serial that the server can have without a loss.
    serial: u64,
    /// The previous count, in total and for each namespace.
    messages: u64,
    entries: Entries,
    /// The last counts before a loss, of the namespaces that have not been counted since.
    lost: Entries,
}

/// What a count has revealed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Loss {
    /// The server has lost about this many messages since the previous count.
    pub(super) messages: u64,
    /// Roster entries that keep the lost messages on record, as those of a store that has vanished.
    pub(super) records: Entries,
}

impl Continuity {
    /// Compares a count that has just ended with the previous one. Without permission for the script, nothing is revealed.
    pub(super) async fn check(&mut self, server: &Client, messages: u64, entries: &Entries) -> Loss {
        let action = if messages == self.messages { "read" } else { "raise" };
        let command = Command::Raw(["EVAL", Lua::Continuity.text(), "1", KEY, action].map(Into::into).into());
        let Some(broker) = server.fleet().first().map(|broker| broker.id) else { return Loss::default() };
        let serial =
            server.command(broker, command).await.ok().and_then(|reply| reply.view().as_int()?.try_into().ok());
        serial.map(|serial| self.on_count(serial, messages, entries)).unwrap_or_default()
    }

    /// `serial` is the reply to `continuity.lua`.
    fn on_count(&mut self, serial: u64, messages: u64, entries: &Entries) -> Loss {
        let (mut loss, previous) = (Loss::default(), std::mem::replace(&mut self.entries, entries.clone()));
        let current =
            |namespace: &Option<String>| entries.iter().find(|(of, _)| of == namespace).map(|(_, entry)| entry);
        if serial == 0 && self.serial > 0 {
            loss.messages = self.messages;
            self.lost.extend(previous);
        } else if serial < self.serial {
            // The snapshot may have some of the counted messages. It may also be the data that had seemed lost.
            loss.messages = self.messages.saturating_sub(messages);
            self.lost = previous;
            for (namespace, entry) in &mut self.lost {
                entry.unprocessed = entry.unprocessed.saturating_sub(current(namespace).map_or(0, |it| it.unprocessed));
            }
        }
        for (namespace, entry) in self.lost.extract_if(.., |(namespace, _)| current(namespace).is_some()) {
            // Beside a new store id, the old entry stays in the roster by itself.
            if entry.unprocessed > 0 && current(&namespace).is_some_and(|it| it.store_id == entry.store_id) {
                loss.records.push((namespace, record(entry)));
            }
        }
        self.serial = serial + u64::from(serial == 0 || messages != self.messages);
        self.messages = messages;
        loss
    }
}

fn record(mut entry: RosterEntry) -> RosterEntry {
    (entry.store_id, entry.interval) = (format!("{}.lost.{}", entry.store_id, entry.counted_ms), Duration::ZERO);
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of lost messages, and those of the records.
    fn count(continuity: &mut Continuity, serial: u64, store: Option<&str>, messages: u64) -> (u64, Vec<u64>) {
        let entries = store.map(|store| {
            let mut entry = RosterEntry::new(store, "10.0.0.1:6379".parse().unwrap(), 5);
            entry.unprocessed = messages;
            (None, entry)
        });
        let loss = continuity.on_count(serial, messages, &entries.into_iter().collect());
        (loss.messages, loss.records.iter().map(|(_, entry)| entry.unprocessed).collect())
    }

    fn with_500() -> Continuity {
        let mut continuity = Continuity::default();
        assert_eq!(count(&mut continuity, 0, Some("a"), 100), (0, vec![]));
        assert_eq!(count(&mut continuity, 1, Some("a"), 500), (0, vec![]));
        continuity
    }

    #[test]
    fn consumed_messages_and_a_second_announcer_are_no_loss() {
        let mut continuity = with_500();
        assert_eq!(count(&mut continuity, 2, Some("a"), 0), (0, vec![]));
        assert_eq!(count(&mut continuity, 9, Some("a"), 0), (0, vec![]));
        assert_eq!(count(&mut continuity, 0, Some("a"), 0), (0, vec![]), "an empty server loses nothing");
    }

    #[test]
    fn a_wipe_is_recorded_once_if_its_store_id_returns() {
        let mut continuity = with_500();
        assert_eq!(count(&mut continuity, 0, None, 0), (500, vec![]));
        assert_eq!(count(&mut continuity, 1, Some("a"), 7), (0, vec![500]));
        assert_eq!(count(&mut continuity, 2, Some("a"), 7), (0, vec![]));
        assert_eq!(count(&mut with_500(), 0, Some("b"), 0), (500, vec![]));
    }

    #[test]
    fn an_older_snapshot_loses_the_difference() {
        assert_eq!(count(&mut with_500(), 1, Some("a"), 100), (400, vec![400]));
    }
}
