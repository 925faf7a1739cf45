//! `flota roster`: lists and edits the brokers that belong to the fleet.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_tokio::{Admin, BrokerSnapshot, BrokerState, Endpoint, Error, RosterEntry, RosterState};
use serde_json::json;

use crate::args::{RosterArgs, RosterCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, caused_by, interruptible};
use crate::output::{self, Cell, Style, Table, wall_ms};
use crate::suggest;

pub(crate) async fn run(args: &RosterArgs) -> Outcome {
    interruptible(async {
        let mut options = args.common().fleet.options()?;
        let bootstraps = !options.bootstrap_addresses().is_empty();
        if let Some(RosterCommand::Add(new)) = args.command.as_ref().filter(|_| bootstraps) {
            options.config_mut().brokers.push(new.address.clone());
        }
        let fleet = Fleet::connect_as(options).await?;
        fleet.wait_for_announced().await?;
        let (admin, json) = (fleet.client.admin(), args.common().json);
        match &args.command {
            None | Some(RosterCommand::List(_)) => list(&admin, bootstraps, json).await?,
            Some(RosterCommand::Add(args)) => add(&fleet, &args.address, json).await?,
            Some(RosterCommand::Remove(args)) => remove(&admin, &args.address, json).await?,
        }
        fleet.client.close(CLOSE).await?;
        Ok(End::Done)
    })
    .await
}

async fn list(admin: &Admin, bootstraps: bool, json: bool) -> Result<(), Failure> {
    let (snapshot, mut entries) = (admin.snapshot().await.map_err(failure)?, admin.roster().await.map_err(failure)?);
    let brokers = snapshot.brokers;
    // A listed broker may never have been counted in this namespace.
    for broker in brokers.iter().filter(|broker| bootstraps && broker.state != BrokerState::Draining) {
        if !entries.iter().any(|entry| entry.address == broker.address) {
            let mut entry = RosterEntry::new(
                broker.store_id.clone().unwrap_or_default(),
                broker.address.clone(),
                snapshot.taken_ms,
            );
            entry.unprocessed = broker.counts.unprocessed;
            entries.push(entry);
        }
    }
    entries.sort_by(|a, b| a.address.cmp(&b.address));
    let mut table = Table::new(&["BROKER", "STATE", "UNPROCESSED", "COUNTED", "CONTENTS"]);
    for entry in &entries {
        let state = state(entry, &brokers);
        if json {
            output::json(&json!({
                "address": entry.address.to_string(),
                "store_id": entry.store_id,
                "state": state,
                "unprocessed": entry.unprocessed,
                "contents": entry.contents,
                "counted_ms": entry.counted_ms,
            }))?;
        }
        table.row(vec![
            Cell::text(&entry.address),
            Cell::text(state),
            Cell::number(entry.unprocessed),
            Cell::text(output::ago(Duration::from_millis(wall_ms().saturating_sub(entry.counted_ms)))),
            Cell::text(if entry.contents.is_empty() { "-" } else { &entry.contents }),
        ]);
    }
    match (json, entries.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => output::line("the roster is empty: no announcer keeps it, and no broker was added"),
        (false, false) => output::styled(&table.render(Style::for_stream(io::stdout().is_terminal()))),
    }
}

fn state(entry: &RosterEntry, brokers: &[BrokerSnapshot]) -> &'static str {
    let is_it =
        |it: &&BrokerSnapshot| it.store_id.as_ref().map_or(it.address == entry.address, |id| *id == entry.store_id);
    match brokers.iter().find(is_it) {
        Some(broker) => broker.state.as_str(),
        None if matches!(entry.state, RosterState::Stopping { .. }) => BrokerState::Draining.as_str(),
        None => "not_listed",
    }
}

async fn add(fleet: &Fleet, address: &Endpoint, json: bool) -> Result<(), Failure> {
    let cannot = |why: &str| Failure::new("roster", format!("cannot add {address}: {why}"));
    // The broker would become a fleet of its own.
    if let Some(problem) = fleet.bootstrap_problem().await?.filter(|problem| problem.code() != "bootstrap_empty") {
        return Err(caused_by(cannot("the fleet cannot be reached"), &problem));
    }
    match fleet.client.admin().add_to_roster(address).await {
        Ok(()) => print_change(address, "added", json),
        Err(Error::NoSuchBroker(_)) => Err(cannot("it is not an available broker of this fleet").hint(format!(
            "a new server needs --bootstrap, and must accept the fleet's login and TLS settings; {} lists the brokers",
            suggest::command("doctor", &[])
        ))),
        Err(error) => Err(failure(error)),
    }
}

async fn remove(admin: &Admin, address: &Endpoint, json: bool) -> Result<(), Failure> {
    if admin.remove_from_roster(address).await.map_err(failure)? {
        return print_change(address, "removed", json);
    }
    Err(Failure::new("roster", format!("the roster has no missing broker at {address}")).hint(format!(
        "{} lists the members; an available broker leaves with a drain",
        suggest::command("roster", &[])
    )))
}

fn print_change(address: &Endpoint, event: &str, json: bool) -> Result<(), Failure> {
    if json {
        output::json(&json!({ "event": event, "address": address.to_string() }))
    } else {
        output::line(&format!("{event} {address}"))
    }
}

#[allow(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn failure(error: Error) -> Failure {
    Failure::new("roster", format!("cannot use the roster: {error}"))
}
