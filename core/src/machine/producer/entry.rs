//! The stored form of a message: its optional fields, its due time, and the call that schedules it.

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use core::time::Duration;

use super::Sending;
use crate::command::{Arg, Eval, Extra};
use crate::key;
use crate::name::MessageId;
use crate::script::Script;
use crate::time::{Mono, Wall};
use crate::topic::run::is_reusable;
use crate::topic::{Attributes, When, expires};

/// When a delayed message becomes due.
#[derive(Clone, Copy, Debug)]
pub(super) enum Due {
    /// A time on this process's clock. Time spent waiting for a broker counts towards the delay.
    After(Mono),
    /// This many milliseconds after the broker stores the message. Keyed and list messages use this, because deducting
    /// each message's own wait for the broker would reorder messages that have the same delay.
    AfterStoring(i64),
    /// Like `AfterStoring`, for a message that replaces the waiting one of its key.
    Debounced(i64),
    /// A time on the broker's clock.
    At(Wall),
}

impl Due {
    pub(super) fn of(when: When, ordered: bool, now: Mono) -> Option<Self> {
        match when {
            When::Now => None,
            When::After(delay) if ordered => Some(Self::AfterStoring(delay_ms(delay))),
            When::After(delay) => Some(Self::After(now + delay)),
            When::At(wall) => Some(Self::At(wall)),
        }
    }

    /// Encodes the time as a script argument in milliseconds: a delay, or a Unix time prefixed with `@`.
    pub(super) fn to_arg(self, now: Mono) -> Arg {
        match self {
            Self::At(wall) => Arg::Text(format!("@{}", wall.0.clamp(0, LATEST_MS)).into()),
            Self::After(at) => Arg::Int(delay_ms(at.since(now))),
            Self::AfterStoring(ms) | Self::Debounced(ms) => Arg::Int(ms),
        }
    }
}

pub(super) fn delay_ms(delay: Duration) -> i64 {
    i64::try_from(delay.as_millis()).unwrap_or(LATEST_MS).min(LATEST_MS)
}

/// Builds the optional fields of a stream entry: key, headers and expiry.
pub(super) fn extra_fields(Attributes { key, headers, expires, .. }: Attributes) -> Option<Arc<Extra>> {
    if key.is_none() && headers.is_empty() && expires.is_none() {
        return None;
    }
    let headers = headers.into_iter().map(|(name, value)| (format!("h:{name}").into(), value));
    let expires = expires.map(|expires| (expires::FIELD.into(), expires.to_field()));
    Some(Arc::new(Extra { key, headers: headers.chain(expires).collect() }))
}

/// Builds the script call that stores a delayed message in its partition's delay bucket.
pub(super) fn schedule(topic: &str, sending: &Sending, due: Due, now: Mono) -> Eval {
    let bucket = key::delay_bucket(topic, sending.partition);
    let id: Arc<str> = sending.id.to_string().into();
    let mut args = alloc::vec![sending.partition.into(), Arg::Text(id.clone()), due.to_arg(now)];
    args.extend(["payload".into(), Arg::Bytes(sending.body.clone()), "id".into(), Arg::Text(id)]);
    if let Some(extra) = &sending.extra {
        args.extend(extra.key.iter().flat_map(|key| ["key".into(), Arg::Bytes(key.clone())]));
        let headers = extra.headers.iter();
        args.extend(headers.flat_map(|(name, value)| [Arg::Bytes(name.clone()), Arg::Bytes(value.clone())]));
    }
    let mut keys = alloc::vec![bucket.items, bucket.bodies, bucket.index];
    if matches!(due, Due::Debounced(_)) {
        let key = sending.extra.as_ref().and_then(|extra| extra.key.as_deref());
        keys.extend(key.map(|key| key::debounced(topic, MessageId::of(key))));
    } else if is_reusable(sending.id) && sending.resent_from.is_some() {
        args.push("latest".into());
    }
    let eval = Eval { script: Script::Schedule, keys, args };
    let is_repeat = sending.ambiguous.is_some() || sending.resent_from.is_some() || sending.refused.is_some();
    if is_repeat { eval.repeated() } else { eval }
}

/// The latest time for which a message can be scheduled. The limit keeps Lua's floating-point arithmetic exact.
const LATEST_MS: i64 = 1 << 50;
