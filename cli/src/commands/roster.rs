//! `flota roster`: lists and edits the brokers that belong to the fleet.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_tokio::{
    Admin, BrokerInfo, BrokerSnapshot, BrokerState, BrokerUrl, Client, Endpoint, Error, Options, RosterEntry,
    RosterState,
};
use serde_json::json;

use crate::args::{RosterArgs, RosterCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, caused_by, interruptible};
use crate::output::{self, Cell, Style, Table, wall_ms};
use crate::suggest;

pub(crate) async fn run(args: &RosterArgs) -> Outcome {
    interruptible(async {
        let options = args.common().fleet.options()?;
        let bootstraps = !options.bootstrap_addresses().is_empty();
        let fleet = match &args.command {
            Some(RosterCommand::Add(new)) if bootstraps => connect_with(&new.address, options).await?,
            _ => {
                let fleet = Fleet::connect_as(options).await?;
                fleet.wait_for_announced().await?;
                fleet
            }
        };
        let (admin, json) = (fleet.client.admin(), args.common().json);
        match &args.command {
            None | Some(RosterCommand::List(_)) => list(&fleet.client, bootstraps, json).await?,
            Some(RosterCommand::Add(args)) => add(&admin, args.address.endpoint(), json).await?,
            Some(RosterCommand::Remove(args)) => remove(&admin, args.address.endpoint(), json).await?,
        }
        fleet.client.close(CLOSE).await?;
        Ok(End::Done)
    })
    .await
}

async fn list(client: &Client, bootstraps: bool, json: bool) -> Result<(), Failure> {
    let admin = client.admin();
    let (snapshot, mut entries) = (admin.snapshot().await.map_err(failure)?, admin.roster().await.map_err(failure)?);
    let (brokers, fleet) = (snapshot.brokers, client.fleet());
    let has_left = |broker: &BrokerSnapshot| fleet.iter().any(|it| it.id == broker.id && it.leaving);
    // A listed broker may never have been counted in this namespace.
    for broker in brokers.iter().filter(|broker| bootstraps && !has_left(broker)) {
        // The entry of lost messages does not describe the running server.
        let is_lost = |entry: &RosterEntry| {
            entry.unprocessed > 0 && broker.store_id.as_ref().is_some_and(|id| *id != entry.store_id)
        };
        if !entries.iter().any(|entry| entry.address == broker.address && !is_lost(entry)) {
            let mut entry = RosterEntry::new(
                broker.store_id.clone().unwrap_or_default(),
                broker.address.clone(),
                snapshot.taken_ms,
            );
            entry.unprocessed = broker.counts.unprocessed;
            if !broker.state.was_read() {
                entry.contents = "an unknown number of messages".into();
            }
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
    // An empty server that has restarted without its data has a new store id.
    let has_replaced_it = |it: &&BrokerSnapshot| entry.unprocessed == 0 && it.address == entry.address;
    match brokers.iter().find(is_it).or(brokers.iter().find(has_replaced_it)) {
        Some(broker) => broker.state.as_str(),
        None if matches!(entry.state, RosterState::Stopping { .. }) => BrokerState::Draining.as_str(),
        None => "not_listed",
    }
}

/// Connects to the fleet and to a new server. Fails if that would become a fleet of its own.
async fn connect_with(url: &BrokerUrl, mut options: Options) -> Result<Fleet, Failure> {
    let new = url.endpoint();
    if url.database() != 0 {
        return Err(Failure::usage(format!("cannot add {new}: a fleet with bootstrap addresses uses database 0")));
    }
    if matches!(new, Endpoint::Ip(at) if at.ip().is_unspecified()) {
        return Err(Failure::usage(format!("cannot add {new}: pass the address that services connect to")));
    }
    let seeds = options.bootstrap_addresses().to_vec();
    options.config_mut().brokers.push(new.clone());
    // The first server of a fleet is not in the roster yet, which needs no warning.
    let fleet = Fleet::connect_quietly(options.clone()).await?;
    fleet.wait_for_announced().await?;
    let is_beyond = |it: &BrokerInfo| it.ready && (it.address != *new || seeds.contains(new));
    if fleet.client.fleet().iter().any(is_beyond) {
        return Ok(fleet);
    }
    // No member is left to store the entry, so the bootstrap servers must.
    options.config_mut().brokers.extend(seeds.iter().cloned());
    let fleet = Fleet::connect_quietly(options).await?;
    fleet.wait_for_announced().await?;
    // A single broker is one server under two names.
    if fleet.client.fleet().iter().any(is_beyond) || fleet.client.fleet().len() == 1 {
        return Ok(fleet);
    }
    let failure = Failure::new("roster", format!("cannot add {new}: no bootstrap address or member is available"));
    Err(fleet.bootstrap_problem().await?.iter().fold(failure, caused_by))
}

async fn add(admin: &Admin, address: &Endpoint, json: bool) -> Result<(), Failure> {
    let cannot = |why: &str| Failure::new("roster", format!("cannot add {address}: {why}"));
    match admin.add_to_roster(address).await {
        Ok(()) => {
            if admin.draining().await.is_ok_and(|draining| draining.contains(address)) {
                let cancel = suggest::command("drain --cancel", &[&address.to_string()]);
                tracing::warn!("{address} is draining, and gets no messages until you run {cancel}");
            }
            print_change(address, "added", json)
        }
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
