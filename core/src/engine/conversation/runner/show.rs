//! What the engine says, as lines of a conversation.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{PROCESS, Runner};
use crate::op::Outcome;
use crate::output::{BrokerChange, BrokerEvent, Delivery, Event, Heard, Output, PartitionChange};

impl Runner {
    pub(super) fn show(&mut self, output: &Output) -> String {
        match output {
            Output::Dial { conn, to } => format!("dial c{} {to}", self.conns.name(*conn)),
            Output::Send { conn, command } => {
                format!("c{} {}", self.conns.name(*conn), self.shorten(&format!("{command:?}")))
            }
            Output::Hangup(conn) => format!("hangup c{}", self.conns.name(*conn)),
            Output::Datagram { to, payload } => {
                format!("datagram {to} {}", String::from_utf8_lossy(payload).replace('\t', " "))
            }
            Output::Event(event) => self.show_event(event),
            Output::Wait(_) => unreachable!("never collected"),
        }
    }

    fn show_event(&mut self, event: &Event) -> String {
        match event {
            Event::Broker(event) => self.show_broker(event),
            Event::Done { op, result } => {
                let op = self.ops.name(*op);
                let result = match result {
                    Ok(Outcome::Stored(stored)) => {
                        let id = self.shorten(&stored.id.to_string());
                        let broker = self.brokers.name(stored.broker);
                        match stored.due {
                            None => format!("stored {id} b{broker} p{} {}", stored.partition, stored.entry),
                            Some(due) => format!("scheduled {id} b{broker} p{} for {}", stored.partition, due.0),
                        }
                    }
                    Ok(Outcome::Reply(reply)) => format!("{:?}", reply.view()),
                    Err(error) => error.to_string(),
                };
                format!("done o{op} {result}")
            }
            Event::Answered { call, result } => {
                let call = self.calls.name(*call);
                match result {
                    Ok(answer) => format!("answered a{call} {:?} by {}", answer.content.body, answer.server),
                    Err(error) => format!("answered a{call} {error}"),
                }
            }
            Event::Delivery(delivery) => self.show_delivery(delivery),
            Event::Settled { delivery, result } => format!("settled d{} {result:?}", self.deliveries.name(*delivery)),
            Event::Overdue { sub, delivery } => {
                format!("overdue d{} s{}", self.deliveries.name(*delivery), self.subs.name(*sub))
            }
            Event::Fenced { delivery, .. } => format!("fenced d{}", self.deliveries.name(*delivery)),
            Event::Partition(event) => {
                let change = match event.change {
                    PartitionChange::Acquired(token) => format!("acquired #{token}"),
                    PartitionChange::Lost(token) => format!("lost #{token}"),
                };
                format!("{} p{} {change}", event.broker, event.partition)
            }
            Event::Unsubscribed { sub } => format!("unsubscribed s{}", self.subs.name(*sub)),
            Event::Listening { listener } => format!("listening l{}", self.listeners.name(*listener)),
            Event::Heard(heard) => self.show_heard(heard),
            Event::Behind { listener, messages } => format!("behind l{} {messages}", self.listeners.name(*listener)),
            Event::Gap(gap) => format!("gap l{} {gap}", self.listeners.name(gap.listener)),
            Event::Warning(warning) => format!("warning {warning:?}"),
            Event::Stopped => "stopped".into(),
        }
    }

    fn show_broker(&mut self, event: &BrokerEvent) -> String {
        let change = match &event.change {
            BrokerChange::Announced => format!("announced {}", event.address),
            BrokerChange::Unready(why) if why.detail.is_empty() => format!("unready {}", why.reason),
            BrokerChange::Unready(why) => format!("unready {}: {}", why.reason, why.detail),
            other => format!("{other:?}").to_lowercase(),
        };
        format!("b{} {change}", self.brokers.name(event.broker))
    }

    fn show_heard(&mut self, heard: &Heard) -> String {
        let indexes = heard.first as usize..(heard.first + heard.count) as usize;
        let message = |index| {
            let body = heard.batch.field(index, b"payload").unwrap_or_default().escape_ascii();
            format!(" {}=\"{body}\"", heard.batch.id(index))
        };
        let messages: String = indexes.map(message).collect();
        let behind = if heard.behind > 0 { format!(" and {} more", heard.behind) } else { String::new() };
        format!("heard l{} b{}{messages}{behind}", self.listeners.name(heard.listener), self.brokers.name(heard.broker))
    }

    fn show_delivery(&mut self, delivery: &Delivery) -> String {
        let field = |name| delivery.batch.field(delivery.index as usize, name);
        if let Some(date) = field(b"date") {
            // It is a request.
            let (delivery, sub) = (self.deliveries.name(delivery.delivery), self.subs.name(delivery.sub));
            let (date, body) = (date.escape_ascii(), field(b"payload").unwrap_or_default().escape_ascii());
            return format!("deliver d{delivery} s{sub} of {date} \"{body}\"");
        }
        if let Some(body) = field(b"") {
            // It is of a list.
            let (delivery, sub) = (self.deliveries.name(delivery.delivery), self.subs.name(delivery.sub));
            return format!("deliver d{delivery} s{sub} \"{}\"", body.escape_ascii());
        }
        let body = field(b"payload").unwrap_or_default().escape_ascii().to_string();
        let fence = delivery.fence.as_ref().map(|fence| format!(" token {}", fence.token)).unwrap_or_default();
        let attempt = if delivery.retry { format!(" attempt {}", delivery.attempt) } else { String::new() };
        format!(
            "deliver d{} s{} b{} {}{} {} #{}{attempt}{fence} \"{body}\"",
            self.deliveries.name(delivery.delivery),
            self.subs.name(delivery.sub),
            self.brokers.name(delivery.broker),
            if delivery.retry { 'r' } else { 'p' },
            delivery.partition,
            delivery.entry(),
            delivery.deliveries,
        )
    }

    /// Replaces what is long and says nothing: this process's name, message ids.
    pub(super) fn shorten(&mut self, text: &str) -> String {
        let text = text.replace(PROCESS, "me");
        let shorten_word = |word: &str| match uuid::Uuid::try_parse(word) {
            Ok(_) if word.len() == 36 => {
                let known = self.messages.iter().position(|known| known == word);
                let n = known.unwrap_or_else(|| {
                    self.messages.push(word.into());
                    self.messages.len() - 1
                });
                format!("m{n}")
            }
            _ => word.into(),
        };
        let words: Vec<String> = text.split(' ').map(shorten_word).collect();
        words.join(" ")
    }
}
