//! The command-line declaration. Doc comments on commands and flags are the help text: `-h` shows their first paragraph, and
//! `--help` shows all of them.

#![allow(rustdoc::broken_intra_doc_links, reason = "help text marks defaults and optional parts with brackets")]

mod broadcast;
mod brokers;
mod controls;
mod dash;
pub(crate) mod demo;
mod dlq;
mod doctor;
mod drain_on_stop;
mod fleet;
mod gateway;
mod groups;
mod help;
mod jobs;
mod limits;
mod lines;
mod lists;
mod messages;
mod metrics;
mod misplaced;
mod roster;
mod scheduled;
mod services;
mod source;
#[cfg(test)]
mod tests;
mod topics;
mod values;
mod yes;

use std::ffi::OsString;
use std::net::SocketAddr;

use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

pub(crate) use self::broadcast::{PublishArgs, SubscribeArgs};
pub(crate) use self::brokers::{AnnounceArgs, DecodeArgs, Destination, DevArgs, DrainArgs, WatchArgs};
pub(crate) use self::controls::{JobArgs, JobCommand, JobIdArgs, RecurArgs};
pub(crate) use self::dash::DashArgs;
pub(crate) use self::dlq::{DlqArgs, DlqCommand, DlqFilterArgs, DlqIdArgs, DlqListArgs, DlqReplayArgs, DlqTopicArgs};
pub(crate) use self::doctor::DoctorArgs;
pub(crate) use self::fleet::{ConnectionArgs, FleetArgs, Urls, with_discover_joined};
pub(crate) use self::gateway::GatewayArgs;
pub(crate) use self::groups::{GroupArgs, GroupsArgs, GroupsCommand};
pub(crate) use self::help::examples;
pub(crate) use self::jobs::{JobsArgs, JobsCommand, JobsListArgs, JobsRunArgs, State};
pub(crate) use self::limits::Per;
pub(crate) use self::lines::LineArgs;
pub(crate) use self::lists::{ClearArgs, ListArgs, PopArgs, PushArgs};
pub(crate) use self::messages::{ConsumeArgs, From, OrderBy, SendArgs, TailArgs};
pub(crate) use self::roster::{RosterArgs, RosterCommand};
pub(crate) use self::scheduled::{ScheduledArgs, ScheduledCancelArgs, ScheduledCommand, ScheduledListArgs};
pub(crate) use self::services::{CallArgs, ServeArgs};
pub(crate) use self::topics::{DeleteArgs, GrowArgs, RetainArgs, TopicArgs, TopicCommand, TopicsArgs};
pub(crate) use self::values::count;

/// Use a fleet of plain Redis or Valkey servers as one message layer
///
/// Commands find brokers by listening for their UDP announcements on port 63000. To ask one broker for the others instead,
/// pass --bootstrap or set FLOTA_BOOTSTRAP. For fixed addresses, pass --broker or set FLOTA_BROKERS.
///
/// A DURATION is a number with a unit, such as 500ms, 30s, 5m, 1h30m or 7d. A bare number is in seconds.
///
/// Exit status: 0 success, 1 failure, 2 usage error, 130 interrupted.
#[derive(Debug, Parser)]
#[command(name = "flota", version, propagate_version = true, max_term_width = 100, args_override_self = true)]
#[command(after_help = examples(&[
    ("Watch a fleet survive crashes without losing a message", "flota demo"),
    ("Start three local brokers; Redis is not needed", "flota dev"),
    ("Send a message", r#"flota send orders "4 apples""#),
    ("Consume it", "flota consume orders --group billing"),
    ("List the topics on your own server", "flota topics --broker redis://localhost:6379"),
]))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) logs: LogArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses a command line. The error of a request for help is the help.
    pub(crate) fn of(given: &[OsString]) -> Result<Self, clap::Error> {
        Self::try_parse_from(given).map_err(|error| match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                help::with_sections().try_get_matches_from(given).err().unwrap_or(error)
            }
            _ => misplaced::with_tip(error, given),
        })
    }
}

/// The log level.
#[derive(Debug, Args)]
#[command(next_help_heading = "Logging")]
pub(crate) struct LogArgs {
    /// Log more to standard error: -v for info, -vv for debug, -vvv for trace [default: warnings] [env: RUST_LOG]
    #[arg(short, long, global = true, action = clap::ArgAction::Count, conflicts_with = "quiet")]
    pub(crate) verbose: u8,
    /// Log only errors
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
}

