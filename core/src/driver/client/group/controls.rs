//! The settings of a group that hold messages back or follow them: limits, fairness, pools and tracking.

use core::time::Duration;

use super::{Group, Handlers, Topic};
use crate::driver::settings::{InvalidSetting, Limit, Per, Pool};
use crate::sync::Arc;
#[cfg(feature = "serde")]
use crate::{driver::client::group::Plan, driver::settings::tasks::Table, mutant::Mutant, op::Sub};

/// The default concurrency of a set of tasks.
#[cfg(feature = "serde")]
const TASKS_AT_ONCE: u32 = 8;

impl Group {
    /// Applies a [`Limit`] that all workers share. With several, a message starts when all of them allow it.
    ///
    /// Waiting for a limit does not count towards `handler_timeout`, and uses no attempt even if the process crashes. A consumer
    /// fetches little more than it may start, and leaves the backlog to others. Consumers of releases without limits ignore it.
    ///
    /// A broker counts an attempt when a consumer fetches a message. The consumer takes that count back while the
    /// message waits, and restores it for the handler. A crash therefore does use an attempt if it happens just before
    /// the handler starts or, unless a limit is per tenant, just after the fetch.
    ///
    /// When the group is paused, a consumer releases the messages that wait for a limit. In an ordered group it keeps
    /// and handles them, which delays the pause.
    ///
    /// # Errors
    ///
    /// If the limit's name or numbers are invalid, or the group already has a limit of that name.
    pub fn limit(mut self, limit: Limit) -> Result<Self, InvalidSetting> {
        self.controls.add_limit(limit)?;
        Ok(self)
    }

    /// Lets the message keys take turns, so that one with a large backlog does not delay the others. Default: off.
    ///
    /// Each key is a *tenant*, and the messages without one are another. A lone tenant gets all handlers. Consumers sort the
    /// backlog on each broker, where a waiting message then takes 120 to 500 bytes more. A tenant gets turns on each broker that
    /// has its messages, or in each such partition of an exclusive group. A turn counts messages, and not their time. With
    /// [`Order::Partition`](crate::op::Order::Partition), no message can pass another, so this has no effect.
    ///
    /// Each waiting message can also keep up to 4 KiB of adjacent, handled messages in the broker's memory. If you turn
    /// fairness off, consumers still handle the sorted messages, and take turns among the partitions and brokers.
    ///
    /// ```
    /// # use flota_core::driver::{Client, HandlerResult, Job};
    /// # async fn import(_: Job) -> HandlerResult { Ok(()) }
    /// # async fn example(client: Client) -> HandlerResult {
    /// client.topic("imports").group("load").fair_by_key().concurrency(8).run(import).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fair_by_key(mut self) -> Self {
        self.controls.fair = Some(Per::Key);
        self
    }

    /// Like [`fair_by_key`](Self::fair_by_key), with a tenant for each value of the header `name`. In an ordered group, a key
    /// keeps its order even if its messages have different tenants.
    ///
    /// # Errors
    ///
    /// If `name` is empty.
    pub fn fair_by_header(mut self, name: &str) -> Result<Self, InvalidSetting> {
        if name.is_empty() {
            return Err(InvalidSetting("invalid fairness: the header name is empty".into()));
        }
        self.controls.fair = Some(Per::Header(name.into()));
        Ok(self)
    }

    /// Takes the handler slots of this consumer from a [`Pool`]. A higher `weight` gives it a higher priority there.
    ///
    /// The default [`concurrency`](Self::concurrency) becomes the size of the pool. Waiting for a slot does not count towards
    /// `handler_timeout`, and uses no attempt even if the process crashes.
    ///
    /// # Errors
    ///
    /// If `weight` is 0, or a group of another client uses the pool.
    pub fn pool(mut self, pool: &Pool, weight: u32) -> Result<Self, InvalidSetting> {
        self.controls.join(pool, weight, Arc::downgrade(self.topic.client().inbox()) as _)?;
        Ok(self)
    }

    /// Records the [status](Self::status) of each job for `keep` after its last change, and obeys [`Topic::cancel`]. `keep` is
    /// at least a second and at most a year. Default: off.
    ///
    /// The consumer writes a record to the message's broker before the handler starts, every second while it runs, and before
    /// the settlement. A record is as durable as a plain message, and a drain moves it. A full broker drops records with the
    /// warning `job_not_recorded`, once they exceed `maxmemory` by the larger of 4 MiB and 5%. Entries of other programs are
    /// tracked only if their field `id` is a UUID. With [`dedupe`](Self::dedupe), a second broker records a success too.
    ///
    /// The consumer asks two brokers for cancellations. So a new one that has discovered only one waits up to 1.2 s for another.
    ///
    /// A failover can lose the newest records. A job whose producer then reports `sends_expired` may have no record at
    /// all.
    ///
    /// If a broker loses its scripts, as by `SCRIPT FLUSH`, the consumer sends them again, and for 10 minutes sends the
    /// script with each final record. If it crashes during the round trip in which it first notices the loss, the jobs
    /// that it has just acknowledged can stay stalled until their records expire.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::driver::{Client, HandlerResult, Job};
    /// async fn render(job: Job) -> HandlerResult {
    ///     job.progress(40);
    ///     Ok(job.set_result("https://example.com/7.pdf")?)
    /// }
    ///
    /// # async fn example(client: Client) -> HandlerResult {
    /// client.topic("exports").group("render").track(Duration::from_secs(3600)).run(render).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn track(mut self, keep: Duration) -> Self {
        self.controls.track(keep);
        self
    }

    pub(super) fn pooled_handlers(&self) -> Handlers {
        Handlers { concurrency: self.handlers.concurrency.or(self.controls.pool().map(Pool::size)), ..self.handlers }
    }

    pub(in crate::driver) fn tracks_for(&self) -> Option<Duration> {
        self.controls.track
    }

    /// The plan of a consumer of tasks. `table_for` adapts the subscription to the table that it returns.
    #[cfg(feature = "serde")]
    pub(in crate::driver) fn task_plan(&self, table_for: impl FnOnce(&mut Sub) -> Table) -> Plan {
        let mut group = self.clone();
        if let Ok(mut sub) = self.sub(0) {
            let table = table_for(&mut sub);
            if table.is_named() && !self.topic.client().is_mutant(Mutant::TaskNameUnchecked) {
                sub.dedupe = sub.dedupe.or(self.controls.track);
            }
            group.handlers.timeout = Some(sub.handler_timeout);
            group.handlers.grace.get_or_insert(sub.handler_timeout);
            (group.sub, group.controls.tasks) = (Ok(sub), Some(Arc::new(table)));
        }
        group.handlers.concurrency = self.pooled_handlers().concurrency.or(Some(TASKS_AT_ONCE));
        group.run_plan()
    }

    /// The topic, and the group's name. Public only for the Node and Python packages.
    #[doc(hidden)]
    pub fn names(&self) -> (&Topic, &str) {
        (&self.topic, &self.name)
    }
}
