//! The driver: sockets as traits, RESP, the client and its handles.
//!
//! For a runtime there is [`connect`] with a [`net::Net`], and the suite `conformance` that tests it; for a loop of your
//! own around the bare [`Engine`](crate::Engine) a [`Connection`] for each socket. The guide to both is `docs/embedding.md`.

mod admin;
mod alarm;
mod broadcast;
pub mod client;
#[cfg(feature = "conformance")]
pub mod conformance;
mod connect;
mod connection;
#[cfg(all(any(test, fuzzing), feature = "lists", not(loom)))]
pub(crate) mod correlation;
mod diagnostics;
mod dialler;
mod env;
#[cfg(all(any(test, fuzzing), not(loom)))]
#[cfg_attr(not(test), allow(dead_code, reason = "tests use more of it than fuzzers"))]
mod fake;
mod front;
mod group;
#[cfg_attr(not(test), allow(dead_code, reason = "not every handle uses all of it"))]
mod inbox;
mod job;
mod lane;
mod lanes;
#[cfg(feature = "lists")]
pub(crate) mod list;
mod message;
pub mod net;
mod password;
mod port;
mod ready;
mod resolver;
pub mod resp;
mod routes;
mod run;
mod secret_file;
mod service;
pub mod sockets;
#[cfg_attr(not(feature = "tls-no-provider"), path = "tls/absent.rs")]
mod tls;
mod topic;
mod turn;
#[cfg(feature = "serde")]
mod typed;
mod verdict;

pub use admin::{
    Admin, ConsumerStatus, Coverage, DeadLetter, DeadLetterPages, Discarded, Drain, DrainPreview, Drained, GroupChange,
    GroupReport, GroupState, GroupStatus, Grown, Left, LeftKind, Letters, PartitionReport, Retained, Seen, Sweep,
    Swept, Tail, TopicOnBroker, TopicReport,
};
pub use alarm::{Alarm, Timer};
pub use broadcast::{Broadcast, KEPT, Listener, Overflow, Published};
pub use client::{BrokerInfo, Client, CloseReport, Error, FleetEvents, InUse, Inspection, SocketInfo, Stopped};
pub use connect::{ConnectError, connect, connect_with, first_to_answer, identity};
pub use connection::Connection;
pub use diagnostics::Diagnostics;
pub use group::{Group, Subscription};
pub use job::{Job, Receipt};
#[cfg(feature = "lists")]
pub use list::{List, Mail, Mails};
pub use message::FleetEvent;
pub use run::{Batch, Batches, Each, Run, Spawned, Stopper};
pub use service::{Answering, IntoAnswer, Request, Service};
pub use topic::Topic;
pub use turn::{Driver, Setup};
#[cfg(feature = "serde")]
pub use typed::Typed;
pub use verdict::{IntoVerdict, Reject};

pub use crate::position::{Moment, Position};

/// What applications name, whatever runtime they are on: each runtime hands all of it on.
pub mod app {
    #[cfg(feature = "serde")]
    pub use super::Typed;
    pub use super::{
        Admin, Answering, Batch, Batches, Broadcast, BrokerInfo, Client, CloseReport, ConnectError, ConsumerStatus,
        Coverage, DeadLetter, DeadLetterPages, Diagnostics, Drain, Drained, Each, Error, FleetEvent, FleetEvents,
        Group, GroupChange, GroupReport, GroupState, GroupStatus, Grown, InUse, Inspection, IntoAnswer, IntoVerdict,
        Job, Left, LeftKind, Letters, Listener, Moment, Overflow, PartitionReport, Position, Published, Receipt,
        Reject, Request, Retained, Run, Seen, Service, SocketInfo, Spawned, Stopped, Stopper, Subscription, Sweep,
        Swept, Tail, Topic, TopicOnBroker, TopicReport,
    };
    #[cfg(feature = "lists")]
    pub use super::{List, Mail, Mails};
    pub use crate::call::{Answer, CallError, Content};
    pub use crate::config::Config;
    pub use crate::diagnostic::Diagnostic;
    pub use crate::options::Options;
    pub use crate::tls::Tls;
    pub use crate::topic::Message;
    pub use crate::url::BrokerUrl;
    pub use crate::{call, config, diagnostic, list, op, output, reply, topic};
}
