//! The application API. Each runtime crate re-exports all of it.

pub mod admin;

pub use listed::*;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub use unlisted::*;

// Rustdoc ignores `doc(hidden)` on a re-export of another crate, so each runtime crate re-exports these two separately.

/// The items on the first page of a runtime crate's docs.
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod listed {
    pub use super::admin;
    pub use crate::call::{Answer, CallError, Content, Payload};
    pub use crate::command::Command;
    pub use crate::config::{Config, Endpoint};
    pub use crate::diagnostic::{Diagnostic, SignatureFault, SignatureRefusals};
    pub use crate::driver::{
        Batch, Broadcast, BrokerInfo, Client, CloseReport, ConnectError, Diagnostics, Error, FleetEvent, FleetEvents,
        Group, HandlerResult, Health, HealthStatus, Inspection, IntoAnswer, IntoVerdict, InvalidRate, Job, Listener,
        NoBrokerReady, Overflow, Published, Receipt, Reject, Request, Run, SendReport, Sends, Service, SocketInfo,
        Stopped, Stopper, Subscription, Topic, Worker,
    };
    #[cfg(feature = "serde")]
    pub use crate::driver::{CallJsonError, Sent, Task, TaskError, TaskSend, Tasks, TasksRun};
    pub use crate::driver::{Cancellation, InvalidSetting, JobStatus, Limit, Pool, Recurring, Schedule, TrackedState};
    pub use crate::driver::{ErrorKind, RecurringRun, Stopping, WorkerTask};
    #[cfg(feature = "lists")]
    pub use crate::driver::{List, Mail, Mails};
    pub use crate::id::BrokerId;
    pub use crate::op::{Order, Policy, Retention, Retry, Settled, Start, Stored, Verdict};
    pub use crate::options::{Options, Propagator};
    pub use crate::reply::StreamId;
    pub use crate::stats::Stats;
    pub use crate::tls::Tls;
    #[doc(inline)]
    pub use crate::topic::{Fence, Message, MessageId, Trace, When};
    pub use crate::url::BrokerUrl;
    pub use crate::{call, config, diagnostic, list, op, output, reply, topic};
}

/// The items that a runtime crate exports without listing them.
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod unlisted {
    // These appear only in return types.
    pub use crate::driver::{Answering, Batches, Cooperative, Each, Spawned};
    #[cfg(feature = "serde")]
    pub use crate::driver::{AnsweringJson, Typed};

    // Existing programs import these from here. A new administrative type goes into `admin` only.
    pub use super::admin::{
        Admin, BrokerSnapshot, BrokerState, ConsumerStatus, Counts, Coverage, DeadLetter, DeadLetterPages, Doctor,
        Drain, Drained, Finding, GroupChange, GroupReport, GroupSnapshot, GroupState, GroupStatus, Grown, InUse,
        JobList, JobState, Left, LeftKind, Letters, ListedJob, Moment, Monitor, NewestDeadLetters,
        PartitionGroupSnapshot, PartitionReport, PartitionSnapshot, Position, Retained, RosterEntry, RosterState,
        ScheduledMessage, ScheduledSelection, Seen, ShardSnapshot, Snapshot, Sweep, Swept, Tail, TenantSnapshot,
        TopicKind, TopicOnBroker, TopicReport, TopicSnapshot,
    };
}
