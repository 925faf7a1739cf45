//! `flota gateway`: sends, publishes and calls for programs that speak HTTP.
//!
//! `cli/assets/gateway/openapi.json` describes the API. `.ci/http` checks the gateway against it.

mod batch;
mod body;
mod budget;
mod connection;
mod destinations;
mod health;
mod item;
mod jobs;
#[cfg(test)]
mod oracle;
mod readiness;
mod results;
mod routes;
mod warnings;
mod write_check;

use std::sync::Arc;

use axum::serve::Listener;
use futures_util::TryFutureExt;
use serde_json::json;
use tokio::sync::watch;

use self::health::Health;
use self::routes::Routes;
use crate::args::GatewayArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::output;
use crate::server::token::Token;
use crate::server::{LimitedListener, bind};
use crate::signal::Signals;

/// More than the budget admits requests, so that there is always an idle connection to close.
const MAX_CONNECTIONS: u32 = 2_048;

pub(crate) async fn run(args: &GatewayArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let token = Token::for_server("gateway", args.listen, args.token_file.as_deref())?;
    crate::exec::raise_file_limit(MAX_CONNECTIONS);
    let listener = bind(args.listen).await?;
    let address = listener.local_addr().map_err(|error| Failure::io("cannot read the listening address", &error))?;
    let fleet = Fleet::connect(&args.fleet).await?;
    tokio::select! {
        end = signals.next() => return Ok(end),
        // Without the whole fleet, the first messages of a key could go to another broker than the later ones.
        found = fleet.check_accepted().and_then(|()| fleet.wait_for_discovery()) => found?,
    }
    let (health, checks) = Health::start(fleet.client.clone(), args.replicas).await;
    let checks = tokio::spawn(checks);
    let routes = Arc::new(Routes::new(&fleet, args, token, health));
    if args.json {
        output::json(&json!({ "event": "listening", "address": address }))?;
    } else {
        output::line(&format!("gateway listening on http://{address}/"))?;
    }
    // Each connection holds a receiver.
    let stop = watch::Sender::new(false);
    let mut listener = LimitedListener::new(listener, MAX_CONNECTIONS as usize);
    let end = loop {
        tokio::select! {
            end = signals.next() => break end,
            (stream, _) = listener.accept() => {
                drop(tokio::spawn(connection::serve(stream, Arc::clone(&routes), stop.subscribe())));
            }
        }
    };
    let open = listener.close();
    checks.abort();
    routes.stop();
    stop.send_replace(true);
    let outcome = tokio::select! {
        () = signals.next_deliberate() => Ok(End::Interrupted),
        finished = finish(&fleet, &stop) => finished.map(|()| end),
    };
    drop(open);
    fleet.client.close(CLOSE).await?;
    outcome
}

/// Waits for the answers to all accepted requests, and for the messages that a failover makes the client send again.
async fn finish(fleet: &Fleet, stop: &watch::Sender<bool>) -> Result<(), Failure> {
    stop.closed().await;
    match fleet.client.verify_sends().await?.possibly_lost() {
        0 => Ok(()),
        lost => {
            let message = format!("a failover may have lost up to {}", output::count(lost, "confirmed message"));
            Err(Failure::new("sends_possibly_lost", message)
                .hint("add --replicas 1 to confirm only replicated messages"))
        }
    }
}
