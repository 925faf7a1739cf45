//! The command line, as it is declared: the commands here, and what each takes beside this file.

mod broadcast;
mod brokers;
mod dlq;
mod fleet;
mod groups;
mod lines;
mod lists;
mod messages;
mod services;
#[cfg(test)]
mod tests;
mod topics;
mod values;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

pub(crate) use self::broadcast::{PublishArgs, SubscribeArgs};
pub(crate) use self::brokers::{AnnounceArgs, DecodeArgs, DevArgs, DrainArgs, WatchArgs};
pub(crate) use self::dlq::{DlqArgs, DlqCommand, DlqFilterArgs, DlqIdArgs, DlqListArgs, DlqReplayArgs, DlqTopicArgs};
pub(crate) use self::fleet::{ConnectionArgs, FleetArgs, with_discover_joined};
pub(crate) use self::groups::{GroupArgs, GroupsArgs, GroupsCommand};
pub(crate) use self::lines::LineArgs;
pub(crate) use self::lists::{ClearArgs, ListArgs, PopArgs, PushArgs};
pub(crate) use self::messages::{ConsumeArgs, From, OrderBy, SendArgs, TailArgs};
pub(crate) use self::services::{CallArgs, ServeArgs};
pub(crate) use self::topics::{DeleteArgs, GrowArgs, RetainArgs, TopicArgs, TopicCommand, TopicsArgs};
use crate::commands::demo;

/// A fleet of plain Redis or Valkey servers as one message layer.
#[derive(Debug, Parser)]
#[command(name = "flota", version, propagate_version = true, max_term_width = 100)]
#[command(after_help = "\
A DURATION is a number with a unit, such as 500ms, 30s, 5m, 1h30m or 7d. A bare number is in seconds.
Exit codes: 0 done, 1 failed, 2 wrong usage, 130 interrupted.")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) logs: LogArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// How much is said on standard error.
#[derive(Debug, Args)]
#[command(next_help_heading = "Logs")]
pub(crate) struct LogArgs {
    /// Say more on standard error; twice for details. RUST_LOG says it in detail
    #[arg(short, long, global = true, action = clap::ArgAction::Count, conflicts_with = "quiet")]
    pub(crate) verbose: u8,
    /// Say only errors on standard error
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
}

/// Every subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Announce one broker, for as long as it answers
    Announce(AnnounceArgs),
    /// Show the fleet as it changes
    Watch(WatchArgs),
    /// Say what announcement datagrams mean
    Decode(DecodeArgs),
    /// Send messages to a topic
    Send(SendArgs),
    /// Take messages of a topic, print them or run a command for each
    Consume(ConsumeArgs),
    /// Push messages to a list queue, as services with @imqueue/core take them
    Push(PushArgs),
    /// Take messages out of a list queue and print them
    Pop(PopArgs),
    /// Delete the messages of a list queue that nobody has in hand
    Clear(ClearArgs),
    /// Call a service and print its answer
    Call(CallArgs),
    /// Serve a service with a command
    Serve(ServeArgs),
    /// Publish messages to everybody who listens to a channel
    Publish(PublishArgs),
    /// Listen to a channel and print what is published there
    Subscribe(SubscribeArgs),
    /// Show topics: length, groups, what is pending and what lags
    Topics(TopicsArgs),
    /// Show messages of a topic as they are stored, without consuming them
    Tail(TailArgs),
    /// Change or delete a topic
    Topic(TopicArgs),
    /// Show the groups of a topic; pause, resume, reset or delete one
    Groups(Box<GroupsArgs>),
    /// Look at dead letters, send them again or drop them
    Dlq(DlqArgs),
    /// Take a broker out for good: nothing new goes there, and what is there goes first
    Drain(DrainArgs),
    /// Show it: brokers, workers and faults as processes on this machine, and count what came of each message
    Demo(demo::DemoArgs),
    /// Run brokers inside of this program, announced on this machine: for development without Redis
    Dev(DevArgs),
    #[command(hide = true)]
    DemoBroker(demo::BrokerArgs),
    #[command(hide = true)]
    DemoWorker(demo::WorkerArgs),
    #[command(hide = true)]
    DemoGuard(demo::GuardArgs),
    /// Print a completion script for a shell
    Completion {
        /// Which shell
        shell: Shell,
    },
}

impl Command {
    /// Whether errors are to be written as JSON.
    pub(crate) fn json(&self) -> bool {
        match self {
            Self::Announce(args) => args.json,
            Self::Watch(args) => args.json,
            Self::Decode(args) => args.json,
            Self::Send(args) => args.json,
            Self::Consume(args) => args.json,
            Self::Push(args) => args.json,
            Self::Pop(args) => args.json,
            Self::Clear(args) => args.json,
            Self::Call(args) => args.json,
            Self::Serve(args) => args.json,
            Self::Publish(args) => args.json,
            Self::Subscribe(args) => args.json,
            Self::Topics(args) => args.json,
            Self::Tail(args) => args.json,
            Self::Topic(TopicArgs { command: TopicCommand::Grow(args) }) => args.json,
            Self::Topic(TopicArgs { command: TopicCommand::Delete(args) }) => args.json,
            Self::Groups(args) => args.command.as_ref().map_or(args.json, |command| command.group().json),
            Self::Topic(TopicArgs { command: TopicCommand::Retain(args) }) => args.json,
            Self::Dlq(args) => match &args.command {
                DlqCommand::List(args) => args.of.json,
                DlqCommand::Show(args) => args.of.json,
                DlqCommand::Drop(args) => args.which.of.json,
                DlqCommand::Replay(args) => args.which.of.json,
            },
            Self::Drain(args) => args.json,
            Self::Demo(args) => args.json,
            Self::Dev(args) => args.json,
            Self::DemoBroker(_) | Self::DemoWorker(_) | Self::DemoGuard(_) | Self::Completion { .. } => false,
        }
    }
}
