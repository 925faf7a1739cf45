//! The released paths of the runtime crates. This file stops compiling if a path is lost or causes a warning.
//!
//! `cargo-semver-checks` does not follow the re-exports of another crate.

#![deny(warnings)]
#![allow(unused_imports, reason = "resolving the imports is the test")]

macro_rules! import_released_paths {
    ($runtime:ident) => {
        use $runtime::{
            Admin, Answer, Answering, AnsweringJson, Batch, Batches, Broadcast, BrokerId, BrokerInfo, BrokerSnapshot,
            BrokerState, BrokerUrl, CallError, CallJsonError, Client, CloseReport, Command, Config, ConnectError,
            ConsumerStatus, Content, Counts, Coverage, DeadLetter, DeadLetterPages, Diagnostic, Diagnostics, Doctor,
            Drain, Drained, Each, Endpoint, Error, Fence, Finding, FleetEvent, FleetEvents, Group, GroupChange,
            GroupReport, GroupSnapshot, GroupState, GroupStatus, Grown, HandlerResult, Health, HealthStatus, InUse,
            Inspection, IntoAnswer, IntoVerdict, InvalidRate, Job, Left, LeftKind, Letters, List, Listener, Mail,
            Mails, Message, MessageId, Moment, Monitor, NewestDeadLetters, Options, Order, Overflow,
            PartitionGroupSnapshot, PartitionReport, PartitionSnapshot, Policy, Position, Propagator, Published,
            Receipt, Reject, Request, Retained, Retention, Retry, Run, ScheduledMessage, ScheduledSelection, Seen,
            Sends, Service, Settled, ShardSnapshot, SignatureFault, SignatureRefusals, Snapshot, SocketInfo, Spawned,
            Start, Stats, Stopped, Stopper, Stored, StreamId, Subscription, Sweep, Swept, Tail, Tls, Topic, TopicKind,
            TopicOnBroker, TopicReport, TopicSnapshot, Trace, Typed, Verdict, When, call, config, connect, connect_url,
            connect_with, diagnostic, list, op, output, reply, topic,
        };
    };
}

mod tokio {
    import_released_paths!(flota_tokio);
    use flota_tokio::Tokio;
}

mod async_std {
    import_released_paths!(flota_async_std);
    use flota_async_std::{AsyncIo, start, start_with};
}

/// A program can name the result of every administrative method.
mod admin {
    use flota_tokio::admin::{Discarded, DrainPreview, KeySpace};
}
