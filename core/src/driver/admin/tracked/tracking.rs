//! Decides whether a group tracks its jobs, and so obeys a cancellation.

use super::search::Subject;
use crate::driver::admin::{Broker, Scope};
use crate::driver::client::Error;
use crate::driver::settings::tasks;

/// Of the answers of two brokers, the greater counts.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tracking {
    #[default]
    Unknown,
    Off,
    On,
}

impl Scope {
    /// The group's running consumers decide. If there are none, the answer is what the brokers have `stored`.
    pub(super) async fn tracking(&mut self, job: Subject<'_>, stored: Tracking) -> Result<Tracking, Error> {
        if self.has_tracking_consumer(job).await? {
            return Ok(Tracking::On);
        }
        let readers = self.each(|broker| async move { broker.readers(job.topic).await }).await?;
        let is_read = readers.into_iter().flatten().flatten().any(|(group, _)| group == job.group);
        Ok(if is_read { Tracking::Off } else { stored })
    }

    /// Whether a consumer tracks, or has done so. Older releases register their consumers, but do not mark the group.
    pub(super) async fn is_known_to_track(&mut self, job: Subject<'_>, stored: Tracking) -> Result<bool, Error> {
        // Tasks are always tracked, and can be sent before their first worker has created the group.
        let may_be_task = job.group == tasks::GROUP || job.group.is_empty();
        Ok(may_be_task || stored == Tracking::On || self.has_tracking_consumer(job).await?)
    }

    async fn has_tracking_consumer(&mut self, job: Subject<'_>) -> Result<bool, Error> {
        let mut all = self.each(Broker::registrations).await?.into_iter().flatten();
        Ok(all.any(|of| of.topic == job.topic && of.group == job.group && of.limit.is_none()))
    }
}
