//! Flags of `roster`.

use clap::{Args, Subcommand};
use flota_tokio::BrokerUrl;

use super::examples;
use super::fleet::FleetArgs;

/// List or edit the brokers that belong to the fleet
///
/// Each announcer records its broker, and what it holds, on the other brokers. Clients with --bootstrap find the fleet
/// in this roster, and `flota doctor` and the dashboard use it to name a broker that has died. A drain, or stopping the
/// announcer of an empty broker, removes the entry.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = examples(&[
    ("List the members and their state", "flota roster"),
    ("Forget a broker that is gone for good", "flota roster remove 10.0.0.5:6379"),
]))]
pub(crate) struct RosterArgs {
    #[command(subcommand)]
    pub(crate) command: Option<RosterCommand>,
    #[command(flatten)]
    pub(crate) list: RosterListArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RosterCommand {
    /// List the members, with their state and their messages at the last count
    #[command(after_help = examples(&[("List the members as JSON", "flota roster list --json")]))]
    List(RosterListArgs),
    /// Add a broker that has no announcer, such as a managed server
    ///
    /// Clients with --bootstrap then use the broker until it is drained. It must accept the fleet's login and TLS settings.
    #[command(after_help = examples(&[("Add a server to the fleet of another", "flota roster add cache-2:6379 --bootstrap cache-1:6379")]))]
    Add(RosterChangeArgs),
    /// Forget a missing broker; no message is deleted
    #[command(after_help = examples(&[("Stop reporting a dead broker", "flota roster remove 10.0.0.5:6379")]))]
    Remove(RosterChangeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RosterListArgs {
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per broker
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RosterChangeArgs {
    /// The broker's address; to remove a broker, give it as `flota roster` prints it
    #[arg(value_name = "BROKER", value_parser = super::brokers::broker_url)]
    pub(crate) address: BrokerUrl,
    #[command(flatten)]
    pub(crate) common: RosterListArgs,
}

impl RosterArgs {
    /// The flags that every subcommand has.
    pub(crate) fn common(&self) -> &RosterListArgs {
        match &self.command {
            None => &self.list,
            Some(RosterCommand::List(args)) => args,
            Some(RosterCommand::Add(args) | RosterCommand::Remove(args)) => &args.common,
        }
    }
}
