//! The settings of a shared limit.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use super::InvalidSetting;
use crate::key::{self, Key};
use crate::name::{MessageId, is_name};
use crate::output::Delivery;
use crate::topic::BadName;

/// The broker's clock counts microseconds.
const RATES: core::ops::RangeInclusive<f64> = 0.000_001..=1_000_000.0;

/// A rate or a concurrency limit that all workers share. Apply it with [`Group::limit`](crate::driver::Group::limit).
///
/// All consumers that use one name share the limit, whatever their topic and group.
///
/// ```
/// # use flota_core::driver::{Client, HandlerResult, Job, Limit};
/// # async fn bill(_: Job) -> HandlerResult { Ok(()) }
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let stripe = Limit::new("stripe").rate(100).concurrency(20);
/// let tenant = Limit::new("tenant").rate(5).per_header("tenant");
/// client.topic("orders").group("billing").limit(stripe)?.limit(tenant)?.run(bill).await?;
/// # Ok(())
/// # }
/// ```
///
/// The state of a limit is on two brokers, which its name selects. Both must grant a start, so the limit holds while one
/// broker joins, fails or loses its data. A limit counts messages, also in batches, and retries count too. If workers
/// disagree on a number, the largest is the bound.
#[derive(Clone, Debug)]
#[must_use = "a limit has no effect until you pass it to `Group::limit`"]
pub struct Limit {
    name: String,
    rate: Option<f64>,
    concurrency: Option<u32>,
    per: Option<Per>,
}

#[derive(Clone, Debug)]
enum Per {
    Key,
    Header(String),
}

impl Limit {
    /// Creates a limit that still needs a rate or a concurrency. `name` follows the rules for topic names.
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), rate: None, concurrency: None, per: None }
    }

    /// Starts at most `per_second` messages a second, evenly spaced, from 0.000001 to 1,000,000.
    ///
    /// The brokers grant at most `per_second` × (W + 0.1 s) + 1 starts in any time W. Idle time is not saved up for a
    /// burst. A consumer discards a grant that it could not use within 100 ms, or within twice the time that its last
    /// grant took.
    pub fn rate(self, per_second: impl Into<f64>) -> Self {
        Self { rate: Some(per_second.into()), ..self }
    }

    /// Handles at most `messages` at once, at least 1.
    ///
    /// Each message holds a permit until its handler returns. The permits of a crashed worker stay taken for 15 s. A worker
    /// that reaches no broker for 14 s [cancels](crate::driver::Job::cancelled) its handlers, and their messages use no
    /// attempt. A suspended process or a blocked thread can outlive its permit, so this is not a lock.
    ///
    /// A worker with a backlog reuses its permits. If another worker has none, it returns them after 1 s.
    pub fn concurrency(self, messages: u32) -> Self {
        Self { concurrency: Some(messages), ..self }
    }

    /// Applies the rate to each message key separately. The concurrency still applies to all messages together.
    ///
    /// A message over its key's rate is [snoozed](crate::driver::Job::snooze) until its turn, so that other keys go on.
    /// In an ordered group it waits in the consumer instead. Messages without a key share one rate.
    pub fn per_key(self) -> Self {
        Self { per: Some(Per::Key), ..self }
    }

    /// Like [`per_key`](Self::per_key), for each value of the header `name`.
    pub fn per_header(self, name: &str) -> Self {
        Self { per: Some(Per::Header(name.into())), ..self }
    }

    pub(super) fn check(&self) -> Result<(), InvalidSetting> {
        let problem = match self {
            Self { name, .. } if !is_name(name) => {
                return Err(InvalidSetting(format!("invalid limit: {}", BadName(name.clone()))));
            }
            Self { rate: Some(rate), .. } if !RATES.contains(rate) => {
                format!("the rate is {rate:?}; use 0.000001 to 1000000 messages per second")
            }
            Self { concurrency: Some(0), .. } => "the concurrency is 0; use at least 1".to_string(),
            Self { rate: None, concurrency: None, .. } => "set a rate, a concurrency or both".to_string(),
            Self { rate: None, per: Some(_), .. } => "a limit per key or header needs a rate".to_string(),
            Self { per: Some(Per::Header(name)), .. } if name.is_empty() => "the header name is empty".to_string(),
            _ => return Ok(()),
        };
        Err(InvalidSetting(format!("invalid limit {}: {problem}", self.name)))
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn per_second(&self) -> Option<f64> {
        self.rate
    }

    pub(super) fn permits(&self) -> Option<u32> {
        self.concurrency
    }

    pub(super) fn is_keyed(&self) -> bool {
        self.per.is_some()
    }

    /// The key of the tokens that a message needs.
    pub(super) fn tokens_of(&self, delivery: &Delivery) -> Key {
        let value = self.per.as_ref().map(|per| match per {
            Per::Key => delivery.key(),
            Per::Header(name) => delivery.headers().find(|(is, _)| is == name).map(|(_, value)| value),
        });
        key::tokens(&self.name, value.map(|value| MessageId::of(value.unwrap_or_default())))
    }

    /// The numbers, as consumers register them and the doctor shows them.
    pub(super) fn describe(&self) -> impl fmt::Display {
        let per = match &self.per {
            None => String::new(),
            Some(Per::Key) => " per key".into(),
            Some(Per::Header(name)) => format!(" per header {name}"),
        };
        let rate = self.rate.map(|rate| format!("rate {rate}{per}"));
        let concurrency = self.concurrency.map(|permits| format!("concurrency {permits}"));
        concurrency.into_iter().chain(rate).collect::<alloc::vec::Vec<_>>().join(", ")
    }
}
