//! Administration: inspect a fleet, replay dead letters, manage groups and drain brokers.
//!
//! Start with [`Client::admin`](crate::driver::Client::admin). The other types here are the arguments and results of
//! [`Admin`]'s methods.
//!
//! ```
//! # use flota_core::driver::app::{Client, Error, admin};
//! use admin::Letters;
//!
//! async fn replay_timeouts(client: &Client) -> Result<(), Error> {
//!     let admin = client.admin();
//!     if let Some(orders) = admin.snapshot().await?.topic("orders") {
//!         println!("{} messages of lag, {} dead letters", orders.counts.lag, orders.counts.dead);
//!     }
//!     admin.replay("orders", Letters::all().reason("timeout")).await?;
//!     Ok(())
//! }
//! ```
//!
//! | Task | Call | Types |
//! | --- | --- | --- |
//! | Read lag, backlog and memory | [`Admin::snapshot`], [`Admin::monitor`] | [`Snapshot`], [`Monitor`] |
//! | Find problems and their fixes | [`Admin::doctor`] | [`Doctor`], [`Finding`] |
//! | List a group's consumers and jobs | [`Admin::groups`], [`Admin::jobs`] | [`GroupStatus`], [`JobList`] |
//! | Read messages without consuming them | [`Admin::peek`], [`Admin::tail`] | [`Seen`], [`Tail`] |
//! | List and replay dead letters | [`Admin::dead_letters`], [`Admin::replay`] | [`Letters`], [`DeadLetter`] |
//! | List and cancel scheduled messages | [`Admin::scheduled`], [`Admin::cancel`] | [`ScheduledMessage`] |
//! | Look up or cancel a tracked job | [`Admin::job`], [`Admin::cancel_job`] | [`JobStatus`](crate::driver::JobStatus) |
//! | Pause or rewind a group | [`Admin::pause_group`], [`Admin::reset_group`] | [`Position`], [`GroupChange`] |
//! | Change retention or partitions | [`Admin::retain`], [`Admin::grow`] | [`Retained`], [`Grown`] |
//! | Empty a broker before you stop it | [`Admin::drain`] | [`Drain`], [`Drained`] |
//! | Learn whether a call missed a broker | [`Admin::take_coverage`] | [`Coverage`] |
//!
//! Prefer [`Snapshot`] to [`TopicReport`]: one call covers the brokers, topics, channels and list queues, and names the
//! brokers that could not be read.

pub use crate::driver::{
    Admin, BrokerSnapshot, BrokerState, ConsumerStatus, Counts, Coverage, DeadLetter, DeadLetterPages, Discarded,
    Doctor, Drain, DrainPreview, Drained, Finding, GroupChange, GroupReport, GroupSnapshot, GroupState, GroupStatus,
    Grown, InUse, JobList, JobState, KeySpace, Left, LeftKind, Letters, ListedJob, Moment, Monitor, NewestDeadLetters,
    PartitionGroupSnapshot, PartitionReport, PartitionSnapshot, Position, Retained, RosterEntry, RosterState,
    ScheduledMessage, ScheduledSelection, Seen, ShardSnapshot, Snapshot, Sweep, Swept, Tail, TenantSnapshot, TopicKind,
    TopicOnBroker, TopicReport, TopicSnapshot,
};