/// The subcommands, in the order of the help, which `help::SECTIONS` divides. Each takes its help text from its argument struct.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(demo::DemoArgs),
    Dev(DevArgs),
    Send(SendArgs),
    Consume(Box<ConsumeArgs>),
    Recur(Box<RecurArgs>),
    Topics(TopicsArgs),
    Groups(Box<GroupsArgs>),
    Jobs(Box<JobsArgs>),
    Job(Box<JobArgs>),
    Dlq(DlqArgs),
    Scheduled(ScheduledArgs),
    Tail(TailArgs),
    Topic(TopicArgs),
    Publish(PublishArgs),
    Subscribe(SubscribeArgs),
    Call(CallArgs),
    Serve(ServeArgs),
    Gateway(GatewayArgs),
    Push(PushArgs),
    Pop(PopArgs),
    Clear(ClearArgs),
    Doctor(DoctorArgs),
    Dash(DashArgs),
    Watch(WatchArgs),
    Announce(AnnounceArgs),
    Drain(DrainArgs),
    Roster(Box<RosterArgs>),
    Decode(DecodeArgs),
    #[command(hide = true)]
    DemoBroker(demo::BrokerArgs),
    #[command(hide = true)]
    DemoWorker(demo::WorkerArgs),
    #[command(hide = true)]
    DemoGuard(demo::GuardArgs),
    /// Print a shell completion script
    #[command(after_help = examples(&[
        ("Enable completion in the current bash session", "source <(flota completion bash)"),
        ("Install completion for fish", "flota completion fish > ~/.config/fish/completions/flota.fish"),
    ]))]
    Completion {
        /// The shell to generate the script for
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

impl Command {
    /// Whether the command starts a process for each message or request.
    pub(crate) fn has_exec(&self) -> bool {
        matches!(self, Self::Serve(args) if args.exec.is_some())
            || matches!(self, Self::Consume(args) if args.exec.is_some())
    }

    /// The address of `--metrics`.
    pub(crate) fn metrics(&self) -> Option<SocketAddr> {
        match self {
            Self::Send(args) => args.monitoring.metrics,
            Self::Recur(args) => args.monitoring.metrics,
            Self::Consume(args) => args.monitoring.metrics,
            Self::Tail(args) => args.monitoring.metrics,
            Self::Serve(args) => args.monitoring.metrics,
            Self::Gateway(args) => args.monitoring.metrics,
            Self::Pop(args) => args.monitoring.metrics,
            Self::Subscribe(args) => args.monitoring.metrics,
            Self::Announce(args) => args.monitoring.metrics,
            Self::Dev(args) => args.monitoring.metrics,
            Self::Watch(args) => args.monitoring.metrics,
            _ => None,
        }
    }

    /// Whether errors and logs are written as JSON.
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
            Self::Gateway(args) => args.json,
            Self::Publish(args) => args.json,
            Self::Subscribe(args) => args.json,
            Self::Topics(args) => args.json,
            Self::Tail(args) => args.json,
            Self::Topic(TopicArgs { command: TopicCommand::Grow(args) }) => args.json,
            Self::Topic(TopicArgs { command: TopicCommand::Delete(args) }) => args.json,
            Self::Groups(args) => args.common().1,
            Self::Topic(TopicArgs { command: TopicCommand::Retain(args) }) => args.json,
            Self::Dlq(args) => match &args.command {
                DlqCommand::List(args) => args.of.json,
                DlqCommand::Show(args) => args.of.json,
                DlqCommand::Drop(args) => args.which.of.json,
                DlqCommand::Replay(args) => args.which.of.json,
            },
            Self::Scheduled(args) => args.command.common().json,
            Self::Jobs(args) => args.common().json,
            Self::Job(args) => args.command.common().json,
            Self::Recur(args) => args.json,
            Self::Doctor(args) => args.json,
            Self::Drain(args) => args.json,
            Self::Roster(args) => args.common().json,
            Self::Demo(args) => args.json,
            Self::Dash(args) => args.json,
            Self::Dev(args) => args.json,
            Self::DemoBroker(_) | Self::DemoWorker(_) | Self::DemoGuard(_) | Self::Completion { .. } => false,
        }
    }
}
