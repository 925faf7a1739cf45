//! Tasks: named functions that share one topic and one subscription.
//!
//! [`table`] has the rules, and [`dispatch`] applies them to each handler. The packages of other languages use the same
//! dispatcher, and only convert values.

#[cfg(feature = "serde")]
mod dispatch;
#[cfg(feature = "serde")]
mod runner;
#[cfg(feature = "serde")]
mod sent;
#[cfg(feature = "serde")]
mod set;
pub(in crate::driver) mod table;
#[cfg(feature = "serde")]
mod task;

#[cfg(feature = "serde")]
pub use self::{
    runner::TasksRun,
    sent::{Sent, TaskError, TaskSend},
    set::Tasks,
    task::Task,
};
