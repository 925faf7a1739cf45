//! The settings of a shared limit.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::time::Duration;

use super::InvalidSetting;
use crate::name::is_name;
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
/// let tenant = Limit::new("tenant").rate(5).concurrency_each(2).per_header("tenant");
/// client.topic("orders").group("billing").limit(stripe)?.limit(tenant)?.run(bill).await?;
/// # Ok(())
/// # }
/// ```
///
/// The state of a limit is on two brokers, which its name selects. Both must grant a start, so the limit holds while one
/// broker fails or loses its data. Workers that know different brokers also ask one that they share. A limit counts
/// messages, also in batches, and retries count too. If workers disagree on a number, the largest is the bound.
///
/// A new worker starts nothing for 4 s if it lacks two brokers that another worker uses. In that time, the other worker
/// records its permits on a broker that both know.
#[derive(Clone, Debug)]
#[must_use = "a limit has no effect until you pass it to `Group::limit`"]
pub struct Limit {
    name: String,
    rate: Option<f64>,
    concurrency: Option<u32>,
    concurrency_each: Option<u32>,
    per: Option<Per>,
}

/// The part of a message that names its tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Per {
    Header(String),
    Key,
}

/// One number of a limit.
#[derive(Debug, PartialEq)]
pub(crate) struct Bound {
    pub(crate) name: String,
    pub(crate) measure: Measure,
    /// `None` if it covers all messages together.
    pub(crate) per: Option<Per>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Measure {
    Running(u32),
    Rate(Rate),
}

/// Starts per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rate(pub(crate) f64);

impl Limit {
    /// Creates a limit that still needs a rate or a concurrency. `name` follows the rules for topic names.
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), rate: None, concurrency: None, concurrency_each: None, per: None }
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
    ///
    /// If one of the limit's brokers restarts with its data, it still has the permits of the jobs that ended while it
    /// was down. They count until 15 s after the broker stopped.
    pub fn concurrency(self, messages: u32) -> Self {
        Self { concurrency: Some(messages), ..self }
    }

    /// Handles at most `messages` of each tenant at once, at least 1. It needs [`per_key`](Self::per_key) or
    /// [`per_header`](Self::per_header), and has permits like [`concurrency`](Self::concurrency).
    ///
    /// Each start and each end of a job runs a script on both of the limit's brokers, about 16 Redis commands in all.
    /// Jobs that start or end together share those scripts.
    pub fn concurrency_each(self, messages: u32) -> Self {
        Self { concurrency_each: Some(messages), ..self }
    }

    /// Applies the rate and [`concurrency_each`](Self::concurrency_each) to each message key separately. The
    /// [`concurrency`](Self::concurrency) still applies to all messages together.
    ///
    /// The keys [take turns](crate::driver::Group::fair_by_key), and one that is over its limit waits on the brokers, so
    /// that the others go on. Messages without a key count as one key.
    pub fn per_key(self) -> Self {
        Self { per: Some(Per::Key), ..self }
    }

    /// Like [`per_key`](Self::per_key), for each value of the header `name`.
    pub fn per_header(self, name: &str) -> Self {
        Self { per: Some(Per::Header(name.into())), ..self }
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        let problem = match self {
            Self { name, .. } if !is_name(name) => {
                return Err(InvalidSetting(format!("invalid limit: {}", BadName(name.clone()))));
            }
            Self { rate: Some(rate), .. } if !RATES.contains(rate) => {
                format!("the rate is {rate:?}; use 0.000001 to 1000000 messages per second")
            }
            Self { concurrency: Some(0), .. } | Self { concurrency_each: Some(0), .. } => {
                "the concurrency is 0; use at least 1".to_string()
            }
            Self { concurrency_each: Some(_), per: None, .. } => {
                "a concurrency for each tenant needs a key or header that names the tenant".to_string()
            }
            Self { rate: None, concurrency: None, concurrency_each: None, .. } => {
                "set a rate, a concurrency or both".to_string()
            }
            Self { rate: None, concurrency_each: None, per: Some(_), .. } => {
                "a limit per key or header needs a rate, or a concurrency for each".to_string()
            }
            Self { per: Some(Per::Header(name)), .. } if name.is_empty() => "the header name is empty".to_string(),
            _ => return Ok(()),
        };
        Err(InvalidSetting(format!("invalid limit {}: {problem}", self.name)))
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn per_second(&self) -> Option<Rate> {
        self.rate.map(Rate)
    }

    pub(crate) fn per(&self) -> Option<&Per> {
        self.per.as_ref()
    }

    pub(crate) fn bounds(&self) -> impl Iterator<Item = Bound> {
        let all = [
            (self.concurrency.map(Measure::Running), None),
            (self.concurrency_each.map(Measure::Running), self.per.clone()),
            (self.per_second().map(Measure::Rate), self.per.clone()),
        ];
        all.into_iter().filter_map(|(measure, per)| Some(Bound { name: self.name.clone(), measure: measure?, per }))
    }

    /// The numbers, as consumers register them and the doctor shows them.
    pub(crate) fn describe(&self) -> impl fmt::Display {
        let per = match &self.per {
            None => String::new(),
            Some(Per::Key) => " per key".into(),
            Some(Per::Header(name)) => format!(" per header {name}"),
        };
        let rate = self.rate.map(|rate| format!("rate {rate}{per}"));
        let concurrency = self.concurrency.map(|permits| format!("concurrency {permits}"));
        let each = self.concurrency_each.map(|permits| format!("concurrency {permits}{per}"));
        concurrency.into_iter().chain(each).chain(rate).collect::<alloc::vec::Vec<_>>().join(", ")
    }
}

impl Per {
    /// The name of the entry field.
    pub(crate) fn field(&self) -> String {
        match self {
            Self::Key => "key".into(),
            Self::Header(name) => format!("h:{name}"),
        }
    }

    pub(crate) fn value<'a>(&self, delivery: &'a Delivery) -> &'a [u8] {
        let value = match self {
            Self::Key => delivery.key(),
            Self::Header(name) => delivery.tenant_header(name),
        };
        value.unwrap_or_default()
    }
}

impl Bound {
    /// The most messages that could start in a short `time`, at least one.
    pub(crate) fn within(&self, time: Duration) -> usize {
        match self.measure {
            Measure::Running(most) => most as usize,
            Measure::Rate(rate) => rate.within(time),
        }
    }

    /// Grants are taken in this order. Permits are cheap to return, and a tenant over its rate uses no token of the others.
    pub(crate) fn rank(&self) -> u8 {
        match (self.measure, &self.per) {
            (Measure::Running(_), None) => 0,
            (Measure::Running(_), Some(_)) => 1,
            (Measure::Rate(_), Some(_)) => 2,
            (Measure::Rate(_), None) => 3,
        }
    }
}

impl Rate {
    /// The tokens in `time`, at least one.
    pub(crate) fn within(self, time: Duration) -> usize {
        (self.0 * time.as_secs_f64()).ceil().max(1.0) as usize
    }

    /// The time that `tokens` take.
    pub(crate) fn time_of(self, tokens: usize) -> Duration {
        Duration::try_from_secs_f64(tokens as f64 / self.0).unwrap_or(Duration::MAX)
    }
}
