//! The subcommands, one module each. Their flags are declared in `args`.

pub(crate) mod announce;
pub(crate) mod call;
pub(crate) mod clear;
pub(crate) mod consume;
#[cfg_attr(not(feature = "monitoring"), path = "commands/dash/disabled.rs")]
pub(crate) mod dash;
pub(crate) mod decode;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod dlq;
pub(crate) mod doctor;
pub(crate) mod drain;
#[cfg_attr(not(feature = "http"), path = "commands/gateway/disabled.rs")]
pub(crate) mod gateway;
pub(crate) mod groups;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod pop;
pub(crate) mod publish;
pub(crate) mod push;
pub(crate) mod recur;
pub(crate) mod roster;
pub(crate) mod scheduled;
mod schedules;
pub(crate) mod send;
pub(crate) mod serve;
pub(crate) mod subscribe;
pub(crate) mod tail;
pub(crate) mod topic;
pub(crate) mod topics;
pub(crate) mod watch;
