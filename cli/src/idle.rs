//! `--idle`: tells an empty queue from one that cannot be read.
//!
//! Scripts take exit status 0 to mean that no message is left, so one unreadable member of the fleet is a failure.
//!
//! A broker is unreadable if it is unreachable, refuses reads, or does not answer `PING` within 5 s. The messages of
//! the other brokers have been handled by then. With `consume --rate`, the idle time starts when the rate allows the
//! next message. For an ordered group, it starts again after a wait for a join or a drain.

use std::future::pending;
use std::time::Duration;

use flota_core::command::Command;
use flota_core::op::OpError;
use flota_core::output::UnreadyReason;
use flota_tokio::{BrokerInfo, Client, Error};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::Failure;
use crate::fleet::{Fleet, any_ready, why_unready};
use crate::output::one_line;

/// How long a broker may take to answer `PING`.
const PING: Duration = Duration::from_secs(5);
/// How long a connection that is down when the idle time ends may take to come back.
const RECONNECT: Duration = Duration::from_secs(1);

/// Resolves after `idle` with the result of [`check`], or never without it. Cancel it when a message arrives.
pub(crate) async fn elapsed(fleet: &Fleet, idle: Option<Duration>) -> Result<(), Failure> {
    let Some(idle) = idle else { return pending().await };
    let mut left = idle;
    // An ordered group's wait ends with the older backlog or the drain, and otherwise at its own bound.
    while !left.is_zero() {
        sleep(left).await;
        check_patiently(fleet, idle).await?;
        left = fleet.client.since_order_wait().await.map_or(Duration::ZERO, |since| idle.saturating_sub(since));
    }
    Ok(())
}

async fn check_patiently(fleet: &Fleet, idle: Duration) -> Result<(), Failure> {
    let Err(failure) = check(fleet, idle).await else { return Ok(()) };
    sleep(RECONNECT).await;
    timeout(RECONNECT, check(fleet, idle)).await.map_err(|_| failure)??;
    // The broker that came back may have messages.
    sleep(idle).await;
    check(fleet, idle).await
}

/// Fails, with broker and cause, if a member of the fleet cannot be read. `quiet` is the time since the last message.
pub(crate) async fn check(fleet: &Fleet, quiet: Duration) -> Result<(), Failure> {
    let brokers = fleet.client.fleet();
    if !any_ready(&brokers) {
        return Err(fleet.no_broker_error(quiet).await?);
    }
    let probes: JoinSet<_> = brokers.iter().map(|broker| probe(fleet.client.clone(), broker.clone())).collect();
    let mut probes = probes.join_all().await;
    probes.sort_by_key(|(broker, _)| broker.id);
    let mut stalls = fleet.client.stalls().await?;
    stalls.retain(|stall| matches!(stall.code(), "read_stalled" | "broker_unavailable" | "out_of_descriptors"));
    let (mut causes, mut remedy) = (Vec::new(), None);
    for (BrokerInfo { address, leaving, unready, .. }, fault) in probes {
        let stall = stalls.iter().find(|stall| stall.broker() == Some(&address));
        // A stopped broker has no stall only if it is known to be empty, as after a drain.
        if stall.is_none() && unready.is_some_and(|why| why.reason == UnreadyReason::Refused) {
            continue;
        }
        let Some(cause) = stall.map(|stall| one_line(stall.message())).or(fault) else { continue };
        if leaving {
            tracing::warn!("{address} has left the fleet and may still hold messages: {cause}");
        } else {
            causes.push(format!("{address}: {cause}"));
            remedy = remedy.or(stall.and_then(|stall| stall.remedy()));
        }
    }
    if causes.is_empty() {
        return Ok(());
    }
    let total = crate::output::count(brokers.len() as u64, "broker");
    let message = format!("--idle ended, but messages may be left: cannot read {} of {total}", causes.len());
    let failure = causes.into_iter().fold(Failure::new("read_failed", message), Failure::detail);
    Err(failure.hint(remedy.unwrap_or("check the server and the network, or increase --idle")))
}

/// Finds a broker that is frozen or cut off, which looks idle until its connection times out.
async fn probe(client: Client, broker: BrokerInfo) -> (BrokerInfo, Option<String>) {
    let fault = match timeout(PING, client.command(broker.id, Command::Ping)).await {
        Ok(Ok(_) | Err(Error::Op(OpError::Refused(_)))) => None,
        Ok(Err(_)) if broker.ready => Some("the connection was lost".to_string()),
        Ok(Err(_)) => Some(why_unready(&broker)),
        Err(_) => Some(format!("no reply to PING within {} s", PING.as_secs())),
    };
    (broker, fault)
}
