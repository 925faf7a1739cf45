//! Formats observations as lines of the text trace.

use std::fmt;

use flota_core::output::BrokerChange;

use super::{Hand, Host, Item, Line, Operated, Owned, Phase, Seen, What, Word};
use crate::broker::{Change, Why};
use crate::world;

impl Seen {
    /// Returns whether the observation appears in the text trace. Frequent low-level ones, such as engine turns, socket
    /// writes and datagrams, do not.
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

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Besides `XADD`, this stands for the commands and scripts that store scheduled and list messages.
            Self::Add(Some(item)) => write!(f, "store {item}"),
            Self::Add(None) => f.write_str("store a message"),
            Self::Ack(_) => f.write_str("XACK"),
            Self::ReadGroup => f.write_str("XREADGROUP"),
            Self::Read => f.write_str("XREAD"),
            Self::Script(script) => write!(f, "script {script:?}"),
            Self::Auth => f.write_str("authenticate"),
            Self::Other(name) => f.write_str(name),
        }
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = lifecycle(self).or_else(|| messaging(self)).or_else(|| patterns(self)).or_else(|| network(self));
        match text {
            Some(text) => f.write_str(&text),
            // Engine internals, which only a custom watcher prints.
            None => write!(f, "{self:?}"),
        }
    }
}

/// Describes phases, faults, operator actions, and the starts and stops of processes.
fn lifecycle(what: &What) -> Option<String> {
    Some(match what {
        What::Phase(Phase::WarmUp) => "phase: warm-up".into(),
        What::Phase(Phase::Safety) => "phase: workload and faults".into(),
        What::Phase(Phase::Liveness) => "phase: recovery".into(),
        What::Phase(Phase::Quiesce) => "phase: shutdown".into(),
        What::Phase(Phase::End) => "phase: end".into(),
        What::FaultBegins(fault) => format!("fault {fault} begins"),
        What::FaultEnds(fault) => format!("fault {fault} ends"),
        What::Born(life) | What::Up(life) => format!("process {life} started"),
        What::Died(life) => format!("process {life} killed"),
        What::Down => "process ended".into(),
        What::Stopping { grace_us } => format!("shutting down, grace period {} ms", grace_us / 1_000),
        What::Stopped => "stopped".into(),
        What::Paused => "paused".into(),
        What::Resumed => "resumed".into(),
        What::Forgot(u64::MAX) => "all data lost".into(),
        What::Forgot(0) => "data reloaded".into(),
        What::Forgot(writes) => format!("data reloaded without the last {writes} writes"),
        What::Operated(Operated::Emptied(broker)) => format!("drained broker {broker}"),
        What::Operated(Operated::Paused(topic, group)) => format!("paused group g{group} of t{topic}"),
        What::Operated(Operated::Resuming(topic, group)) => format!("resuming group g{group} of t{topic}"),
        What::Operated(Operated::Replayed(count)) => format!("replayed {count} dead letters"),
        What::Warned(warning) => format!("warning: {warning:?}"),
        What::Audited(Err(text)) => format!("engine audit failed: {text}"),
        What::Rerun { inputs, differs: None } => format!("replayed {inputs} inputs with the same outputs"),
        What::Rerun { differs: Some((input, text)), .. } => format!("replay diverged after input {input}: {text}"),
        _ => return None,
    })
}

/// Describes sends, and the consumption of topics.
fn messaging(what: &What) -> Option<String> {
    Some(match what {
        What::Submitted { item, accepted: Ok(()) } => format!("send {item}"),
        What::Submitted { item, accepted: Err(why) } => format!("send {item} rejected: {why}"),
        What::Cancelled { item, live: true } => format!("cancel {item}"),
        What::Cancelled { item, live: false } => format!("cancel {item} (already resolved)"),
        What::Done { item, result: Ok(at) } => format!("{item} stored as {} on {}", at.entry, broker(at.broker)),
        What::Done { item, result: Err(error) } => format!("send {item} failed: {error}"),
        What::Stray => "result for an unknown operation".into(),
        What::Subscribed(consumer) => format!("consumer {consumer} subscribed"),
        What::Unsubscribing(consumer) => format!("consumer {consumer} unsubscribing"),
        What::Unsubscribed(consumer) => format!("consumer {consumer} unsubscribed"),
        What::Delivered(given) => {
            let (id, item, on) = (delivery(given.hand), message(given.item), broker(given.broker));
            format!("{id}: {item}, entry {} on {on}, delivery count {}", given.entry, given.deliveries)
        }
        What::Started(hand) => format!("{}: handler started", delivery(*hand)),
        What::Settled { hand, verdict, live: true } | What::Parted { hand, verdict } => {
            format!("{}: verdict {verdict:?}", delivery(*hand))
        }
        What::Settled { hand, verdict, live: false } => format!("{}: verdict {verdict:?} (stale)", delivery(*hand)),
        What::Answered { hand, result } => format!("{}: receipt {result:?}", delivery(*hand)),
        What::Overdue(hand) => format!("{}: handler timed out", delivery(*hand)),
        What::Fenced(hand) => format!("{}: fenced", delivery(*hand)),
        What::Partition(owned) => {
            let Owned { topic, group, partition, token, .. } = &**owned;
            let (change, on) = (if owned.mine { "acquired" } else { "lost" }, broker(owned.broker));
            format!("group {group} {change} partition {partition} of {topic} on {on}, token {token}")
        }
        _ => return None,
    })
}

