//! Tasks: named functions that share one topic and one subscription.
//!
//! `settings/tasks.rs` has their rules, and `client/dispatch.rs` applies those to each handler. The packages of other languages
//! use the same dispatcher, and only convert values.

mod runner;
mod sent;
mod set;
mod task;

pub use self::runner::TasksRun;
pub use self::sent::{Sent, TaskError, TaskSend};
pub use self::set::Tasks;
pub use self::task::Task;
