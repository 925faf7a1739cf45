//! Records the timeline of a run and the outcome of each message.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::run::Message;
use super::service::Verdict;
use crate::oracle::Ledger;
use crate::plan::{Plan, Trouble};
use crate::seen::{Hand, Host, Item, Seen, What};
use crate::world::app::{Call, TAG};

/// One line of the timeline.
#[derive(Clone, Debug)]
pub(super) struct Line {
    /// Simulated time, in microseconds.
    pub(super) at: u64,
    /// The message that the line is about; `None` for events of a host or a fault.
    pub(super) item: Option<Item>,
    pub(super) text: String,
}

pub(super) struct Notes {
    ledger: Ledger,
    lines: Vec<Line>,
    /// The handler call counts of each message.
    calls: Vec<Calls>,
    /// The display name of each message: its quoted body.
    names: Vec<String>,
    hands: BTreeMap<(u32, Hand), Item>,
    faults: Vec<Trouble>,
    sender: u32,
}

#[derive(Clone, Copy, Default)]
struct Calls {
    all: u32,
    done: u32,
}

impl Notes {
    /// `bodies` are the stored bodies, including their tags.
    pub(super) fn new(plan: &Plan, bodies: &[Bytes]) -> Self {
        Self {
            ledger: Ledger::new(plan),
            lines: Vec::new(),
            calls: vec![Calls::default(); bodies.len()],
            names: bodies.iter().map(|body| shown(own(body))).collect(),
            hands: BTreeMap::new(),
            faults: plan.faults.iter().map(|fault| fault.what.clone()).collect(),
            sender: (plan.services.len() as u32).saturating_sub(1),
        }
    }

    /// Records a handler call.
    pub(super) fn called(&mut self, call: &Call, verdict: Verdict) {
        if let Some(calls) = self.calls.get_mut(call.item.0 as usize) {
            calls.all += 1;
            calls.done += u32::from(verdict == Verdict::Done);
        }
        let text = format!(
            "service {} (process {}): the handler is called with {}, delivery {}, and returns {verdict:?}",
            call.service,
            call.life,
            self.name(call.item),
            call.attempt
        );
        let at = u64::try_from(call.at.as_micros()).unwrap_or(u64::MAX);
        self.lines.push(Line { at, item: Some(call.item), text });
    }

    pub(super) fn see(&mut self, seen: &Seen) {
        self.ledger.see(seen);
        let told = match seen.host {
            Host::World => self.tell_world(&seen.what),
            Host::Service(service) => self.tell_service(service, &seen.what),
            Host::Broker(broker) => match &seen.what {
                What::Up(_) => Some((None, format!("broker {broker} is up"))),
                What::Down => Some((None, format!("broker {broker} is down"))),
                What::Forgot(u64::MAX) => Some((None, format!("broker {broker} loses all its data"))),
                What::Forgot(commands) if *commands > 0 => {
                    Some((None, format!("broker {broker} loses its last {commands} writes")))
                }
                _ => None,
            },
        };
        if let Some((item, text)) = told {
            self.lines.push(Line { at: seen.at, item, text });
        }
    }

    fn tell_world(&self, what: &What) -> Option<(Option<Item>, String)> {
        let fault = |index: &u32| self.faults.get(*index as usize);
        match what {
            What::FaultBegins(index) => Some((None, format!("fault starts: {:?}", fault(index)?))),
            What::FaultEnds(index) => Some((None, format!("fault ends: {:?}", fault(index)?))),
            _ => None,
        }
    }

    fn tell_service(&mut self, service: u32, what: &What) -> Option<(Option<Item>, String)> {
        let who = if service == self.sender { "the producer".to_string() } else { format!("service {service}") };
        Some(match what {
            What::Born(life) if service != self.sender => (None, format!("{who} starts (process {life})")),
            What::Died(life) => (None, format!("{who} dies (process {life})")),
            What::Paused => (None, format!("{who} is suspended")),
            What::Resumed => (None, format!("{who} resumes")),
            What::Submitted { item, accepted: Ok(()) } => (Some(*item), format!("{who} sends {}", self.name(*item))),
            What::Submitted { item, accepted: Err(why) } => {
                (Some(*item), format!("{who} cannot send {}: {why}", self.name(*item)))
            }
            What::Done { item, result: Ok(place) } => {
                let broker = place.broker.map_or_else(|| "?".to_string(), |broker| broker.to_string());
                (Some(*item), format!("{who} gets confirmation that {} is stored on broker {broker}", self.name(*item)))
            }
            What::Done { item, result: Err(error) } => {
                (Some(*item), format!("{who} gets an error for {}: {error}", self.name(*item)))
            }
            What::Delivered(given) => {
                let item = given.item?;
                self.hands.insert((service, given.hand), item);
                let broker = given.broker.map_or_else(|| "?".to_string(), |broker| broker.to_string());
                (Some(item), format!("{who} receives {} from broker {broker}", self.name(item)))
            }
            What::Answered { hand, result } => {
                let item = self.hands.remove(&(service, *hand))?;
                (Some(item), format!("{who} gets the settlement result for {}: {result:?}", self.name(item)))
            }
            What::Overdue(hand) => {
                let item = self.hands.get(&(service, *hand)).copied()?;
                (Some(item), format!("{who}: the handler of {} times out", self.name(item)))
            }
            _ => return None,
        })
    }

    fn name(&self, item: Item) -> &str {
        self.names.get(item.0 as usize).map_or("?", String::as_str)
    }

    /// Returns the outcome of each message, and the timeline.
    pub(super) fn into_parts(self, plan: &Plan, topics: &[String], bodies: &[Bytes]) -> (Vec<Message>, Vec<Line>) {
        let outcomes = self.ledger.outcomes();
        let messages = bodies.iter().zip(&self.calls).zip(outcomes).zip(&self.ledger.items).zip(&plan.work);
        let messages = messages.map(|((((body, calls), outcome), state), work)| Message {
            topic: topics.get(usize::from(work.topic)).cloned().unwrap_or_default(),
            body: body.slice(TAG.min(body.len())..),
            sent: outcome.done,
            stored: u32::try_from(state.stores.len()).unwrap_or(u32::MAX),
            calls: calls.all,
            done: calls.done,
            dead: outcome.dead > 0,
        });
        let messages = messages.collect();
        (messages, self.lines)
    }
}

/// Strips the simulator's tag from a stored body.
fn own(body: &[u8]) -> &[u8] {
    body.get(TAG..).unwrap_or_default()
}

/// Quotes a body, truncated to fit on one line.
fn shown(body: &[u8]) -> String {
    const MOST: usize = 60;
    let text = String::from_utf8_lossy(body);
    if text.chars().count() <= MOST {
        return format!("{text:?}");
    }
    format!("{:?}…", text.chars().take(MOST).collect::<String>())
}
