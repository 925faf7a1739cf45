//! Listing the schedules of recurring jobs, from the records that their schedulers write.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::pipeline::try_all;
use super::recurring::SILENT_MS;
use super::{Access, Admin, Broker, PAGE, ScheduleRecord, check};
use crate::driver::client::Error;
use crate::key;

/// A tick that is this late is overdue. It covers an expired claim and a failover.
const LATE_MS: u64 = 30_000;

/// A schedule, for the `flota` command. Times are in Unix milliseconds.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ListedSchedule {
    /// The topic that gets the ticks.
    pub topic: String,
    /// The name within the topic.
    pub name: String,
    /// `every 5m`, or a cron expression and its time zone. Release 0.1.0 does not store it.
    pub schedule: Option<String>,
    /// `running`; `overdue` if a scheduler runs and a tick is late; or `stopped` if no scheduler runs.
    pub state: &'static str,
    /// The first tick that has been neither sent nor skipped, if there is one.
    pub next_ms: Option<u64>,
    /// The last tick whose send has begun.
    pub last_ms: Option<u64>,
}

/// What one broker knows of a schedule.
struct Stored {
    record: Option<ScheduleRecord>,
    /// The time since a scheduler last reported.
    silent_ms: u64,
    now_ms: u64,
}

impl Admin {
    /// Returns the schedules of one topic or of all, ordered by topic and name. For the `flota` command.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    #[doc(hidden)]
    pub async fn schedules(&self, topic: Option<&str>) -> Result<Vec<ListedSchedule>, Error> {
        topic.into_iter().try_for_each(check)?;
        let mut by_name = BTreeMap::<(String, String), Vec<Stored>>::new();
        let found = self.scope(Access::Read).await?.each(|broker| broker.stored_schedules(topic)).await?;
        for (member, stored) in found.into_iter().flatten() {
            if let Some((topic, name)) = member.split_once(':') {
                by_name.entry((topic.into(), name.into())).or_default().push(stored);
            }
        }
        Ok(by_name.into_iter().filter_map(|((topic, name), copies)| merge(topic, name, &copies)).collect())
    }
}

impl Broker {
    async fn stored_schedules(self, topic: Option<&str>) -> Result<Vec<(String, Stored)>, Error> {
        let mut members = self.schedule_members().await?;
        members.retain(|(member, _)| topic.is_none_or(|topic| member.split(':').next() == Some(topic)));
        let (broker, now_ms) = (&self, self.now_ms().await?);
        let read = |(member, seen_ms): (String, u64)| async move {
            let record = broker.schedule_record(&key::schedule(&member)).await?;
            Ok((member, Stored { record, silent_ms: now_ms.saturating_sub(seen_ms), now_ms }))
        };
        try_all(members.into_iter().map(read).collect(), PAGE).await
    }
}

fn merge(topic: String, name: String, copies: &[Stored]) -> Option<ListedSchedule> {
    let records = || copies.iter().filter_map(|copy| copy.record.as_ref());
    // The record from which a new scheduler would continue.
    let newest = records().max_by_key(|record| (record.last, record.next > record.last, record.ttl_ms))?;
    let next_ms = Some(newest.next).filter(|next| *next > newest.last);
    let state = if copies.iter().all(|copy| copy.silent_ms >= SILENT_MS) {
        "stopped"
    } else if next_ms.is_some_and(|next| copies.iter().all(|copy| copy.now_ms.saturating_sub(next) >= LATE_MS)) {
        "overdue"
    } else {
        "running"
    };
    let last_ms = records().map(|record| record.sent).max().filter(|sent| *sent > 0);
    Some(ListedSchedule { topic, name, schedule: newest.identity.as_deref().map(describe), state, next_ms, last_ms })
}

/// Spells a stored schedule as a user would write it.
fn describe(identity: &str) -> String {
    let period = identity.strip_prefix("@every ").and_then(|it| it.strip_suffix("ms")?.parse::<u64>().ok());
    let Some(period) = period else {
        // A cron expression is stored with its seconds.
        return identity.strip_prefix("0 ").unwrap_or(identity).into();
    };
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| period.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("every {}{unit}", period / size)
}
