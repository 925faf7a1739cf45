//! `flota roster`: lists and edits the brokers that belong to the fleet.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_tokio::{Admin, BrokerSnapshot, BrokerState, Endpoint, RosterEntry, RosterState};
use serde_json::json;

use crate::args::{RosterArgs, RosterCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table, wall_ms};
use crate::suggest;

pub(crate) async fn run(args: &RosterArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.common().fleet).await?;
        fleet.wait_for_announced().await?;
        let (admin, json) = (fleet.client.admin(), args.common().json);
        match &args.command {
            None | Some(RosterCommand::List(_)) => list(&admin, json).await?,
            Some(RosterCommand::Add(args)) => add(&admin, fleet.client.namespace(), &args.address, json).await?,
            Some(RosterCommand::Remove(args)) => remove(&admin, &args.address, json).await?,
        }
        fleet.client.close(CLOSE).await?;
        Ok(End::Done)
    })
    .await
}

async fn list(admin: &Admin, json: bool) -> Result<(), Failure> {
    let (brokers, entries) = (admin.snapshot().await.map_err(failure)?.brokers, admin.roster().await.map_err(failure)?);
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

async fn add(admin: &Admin, namespace: Option<&str>, address: &Endpoint, json: bool) -> Result<(), Failure> {
    let snapshot = admin.snapshot().await.map_err(failure)?;
    let broker = snapshot.brokers.iter().find(|broker| broker.address == *address && broker.state.was_read());
    let Some((store_id, broker)) = broker.and_then(|broker| Some((broker.store_id.as_ref()?, broker))) else {
        let failure =
            Failure::new("roster", format!("cannot add {address}: it is not an available broker of this fleet"));
        return Err(failure.hint(format!("{} lists the brokers", suggest::command("doctor", &[]))));
    };
    let mut entry = RosterEntry::new(store_id, address.clone(), snapshot.taken_ms);
    entry.unprocessed = broker.counts.unprocessed;
    admin.update_roster(namespace, &entry).await.map_err(failure)?;
    print_change(address, "added", json)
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
fn failure(error: flota_core::driver::Error) -> Failure {
    Failure::new("roster", format!("cannot use the roster: {error}"))
}
