//! Messages that are of no use after a while: consumers acknowledge them without calling a handler.

use alloc::format;
use core::time::Duration;

use bytes::Bytes;

use super::Message;
use crate::reply::{Entries, StreamId};
use crate::time::Wall;

/// When a message is of no use any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expires {
    /// So long after a broker has stored it, or has handed it on if it was scheduled.
    After(Duration),
    /// At this time of its broker's clock.
    At(Wall),
}

impl Message {
    /// Nobody is to handle it so long after a broker has stored it, or after it was due if it is scheduled. Nor is it sent
    /// any more when it has waited for a broker for as long.
    ///
    /// A consumer that reads it later acknowledges it, counts it and says so with a warning; that goes for retries, too,
    /// whose time counts from the first time the message was stored. What is in a handler's hands already is handled. A dead
    /// letter that is sent again does not expire. The time is that of the broker's clock, as consumers knew it when they
    /// connected.
    #[must_use]
    pub fn expires(self, after: Duration) -> Self {
        self.with(|attributes| attributes.expires = Some(Expires::After(after)))
    }

    /// Nobody is to handle it from this time of its broker's clock on; otherwise as [`expires`](Self::expires).
    #[must_use]
    pub fn expires_at(self, time: impl Into<Wall>) -> Self {
        self.with(|attributes| attributes.expires = Some(Expires::At(time.into())))
    }
}

/// The field of an entry that says when it expires.
pub(crate) const FIELD: &str = "expires";

impl Expires {
    /// Milliseconds: `+5000` after the time in the id of the entry the message first had, `1700000000000` of the clock.
    pub(crate) fn to_field(self) -> Bytes {
        match self {
            Self::After(after) => format!("+{}", after.as_millis().min(u128::from(u64::MAX))).into(),
            Self::At(time) => format!("{}", time.0.max(0)).into(),
        }
    }
}

/// Whether an entry that was just read has expired, by its broker's clock. What cannot be read does not expire.
pub(crate) fn has_expired(batch: &Entries, index: usize, retry: bool, server_ms: i64) -> bool {
    let Some(field) = batch.field(index, FIELD.as_bytes()) else { return false };
    if batch.is_foreign(index) {
        return false;
    }
    let Some(text) = core::str::from_utf8(field).ok() else { return false };
    let until = match text.strip_prefix('+') {
        Some(after) => {
            let origin = batch.field(index, b"origin").filter(|_| retry).and_then(StreamId::parse);
            let stored = origin.unwrap_or_else(|| batch.id(index)).ms;
            after.parse::<u64>().map(|after| stored.saturating_add(after))
        }
        None => text.parse(),
    };
    until.is_ok_and(|until| u64::try_from(server_ms).is_ok_and(|now| now >= until))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::ReplyBuilder;

    fn expired(fields: &[(&str, &str)], retry: bool, server_ms: i64) -> bool {
        let mut reply = ReplyBuilder::new();
        reply.map(1).bulk(b"stream").array(1).array(2).bulk(b"1000-0");
        reply.array(2 + 2 * fields.len() as u32).bulk(b"payload").bulk(b"x");
        for (name, value) in fields {
            reply.bulk(name.as_bytes()).bulk(value.as_bytes());
        }
        has_expired(&reply.finish().entries().unwrap(), 0, retry, server_ms)
    }

    #[test]
    fn times_count_from_the_first_entry_or_are_those_of_the_clock() {
        let field = |expires: Expires| alloc::string::String::from_utf8(expires.to_field().to_vec()).unwrap();
        let after = field(Expires::After(Duration::from_millis(500)));
        let at = field(Expires::At(Wall(1_400)));
        assert!(!expired(&[("expires", &after)], false, 1_499));
        assert!(expired(&[("expires", &after)], false, 1_500));
        assert!(expired(&[("expires", &after), ("origin", "100-0")], true, 600));
        assert!(!expired(&[("expires", &at)], false, 1_399));
        assert!(expired(&[("expires", &at)], false, 1_400));
    }

    #[test]
    fn what_cannot_be_read_does_not_expire() {
        for odd in ["", "soon", "+", "-1", "99999999999999999999", "+18446744073709551615"] {
            assert!(!expired(&[("expires", odd)], false, i64::MAX), "{odd}");
        }
        assert!(!expired(&[], false, i64::MAX));
        assert!(!expired(&[("expires", "5")], false, -1));
    }
}