/// Describes list queues, request-reply and broadcast.
fn patterns(what: &What) -> Option<String> {
    Some(match what {
        What::Mail(mail) => {
            format!("{}: {} from a list on {}", delivery(mail.hand), message(mail.item), broker(mail.broker))
        }
        What::Leaving(consumer) => format!("list consumer {consumer} unsubscribing"),
        What::Rung(line) => format!("{}: notified that a list message is due", connection(*line)),
        What::Called { number, to, .. } => format!("call {number} sent to service name {to}"),
        What::CallEnded { number, end } => format!("call {number} ended: {end:?}"),
        What::Requested(Some((service, number))) => format!("serving call {number} from service {service}"),
        What::Requested(None) => "serving an unknown request".into(),
        What::Listening(subscriber) => format!("subscriber {subscriber} subscribed"),
        What::Unlistening(subscriber) => format!("subscriber {subscriber} unsubscribed"),
        What::Broadcast(got) => {
            format!(
                "subscriber {} received {}, entry {} on {}",
                got.ear,
                message(got.item),
                got.entry,
                broker(got.broker)
            )
        }
        What::Missed(gap) => format!("subscriber {}: gap after {} on {}", gap.ear, gap.after, broker(gap.broker)),
        _ => return None,
    })
}

/// Describes fleet membership, connections and the commands that brokers execute.
fn network(what: &What) -> Option<String> {
    Some(match what {
        What::Fleet { address, change, .. } => match change {
            BrokerChange::Unready(why) => format!("broker at {address} not ready: {:?}, {}", why.reason, why.detail),
            BrokerChange::Expired { silent_ms } => format!("broker at {address} expired after {silent_ms} ms"),
            change => format!("broker at {address} {}", format!("{change:?}").to_lowercase()),
        },
        What::Dialled { line, to, .. } => format!("{}: connecting to {to}", connection(*line)),
        What::Connected(line) => format!("{}: connected", connection(*line)),
        What::Accepted(line) => format!("{}: accepted", connection(*line)),
        What::Closed { line, why } => format!("{}: lost: {:?}, {}", connection(*line), why.reason, why.detail),
        What::HungUp(line) | What::Dropped(line) => format!("{}: closed", connection(*line)),
        What::Stuck(line) => format!("{}: send buffer full", connection(*line)),
        What::Executed { line, command, refused: None } => format!("{}: {command}", connection(*line)),
        What::Executed { line, command, refused: Some(code) } => {
            format!("{}: {command} refused with {code}", connection(*line))
        }
        What::Changed(change) => format!("  {}", data_change(change)),
        What::Keeps(key) => format!("  {}: created without a TTL", text(key)),
        What::Gap(command) => format!("command not modelled: {command}"),
        _ => return None,
    })
}

/// Describes a change to a broker's data.
fn data_change(change: &Change) -> String {
    let (key, what) = match change {
        Change::Added { key, id, fields } => (key, format!("added {id} ({})", message(world::item_in(fields)))),
        Change::Removed { key, id, why: Why::Trimmed } => (key, format!("trimmed {id}")),
        Change::Removed { key, id, why: Why::Deleted } => (key, format!("deleted {id}")),
        Change::Pending { key, group, id, consumer, from, idle_ms, deliveries } => {
            let from = from.as_ref().map_or(String::new(), |from| format!(", from {} after {idle_ms} ms", text(from)));
            (key, format!("{id} pending in {} for {}{from}, delivery count {deliveries}", text(group), text(consumer)))
        }
        Change::Acked { key, group, id, .. } => (key, format!("{id} acknowledged in {}", text(group))),
        Change::Dropped { key, group, id, .. } => {
            (key, format!("{id} dropped from the pending list of {}", text(group)))
        }
        Change::Group { key, group, at: Some(id) } => (key, format!("group {} set to {id}", text(group))),
        Change::Group { key, group, at: None } => (key, format!("group {} deleted", text(group))),
        Change::ConsumerGone { key, group, consumer, pending } => {
            (key, format!("consumer {} deleted from {} with {pending} pending", text(consumer), text(group)))
        }
        // A retry or a scheduled message, which is stored as MessagePack.
        Change::Field { key, field, value: Some(value) } if !value.is_ascii() => {
            (key, format!("field {} set to {} bytes", text(field), value.len()))
        }
        Change::Field { key, field, value: Some(value) } => {
            (key, format!("field {} set to \"{}\"", text(field), text(value)))
        }
        Change::Field { key, field, value: None } => (key, format!("field {} deleted", text(field))),
        Change::Queue { key, messages } => {
            let items: Vec<String> = messages.iter().map(|body| message(world::item_pushed(body))).collect();
            (key, format!("holds [{}]", items.join(", ")))
        }
        Change::HashGone { key } | Change::StreamGone { key } => (key, "deleted".into()),
    };
    format!("{}: {what}", text(key))
}

/// Shows bytes on one line, cut to a length that keeps message bodies from flooding the trace.
fn text(bytes: &[u8]) -> String {
    const MAX_BYTES: usize = 100;
    match bytes.get(..MAX_BYTES).filter(|_| bytes.len() > MAX_BYTES) {
        Some(start) => format!("{}...", start.escape_ascii()),
        None => bytes.escape_ascii().to_string(),
    }
}

fn delivery(hand: Hand) -> String {
    format!("delivery {}.{}", hand.life, hand.number)
}

fn message(item: Option<Item>) -> String {
    item.map_or_else(|| "unknown body".into(), |item| item.to_string())
}

fn broker(index: Option<u32>) -> String {
    index.map_or_else(|| "an unknown broker".into(), |index| format!("broker {index}"))
}

fn connection(line: Line) -> String {
    if line == Line::OPERATOR { "operator".into() } else { format!("connection {}", line.0) }
}
