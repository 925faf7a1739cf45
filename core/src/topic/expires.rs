//! Message expiry. Consumers acknowledge an expired message without calling a handler.

use alloc::format;
use core::time::Duration;

use bytes::Bytes;

use super::Message;
use super::stored::stored_ms;
use crate::reply::{Entries, Writer};
use crate::time::Wall;

/// The time at which a message expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expires {
    /// This long after the broker stored the message or, for a scheduled message, moved it to its stream.
    After(Duration),
    /// At this time, by the broker's clock.
    At(Wall),
}

impl Message {
    /// Expires the message this long after the broker stores it. The send also fails if it waits this long for a
    /// broker.
    ///
    /// For a scheduled message, the time counts from when a consumer moves it into the topic. That is its due time, or
    /// later if no consumer was running. Use [`expires_at`](Self::expires_at) for a fixed deadline.
    ///
    /// A consumer acknowledges an expired message without handling it, counts it and reports a warning. This also
    /// applies to retries, whose time counts from when the message was first stored. A running handler is not
    /// interrupted, and a replayed dead letter does not expire.
    ///
    /// Consumers use the broker's clock, as they measured it when they connected.
    #[must_use]
    pub fn expires(self, after: Duration) -> Self {
        self.with(|attributes| attributes.expires = Some(Expires::After(after)))
    }

    /// Expires the message at this time, by the broker's clock. See [`expires`](Self::expires) for the effect.
    #[must_use]
    pub fn expires_at(self, time: impl Into<Wall>) -> Self {
        self.with(|attributes| attributes.expires = Some(Expires::At(time.into())))
    }
}

/// The entry field that holds the expiry.
pub(crate) const FIELD: &str = "expires";

impl Expires {
    /// Encodes the expiry in milliseconds. `1700000000000` is an absolute time. `+5000` counts from when the message
    /// was first stored, so the sender need not know the broker's clock.
    pub(crate) fn to_field(self) -> Bytes {
        match self {
            Self::After(after) => format!("+{}", after.as_millis().min(u128::from(u64::MAX))).into(),
            Self::At(time) => format!("{}", time.0.max(0)).into(),
        }
    }
}

/// Whether an entry has expired by its broker's clock. An entry with an invalid field never expires.
pub(crate) fn has_expired(batch: &Entries, index: usize, server_ms: i64) -> bool {
    let Some(field) = batch.field(index, FIELD.as_bytes()) else { return false };
    if batch.is_foreign(index) {
        return false;
    }
    let Some(text) = core::str::from_utf8(field).ok() else { return false };
    let Ok(now_ms) = u64::try_from(server_ms) else { return false };
    let until = match text.strip_prefix('+') {
        Some(after) => after.parse().map(|after| stored_ms(batch, index, Writer::Sender, now_ms).saturating_add(after)),
        None => text.parse::<u64>(),
    };
    until.is_ok_and(|until| now_ms >= until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::ReplyBuilder;

    fn expired(fields: &[(&str, &str)], server_ms: i64) -> bool {
        let mut reply = ReplyBuilder::new();
        reply.map(1).bulk(b"stream").array(1).array(2).bulk(b"1000-0");
        reply.array(2 + 2 * fields.len() as u32).bulk(b"payload").bulk(b"x");
        for (name, value) in fields {
            reply.bulk(name.as_bytes()).bulk(value.as_bytes());
        }
        has_expired(&reply.finish().entries().unwrap(), 0, server_ms)
    }

    #[test]
    fn expiry_is_relative_to_the_original_entry_or_absolute() {
        let field = |expires: Expires| alloc::string::String::from_utf8(expires.to_field().to_vec()).unwrap();
        let after = field(Expires::After(Duration::from_millis(500)));
        let at = field(Expires::At(Wall(1_400)));
        assert!(!expired(&[("expires", &after)], 1_499));
        assert!(expired(&[("expires", &after)], 1_500));
        assert!(expired(&[("expires", &after), ("origin", "100-0")], 600));
        assert!(!expired(&[("expires", &at)], 1_399));
        assert!(expired(&[("expires", &at)], 1_400));
    }

    #[test]
    fn a_message_with_an_invalid_expiry_does_not_expire() {
        for odd in ["", "soon", "+", "-1", "99999999999999999999", "+18446744073709551615"] {
            assert!(!expired(&[("expires", odd)], i64::MAX), "{odd}");
        }
        assert!(!expired(&[], i64::MAX));
        assert!(!expired(&[("expires", "5")], -1));
    }
}
