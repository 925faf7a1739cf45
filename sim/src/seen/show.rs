//! Formats observations as lines of a trace.

use std::fmt;

use super::{Host, Item, Seen, What};

impl Seen {
    /// Whether the observation is shown in traces and failure reports. Routine events, such as engine turns and socket
    /// writes, are left out.
    #[must_use]
    pub fn is_transition(&self) -> bool {
        !matches!(
            self.what,
            What::Turn { .. }
                | What::Early { .. }
                | What::Audited(Ok(()))
                | What::Sent(..)
                | What::Replied(_)
                | What::Heard { .. }
                | What::Looked { .. }
                | What::Wrote { .. }
        )
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World => f.write_str("world"),
            Self::Service(n) => write!(f, "service {n}"),
            Self::Broker(n) => write!(f, "broker {n}"),
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>12} {:<11} ", Seconds(self.at), self.host.to_string())?;
        self.what.fmt(f)
    }
}

/// Microseconds, shown as seconds.
struct Seconds(u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000))
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done { item, result: Ok(place) } => match place.broker {
                Some(broker) => write!(f, "done {item}: stored on broker {broker} as {}", place.entry),
                None => write!(f, "done {item}: stored as {}", place.entry),
            },
            Self::Done { item, result: Err(error) } => write!(f, "done {item}: {error}"),
            Self::Submitted { item, accepted: Ok(()) } => write!(f, "send {item}"),
            Self::Submitted { item, accepted: Err(why) } => write!(f, "send {item} refused: {why}"),
            Self::Delivered(given) => {
                let item = given.item.map_or_else(|| "an unknown message".to_string(), |item| item.to_string());
                write!(f, "delivered {item} ({} of broker ", given.entry)?;
                match given.broker {
                    Some(broker) => write!(f, "{broker}")?,
                    None => f.write_str("?")?,
                }
                write!(f, ", delivery count {}) as job {}.{}", given.deliveries, given.hand.life, given.hand.number)
            }
            Self::Settled { hand, verdict, live } => {
                let stale = if *live { "" } else { " (no longer in flight)" };
                write!(f, "settle job {}.{}: {verdict:?}{stale}", hand.life, hand.number)
            }
            Self::Answered { hand, result } => write!(f, "job {}.{} settlement: {result:?}", hand.life, hand.number),
            Self::Started(hand) => write!(f, "handler starts for job {}.{}", hand.life, hand.number),
            Self::Fenced(hand) => write!(f, "job {}.{} is fenced", hand.life, hand.number),
            Self::Partition(owned) => {
                let (topic, group, partition, token) = (&owned.topic, &owned.group, owned.partition, owned.token);
                let change = if owned.mine { "acquired" } else { "lost" };
                write!(f, "{group} of {topic}: partition {partition} of broker ")?;
                match owned.broker {
                    Some(broker) => write!(f, "{broker} {change} #{token}"),
                    None => write!(f, "? {change} #{token}"),
                }
            }
            Self::Broadcast(heard) => {
                let item = heard.item.map_or_else(|| "an unknown message".to_string(), |item| item.to_string());
                write!(f, "subscriber {} receives {item} ({} of broker {:?})", heard.ear, heard.entry, heard.broker)
            }
            Self::Fleet { id, address, change } => write!(f, "{id:?} at {address}: {change:?}"),
            Self::Dialled { line, to, .. } => write!(f, "open connection {} to {to}", line.0),
            Self::Connected(line) => write!(f, "connection {} established", line.0),
            Self::Closed { line, why } => write!(f, "connection {} closed: {:?}, {}", line.0, why.reason, why.detail),
            Self::HungUp(line) => write!(f, "close connection {}", line.0),
            Self::Executed { line, command, refused: None } => write!(f, "connection {}: {command:?}", line.0),
            Self::Executed { line, command, refused: Some(code) } => {
                write!(f, "connection {}: {command:?} refused: {code}", line.0)
            }
            Self::Changed(change) => write!(f, "  {change:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}
