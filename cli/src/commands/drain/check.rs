//! `flota drain --check`: whether the data of leaving brokers fits on the others.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::driver::{Admin, Error, Fit, KeySpace};
use flota_tokio::Endpoint;
use serde_json::json;

use crate::args::DrainArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::output;

pub(super) async fn run(args: &DrainArgs, admin: &Admin) -> Outcome {
    let mut fit = admin.drain_fit(&args.address, &args.with).await.map_err(failure)?;
    // Without a limit, the copies cannot change the answer.
    if fit.room.is_some() {
        fit.needed = fit.needed.saturating_add(copies(args, admin).await?);
    }
    print_fit(args, fit)
}

/// The bytes by which the backlogs grow when they are moved, in every database and namespace.
async fn copies(args: &DrainArgs, admin: &Admin) -> Result<u64, Failure> {
    let mut leaving = BTreeSet::from_iter(admin.draining().await.map_err(failure)?);
    leaving.extend(args.with.iter().chain([&args.address]).cloned());
    let mut spaces = BTreeMap::<KeySpace, Vec<Endpoint>>::new();
    for broker in &leaving {
        for space in admin.key_spaces(broker).await.map_err(failure)? {
            spaces.entry(space).or_default().push(broker.clone());
        }
    }
    let mut total = 0_u64;
    for (space, brokers) in spaces {
        // Only listed brokers can be reached in another database, and only one client can listen for announcements.
        let mut options = args.fleet.options()?.bootstrap_from([]);
        let config = options.config_mut();
        (config.brokers, config.discovery) = (brokers.clone(), None);
        let fleet = Fleet::connect_quietly(options.key_space(&space)).await?;
        for broker in &brokers {
            total = total.saturating_add(fleet.client.admin().drain_copies(broker).await.map_err(failure)?);
        }
        fleet.client.close(CLOSE).await?;
    }
    Ok(total)
}

fn failure(why: Error) -> Failure {
    match why {
        Error::LastBroker(_) => Failure::new("no_room", "no available broker would remain"),
        _ => Failure::new("drain", format!("cannot tell whether the data fits: {why}")),
    }
}

fn print_fit(args: &DrainArgs, fit: Fit) -> Outcome {
    let names: Vec<String> = [&args.address]
        .into_iter()
        .chain(args.with.iter().filter(|other| **other != args.address))
        .map(Endpoint::to_string)
        .collect();
    let verb = if fit.fits() { "fits" } else { "does not fit" };
    let text = format!("the data of {} {verb}: {}", names.join(", "), fit.describe());
    if args.json {
        output::json(
            &json!({"addresses": names, "fits": fit.fits(), "needed_bytes": fit.needed, "room_bytes": fit.room}),
        )?;
    } else if fit.fits() {
        output::line(&text)?;
    }
    let hint = "let consumers catch up, raise maxmemory, or remove fewer brokers";
    if fit.fits() { Ok(End::Done) } else { Err(Failure::new("no_room", text).hint(hint)) }
}
