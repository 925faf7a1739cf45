//! The [`Client`], and the driver task that connects it to sockets.
//!
//! Applications get these types from a runtime crate, `flota-tokio` or `flota-async-std`. Use this module directly to
//! embed Flota:
//!
//! - To support another async runtime, implement [`net::Net`], [`net::Stream`], [`net::Socket`] and [`Timer`], call
//!   [`connect_with`], and test the adapter with the `conformance` suite. [`connect()`] takes only a
//!   [`Config`](crate::config::Config), which has no TLS settings and no namespace.
//! - To drive the [`Engine`](crate::Engine) from your own event loop, use one [`Connection`] per socket.
//!
//! `docs/embedding.md` in the repository explains both.

mod admin;
mod alarm;
pub mod app;
mod certificates;
pub mod client;
mod connect;
mod connection;
mod controls;
mod env;
mod error;
mod fleet;
mod inbox;
mod message;
pub mod net;
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub mod probes;
mod ready;
mod recurring;
mod reports;
pub mod resp;
mod secret_file;
mod settings;
pub mod sockets;
mod source;
mod task;
#[cfg(feature = "serde")]
mod tasks;
mod telemetry;
pub(crate) mod testing;
#[cfg_attr(not(feature = "tls-no-provider"), path = "driver/tls/absent.rs")]
mod tls;
mod wakers;
mod worker;

pub use admin::*;
pub use alarm::{Alarm, Timer};
#[doc(hidden)]
pub use client::activity::Activity;
pub use client::broadcast::{Broadcast, KEPT, Listener, Overflow, Published};
pub use client::diagnostics::Diagnostics;
pub use client::group::{Group, Subscription};
pub use client::job::{Job, Receipt};
#[cfg(feature = "serde")]
pub use client::json::{AnsweringJson, CallJsonError, Typed};
#[cfg(feature = "lists")]
pub use client::list::{List, Mail, Mails};
pub use client::readiness::NoBrokerReady;
pub use client::run::{Batch, Batches, Cooperative, Each, InvalidRate, Run, Spawned, Stopper, Stopping};
pub use client::sends::Sends;
pub use client::service::{Answering, IntoAnswer, Request, Service};
pub use client::topic::Topic;
pub use client::verdict::{HandlerResult, IntoVerdict, Reject};
pub use client::{BrokerInfo, Client, CloseReport, Error, FleetEvents, InUse, Inspection, SocketInfo, Stopped};
pub use connect::{ConnectError, connect, connect_with, first_to_answer, identity};
pub use connection::Connection;
pub use error::ErrorKind;
pub use message::FleetEvent;
pub use recurring::{Recurring, RecurringRun, Schedule};
pub use reports::{Health, HealthStatus, SendReport};
#[doc(hidden)]
pub use settings::tasks::TaskOptions;
pub use settings::{InvalidSetting, Limit, Pool};
pub use task::turn::{Driver, Setup};
#[cfg(feature = "serde")]
pub use tasks::{Sent, Task, TaskError, TaskSend, Tasks, TasksRun};
#[cfg(feature = "conformance")]
pub use testing::conformance;
pub use worker::{Worker, WorkerTask};

#[doc(hidden)]
pub use crate::machine::consumer::JobOutcome;
pub use crate::position::{Moment, Position};
pub use crate::topic::record::TrackedState;
