//! What applications say and do: bodies that name their message, and the fate of each message in a handler's hands.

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
    // Every byte value turns up, the ones that end lines in RESP among them.
    let filler = (body.len()..length).map(|at| (at as u32).wrapping_mul(37).wrapping_add(item.0) as u8);
    if work.list {
        // In JSON it is a text that needs no escapes.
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

/// The message that is pushed to a list queue: by itself, or in an envelope.
#[must_use]
pub(crate) fn item_pushed(body: &[u8]) -> Option<Item> {
    const MESSAGE: &[u8] = br#""message":""#;
    let at = body.windows(MESSAGE.len()).position(|part| part == MESSAGE).map(|at| at + MESSAGE.len());
    item_of(body.get(at.unwrap_or(0)..)?)
}

/// The name of a service.
pub(crate) fn service(number: u8) -> String {
    format!("s{number}")
}

/// The number of a call, among all lives of its process.
pub(crate) fn call_number(life: u32, made: u32) -> u64 {
    u64::from(life) << 32 | u64::from(made)
}

/// What is asked: who asks, in which call, and whether the server is to fail.
pub(crate) fn call_body(service: u32, number: u64, fails: bool) -> String {
    format!("{service}/{number}/{}", if fails { "fail" } else { "\u{e4}\"\\" })
}

/// The call that a request or an answer is about.
pub(crate) fn call_of(body: &str) -> Option<(u32, u64)> {
    let mut parts = body.split('/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// What a server answers: the same, or that it failed.
pub(crate) fn answer(body: &str) -> Result<Content, String> {
    if body.ends_with("/fail") { Err("as it was told".to_string()) } else { Ok(body.into()) }
}

/// How long the handler of a message of a list queue takes that usually takes so long, in microseconds.
pub(crate) fn mail_us(fate: Fate, usual_us: u64) -> u64 {
    if fate == Fate::Hold { HOLD_MS * 1_000 } else { usual_us }
}

/// Identifies the message in the `payload` field of `XADD` arguments or of a stream entry.
#[must_use]
pub fn item_in(words: &[Bytes]) -> Option<Item> {
    let at = words.iter().position(|word| word.as_ref() == b"payload")?;
    item_of(words.get(at + 1)?)
}

/// What a member says of a partition.
#[must_use]
pub(crate) fn owned(event: &PartitionEvent, brokers: usize) -> Owned {
    let (mine, token) = match event.change {
        PartitionChange::Acquired(token) => (true, token.0),
        PartitionChange::Lost(token) => (false, token.0),
    };
    let (topic, group) = (event.topic.to_string(), event.group.to_string());
    Owned { topic, group, broker: broker_at(&event.broker, brokers), partition: event.partition, token, mine }
}

/// What a listener is told that it has missed.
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

/// What a handler does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deed {
    /// Settles so, after so many times the usual duration.
    Settle(Given, u64),
    /// Settles so, and once more.
    SettleTwice(Given),
    /// Ends its process.
    Crash,
    /// Does not end by itself.
    Hang,
}

/// What a handler of a group does with a message that has been delivered so many times.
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

/// An application that is not the plan's: it has bodies and handlers of its own. *Fast fidelity only.*
pub(crate) trait Application {
    /// The body of a message as it is stored: [`tag`] and the application's own bytes.
    fn body(&self, item: Item) -> Option<Bytes>;

    /// A handler does what it does, somewhere between its start and its end; and how it will end.
    fn act(&mut self, call: &Call, body: &Bytes) -> Deed;

    /// What it has found wrong, once.
    fn complaint(&mut self) -> Option<String>;
}

/// A handler at work on a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// True time.
    pub(crate) at: Duration,
    pub(crate) service: u32,
    /// The start of its process.
    pub(crate) life: u32,
    /// The consumer's place in `ServicePlan::consumes`.
    pub(crate) sub: u32,
    pub(crate) item: Item,
    pub(crate) attempt: u32,
}

/// What a stored body begins with, whoever wrote the rest: it names the message.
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
