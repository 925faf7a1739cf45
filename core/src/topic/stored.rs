//! When an entry was stored. `scripts/lib/clock.lua` has the same rule for scripts.
//!
//! An entry id normally starts with that time. But ids never decrease, so after a server's clock was ahead, a stream's
//! new entries get ids in the future until the clock catches up. Writers that notice this add the time as a field. For
//! an entry without it, the send time in the message id is the best remaining evidence.

use crate::name::MessageId;
use crate::reply::{Entries, StreamId, Writer};

/// The field with the broker's time at which a message was first stored, if the entry id does not tell.
pub(crate) const FIELD: &str = "stored-ms";
/// How far a time may lie in the future and still be believed. It covers the error of a client's estimate of the
/// broker's clock.
const SLACK_MS: u64 = 1_000;

/// Whether a time is from a clock that has since been set back.
pub(crate) fn is_ahead(ms: u64, now_ms: u64) -> bool {
    ms > now_ms.saturating_add(SLACK_MS)
}

/// When the message in an entry was first stored, by its broker's clock. `now_ms` if that is unknown.
pub(crate) fn stored_ms(entries: &Entries, index: usize, writer: Writer, now_ms: u64) -> u64 {
    let field = |name: &[u8]| entries.field(index, name).filter(|_| name != b"payload" || !entries.is_foreign(index));
    Times::of(field, entries.id(index), writer).stored_ms(now_ms).unwrap_or(now_ms)
}

/// When a message was dead-lettered, given its entry id and its field `dead-ms`. `now_ms` if that is unknown.
#[cfg(feature = "std")]
pub(crate) fn dead_ms(entry: StreamId, field: Option<&[u8]>, now_ms: u64) -> u64 {
    Some(field.and_then(number).unwrap_or(entry.ms)).filter(|ms| !is_ahead(*ms, now_ms)).unwrap_or(now_ms)
}

/// The evidence that one entry holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// By the broker's clock, which may have been ahead.
    recorded_ms: u64,
    /// By the producer's clock.
    sent_ms: Option<u64>,
}

impl Times {
    /// `field` looks up a field of the entry by name.
    pub(crate) fn of<'a>(field: impl Fn(&[u8]) -> Option<&'a [u8]>, entry: StreamId, writer: Writer) -> Self {
        // All fields of a foreign entry are data, except those that Flota added to a copy.
        let is_own = field(b"payload").is_some();
        let own = |name: &[u8]| field(name).filter(|_| is_own);
        let origin = match writer {
            Writer::Sender => own(b"origin"),
            Writer::Flota => field(b"origin").or_else(|| field(b"dead-origin")),
        };
        let first = origin.and_then(StreamId::parse).unwrap_or(entry);
        let stamp = own(FIELD.as_bytes()).and_then(number);
        Self { recorded_ms: first.ms.min(stamp.unwrap_or(u64::MAX)), sent_ms: own(b"id").and_then(send_time) }
    }

    /// When the message was first stored, or `None` if all evidence lies in the future.
    pub(crate) fn stored_ms(self, now_ms: u64) -> Option<u64> {
        core::iter::once(self.recorded_ms).chain(self.sent_ms).find(|ms| !is_ahead(*ms, now_ms))
    }
}

fn number(text: &[u8]) -> Option<u64> {
    core::str::from_utf8(text).ok()?.parse().ok()
}

/// The time in a message id that is a UUID of version 7.
fn send_time(id: &[u8]) -> Option<u64> {
    let MessageId([a, b, c, d, e, f, version, ..]) = MessageId::parse(core::str::from_utf8(id).ok()?)?;
    (version >> 4 == 7).then_some(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 10_000;
    const AHEAD_MS: u64 = 90_000;
    const OWN: (&str, &str) = ("payload", "x");
    const SENT_AT_4096: (&str, &str) = ("id", "00000000-1000-7000-8000-000000000000");

    fn stored(entry_ms: u64, fields: &[(&str, &str)], writer: Writer) -> Option<u64> {
        let field =
            |name: &[u8]| fields.iter().find(|field| field.0.as_bytes() == name).map(|field| field.1.as_bytes());
        Times::of(field, StreamId { ms: entry_ms, seq: 0 }, writer).stored_ms(NOW_MS)
    }

    #[test]
    fn the_send_time_counts_only_if_the_broker_times_are_in_the_future() {
        let stored = |entry_ms, fields| stored(entry_ms, fields, Writer::Sender);
        assert_eq!(stored(9_000, &[OWN, SENT_AT_4096]), Some(9_000));
        assert_eq!(stored(AHEAD_MS, &[OWN, SENT_AT_4096]), Some(4_096));
        assert_eq!(stored(AHEAD_MS, &[OWN, SENT_AT_4096, (FIELD, "5000")]), Some(5_000));
        assert_eq!(stored(9_000, &[OWN, (FIELD, "5000")]), Some(5_000), "the clock has caught up");
        assert_eq!(stored(9_000, &[OWN, ("origin", "700-3")]), Some(700), "a drain moved the message");
        assert_eq!(stored(AHEAD_MS, &[OWN, ("id", "00000000-1000-5000-8000-000000000000")]), None);
    }

    #[test]
    fn the_fields_of_a_foreign_entry_are_data() {
        let fields = [SENT_AT_4096, (FIELD, "5"), ("origin", "700-0")];
        assert_eq!(stored(9_000, &fields, Writer::Sender), Some(9_000));
        assert_eq!(stored(AHEAD_MS, &fields, Writer::Sender), None);
        assert_eq!(stored(9_000, &fields, Writer::Flota), Some(700));
    }
}
