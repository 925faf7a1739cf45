//! The messages that each fault has touched, and the part of the history that a report shows.
//!
//! The simulator cannot see an application's effects, so it cannot tell which message caused a failure. A report therefore
//! selects by facts, and states which.

use std::collections::BTreeSet;

use super::{History, Line, Message};
use crate::draw::Mark;

/// The most messages whose events a report selects.
const SHOWN: usize = 8;
/// The most messages that a report lists for one fault.
const LISTED: usize = 20;

/// A process, a broker, or with both the connection between them.
#[derive(Clone, Copy)]
pub(in crate::apps) struct Target {
    pub(in crate::apps) process: Option<u32>,
    pub(in crate::apps) broker: Option<u32>,
}

impl Target {
    fn covers(self, process: u32, broker: u32) -> bool {
        self.process.is_none_or(|own| own == process) && self.broker.is_none_or(|own| own == broker)
    }
}

/// The messages that were at a fault's target while the fault lasted.
pub(super) struct Touched {
    fault: usize,
    text: String,
    /// `None` once the fault has ended.
    target: Option<Target>,
    messages: BTreeSet<usize>,
}

impl Touched {
    pub(super) fn on_event(&mut self, message: usize, process: u32, broker: u32) {
        self.messages.extend(self.target.filter(|target| target.covers(process, broker)).map(|_| message));
    }
}

impl History {
    pub(in crate::apps) fn on_fault(&mut self, fault: usize, text: String, target: Target) {
        let messages = self.unfinished_at(target).into_iter().collect();
        self.touched.push(Touched { fault, text, target: Some(target), messages });
    }

    pub(in crate::apps) fn on_fault_end(&mut self, fault: usize) {
        self.touched.iter_mut().filter(|touched| touched.fault == fault).for_each(|touched| touched.target = None);
    }

    /// Keeps the last acknowledgement and the last send of a process in the report. The process may still have been working on
    /// those messages, although no broker shows that.
    pub(in crate::apps) fn on_interrupt(&mut self, process: u32) {
        let last = |mark| self.lines.iter().rposition(|line| line.mark == Some((process, mark)));
        self.last_steps.extend([Mark::Acked, Mark::Sent].into_iter().filter_map(last));
    }

    pub(in crate::apps) fn on_panic(&mut self, process: u32) {
        self.panicked = Some(process);
    }

    /// One line for each fault with the messages that it has touched, one with the duplicates, and one with the last steps.
    pub(in crate::apps) fn touched(&self) -> Vec<String> {
        let list = |label: &str, messages: Vec<usize>| {
            let mut bodies: Vec<_> = messages.iter().take(LISTED).map(|at| self.messages[*at].sent.quoted()).collect();
            bodies.extend((messages.len() > LISTED).then(|| format!("and {} more", messages.len() - LISTED)));
            (!bodies.is_empty()).then(|| format!("{label}: {}", bodies.join(", ")))
        };
        let faults = self.touched.iter().filter_map(|of| list(&of.text, of.messages.iter().copied().collect()));
        let repeated = list("stored again or claimed after a fault", self.those(|of| of.is_repeated));
        let last: BTreeSet<usize> = self.last_steps.iter().filter_map(|at| self.lines[*at].message).collect();
        let last = list("acknowledged or sent last by an interrupted process", last.into_iter().collect());
        faults.chain(repeated).chain(last).collect()
    }

    /// Returns a description of the messages that are selected for a failure with this text, and their events among those of
    /// processes and faults.
    pub(in crate::apps) fn excerpt(&self, failure: &str) -> (String, Vec<Line>) {
        let named = self.those(|message| is_named(message, failure));
        let held = self.panicked.map(|process| self.unfinished_at(Target { process: Some(process), broker: None }));
        let mut touched: BTreeSet<usize> = self.touched.iter().flat_map(|of| &of.messages).copied().collect();
        touched.extend(self.those(|message| message.is_repeated));
        let (failed, mut last_steps) = (self.those(|message| message.has_failed), &BTreeSet::new());
        // An assertion that compares two long lists names right and wrong messages alike.
        let (rule, mut chosen) = if (1..=SHOWN).contains(&named.len()) {
            ("that the failure names", named.clone())
        } else if let Some(held) = held.filter(|held| !held.is_empty()) {
            ("that the panicking process had in flight", held)
        } else if !touched.is_empty() || !self.last_steps.is_empty() {
            last_steps = &self.last_steps;
            ("that the faults touched", touched.into_iter().collect())
        } else if !failed.is_empty() {
            ("that were retried or dead-lettered", failed)
        } else {
            return ("all messages".into(), self.lines.clone());
        };
        let description = match chosen.len() {
            0 => "no message was in flight at the targets of the faults".into(),
            1..=SHOWN => format!("the messages {rule}"),
            all => format!("{SHOWN} of the {all} messages {rule}; name a message in the assertion to select it"),
        };
        chosen.sort_by_key(|at| (!self.messages[*at].is_repeated, named.binary_search(at).is_err()));
        chosen.truncate(SHOWN);
        let shown = |(at, line): (usize, &Line)| {
            if line.message.is_none_or(|message| chosen.contains(&message)) {
                return Some(line.clone());
            }
            let step = if matches!(line.mark, Some((_, Mark::Sent))) { "send" } else { "acknowledgement" };
            let text = || format!("{} (its last {step} before it was interrupted)", line.text);
            last_steps.contains(&at).then(|| Line { text: text(), ..*line })
        };
        (description, self.lines.iter().enumerate().filter_map(shown).collect())
    }

    /// The messages that are in flight at a target, or wait there if it is a broker.
    fn unfinished_at(&self, target: Target) -> Vec<usize> {
        self.those(|message| {
            message.holders.values().any(|(process, broker)| target.covers(*process, *broker))
                || (target.process.is_none() && message.waits_on == target.broker)
        })
    }

    fn those(&self, is_wanted: impl Fn(&Message) -> bool) -> Vec<usize> {
        (0..self.messages.len()).filter(|at| is_wanted(&self.messages[*at])).collect()
    }
}

/// Whether `text` has a message's body, id or key as whole words: `order 17` does not name `order 1`. A bare number names no
/// message, because it may be a count.
fn is_named(Message { sent, .. }: &Message, text: &str) -> bool {
    let is_whole = |(at, name): (usize, &str)| {
        !text[..at].ends_with(char::is_alphanumeric) && !text[at + name.len()..].starts_with(char::is_alphanumeric)
    };
    let names = [sent.text(), sent.id().into(), String::from_utf8_lossy(sent.key().unwrap_or_default())];
    names.iter().any(|name| name.contains(|c: char| !c.is_ascii_digit()) && text.match_indices(&**name).any(is_whole))
}
