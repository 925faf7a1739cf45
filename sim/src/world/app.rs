//! Application behaviour for both fidelities: message bodies that identify their message, and handler outcomes.

use std::time::Duration;

use bytes::Bytes;
use flota_core::call::Content;
use flota_core::output::{Gap, PartitionChange, PartitionEvent};

use super::net::broker_at;
use crate::plan::{Fate, HOLD_MS, Plan, Work};
use crate::seen::{Given, Item, Missed, Owned};

/// Generates the body of a message: a tag with its number, followed by filler bytes derived from that number.
#[must_use]
pub fn body(item: Item, work: &Work) -> Bytes {
    let mut body = tag(item);
    let length = (work.bytes as usize).max(body.len());
    // The filler covers every byte value, including RESP's CR and LF.
    let filler = (body.len()..length).map(|at| (at as u32).wrapping_mul(37).wrapping_add(item.0) as u8);
    if work.list {
        // List bodies are JSON strings, so use only letters, which need no escaping.
        body.extend(filler.map(|byte| b'a' + byte % 26));
        return body.into();
    }
    body.extend(filler);
    body.into()
}

/// Identifies a message by the tag at the start of its body. Returns `None` if there is no valid tag.
#[must_use]
pub fn item_of(body: &[u8]) -> Option<Item> {
    let digits = body.strip_prefix(b"m")?.get(..10)?;
    if body.get(11) != Some(&b'.') {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok().map(Item)
}

/// Identifies a message that is pushed to a list queue, with or without an envelope.
#[must_use]
pub(crate) fn item_pushed(body: &[u8]) -> Option<Item> {
    const MESSAGE: &[u8] = br#""message":""#;
    let at = body.windows(MESSAGE.len()).position(|part| part == MESSAGE).map(|at| at + MESSAGE.len());
    item_of(body.get(at.unwrap_or(0)..)?)
}

/// The name of the request-reply service with this number.
pub(crate) fn service(number: u8) -> String {
    format!("s{number}")
}

/// A call number that is unique across the incarnations of a process.
pub(crate) fn call_number(life: u32, made: u32) -> u64 {
    u64::from(life) << 32 | u64::from(made)
}

/// The body of a request: the caller's index, the call number, and whether the handler must fail.
pub(crate) fn call_body(service: u32, number: u64, fails: bool) -> String {
    format!("{service}/{number}/{}", if fails { "fail" } else { "\u{e4}\"\\" })
}

/// Parses the caller's index and the call number from the body of a request or reply.
pub(crate) fn call_of(body: &str) -> Option<(u32, u64)> {
    let mut parts = body.split('/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// The server's reply to a request: its own body, or an error if the request asks for one.
pub(crate) fn answer(body: &str) -> Result<Content, String> {
    if body.ends_with("/fail") { Err("as it was told".to_string()) } else { Ok(body.into()) }
}

/// The duration of a list queue handler in microseconds: `usual_us`, unless the fate is [`Fate::Hold`].
pub(crate) fn mail_us(fate: Fate, usual_us: u64) -> u64 {
    if fate == Fate::Hold { HOLD_MS * 1_000 } else { usual_us }
}

/// Identifies the message in the `payload` field of `XADD` arguments or of a stream entry.
#[must_use]
pub fn item_in(words: &[Bytes]) -> Option<Item> {
    let at = words.iter().position(|word| word.as_ref() == b"payload")?;
    item_of(words.get(at + 1)?)
}

/// Converts a change of partition ownership into an observation.
#[must_use]
pub(crate) fn owned(event: &PartitionEvent, brokers: usize) -> Owned {
    let (mine, token) = match event.change {
        PartitionChange::Acquired(token) => (true, token.0),
        PartitionChange::Lost(token) => (false, token.0),
    };
    let (topic, group) = (event.topic.to_string(), event.group.to_string());
    Owned { topic, group, broker: broker_at(&event.broker, brokers), partition: event.partition, token, mine }
}

/// Converts a gap that is reported to a listener into an observation.
#[must_use]
pub(crate) fn missed(gap: &Gap, plan: &Plan, service: u32) -> Missed {
    let listens = plan.services.get(service as usize).map(|service| &service.listens);
    let ear = listens.and_then(|all| all.iter().position(|of| Plan::channel(of.channel) == *gap.channel));
    Missed {
        ear: ear.map_or(u32::MAX, |ear| ear as u32),
        broker: broker_at(&gap.broker, plan.brokers.len()),
        after: gap.after,
        before: gap.before,
        count: gap.count,
        forgotten: gap.forgotten,
    }
}

/// The outcome of a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deed {
    /// Settles with this verdict, after this multiple of the usual duration.
    Settle(Given, u64),
    /// Settles twice with this verdict.
    SettleTwice(Given),
    /// Crashes the process.
    Crash,
    /// Never returns.
    Hang,
}

/// The outcome of a handler in `group` for this attempt at a message.
#[must_use]
pub(crate) fn deed(fate: Fate, group: u8, attempt: u32) -> Deed {
    match fate {
        Fate::Done | Fate::Hold => Deed::Settle(Given::Done, 1),
        Fate::Retry(times) if attempt <= u32::from(times) => Deed::Settle(Given::Retry, 1),
        Fate::Fails(in_group) if in_group == group => Deed::Settle(Given::Retry, 1),
        Fate::Reject => Deed::Settle(Given::Reject, 1),
        Fate::Crash(times) if attempt <= u32::from(times) => Deed::Crash,
        Fate::Hang => Deed::Hang,
        Fate::Slow(times) => Deed::Settle(Given::Done, u64::from(times)),
        Fate::Twice => Deed::SettleTwice(Given::Done),
        Fate::Release if attempt <= 1 => Deed::Settle(Given::Release, 1),
        Fate::Retry(_) | Fate::Crash(_) | Fate::Release | Fate::Fails(_) => Deed::Settle(Given::Done, 1),
    }
}

/// A user-supplied application, whose bodies and handlers replace the plan's. *Fast fidelity only.*
pub(crate) trait Application {
    /// The stored body of a message: [`tag`], followed by the application's bytes.
    fn body(&self, item: Item) -> Option<Bytes>;

    /// Runs the user's handler, at some instant of its simulated duration, and returns its outcome.
    fn act(&mut self, call: &Call, body: &Bytes) -> Deed;

    /// Takes the failure that the application has detected, if any. Each failure is returned once.
    fn complaint(&mut self) -> Option<String>;
}

/// One invocation of a handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// The true time of the invocation.
    pub(crate) at: Duration,
    pub(crate) service: u32,
    /// The incarnation of the service's process.
    pub(crate) life: u32,
    /// The consumer's index in `ServicePlan::consumes`.
    pub(crate) sub: u32,
    pub(crate) item: Item,
    pub(crate) attempt: u32,
}

/// The prefix that identifies the message in every stored body, including user-supplied ones.
#[must_use]
pub(crate) fn tag(item: Item) -> Vec<u8> {
    format!("m{:010}.", item.0).into_bytes()
}

/// The length of a [`tag`].
pub(crate) const TAG: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_names_its_message_and_holds_every_byte() {
        let work = Work { bytes: 600, ..Work::default() };
        let body = body(Item(4711), &work);
        assert_eq!(item_of(&body), Some(Item(4711)));
        assert_eq!(body.len(), 600);
        assert!((0..=255u8).all(|byte| body.contains(&byte)));
        assert_eq!(item_of(b"m12"), None);
        assert_eq!(item_of(b"x0000000001.rest"), None);
    }
}
