//! Whether the announced server is a primary or a replica. Only a primary is announced.

use std::future::pending;
use std::time::Duration;

use flota_core::command::Command;
use flota_core::output::UnreadyReason;
use flota_core::reply::Info;
use flota_tokio::{BrokerInfo, Client, Endpoint};
use tokio::time::sleep;

use super::server::is_denied;
use crate::output::one_line;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a server that is a replica.
pub(super) struct Replica {
    description: String,
}

impl Replica {
    /// `fleet` is that of a client whose only broker is the announced server.
    pub(super) fn of(fleet: &[BrokerInfo]) -> Option<Self> {
        let why = fleet.first()?.unready.as_ref().filter(|why| why.reason == UnreadyReason::Replica)?;
        Some(Self { description: one_line(&why.detail) })
    }

    /// The primary, if the replica's link to it is up. A link to a vanished primary looks up for `repl-timeout`.
    pub(super) fn primary(&self) -> Option<Endpoint> {
        self.description.split_once(", connected to its primary ")?.1.split_whitespace().next()?.parse().ok()
    }

    pub(super) fn description(&self) -> &str {
        &self.description
    }
}

/// Withdraws a server that is demoted by `REPLICAOF` or `FAILOVER`. Unlike Sentinel, these commands leave the
/// announcer's connection open, and a replica answers `PING`. Never returns.
pub(super) async fn watch_for_demotion(announcer: &Client) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(server) = announcer.fleet().iter().find(|server| server.ready).map(|server| server.id) else {
            continue;
        };
        match announcer.command(server, Command::Raw(["INFO".into(), "replication".into()].into())).await {
            Ok(info) if Info::of(&info).is_some_and(Info::is_replica) => {
                // The replica refuses this write with `READONLY`, which makes the client announce `down` and reconnect.
                let write = Command::Raw(["DEL".into(), "streaming:mq:probe:role".into()].into());
                let _ = announcer.command(server, write).await;
            }
            Err(error) if is_denied(&error) => return pending().await,
            _ => {}
        }
    }
}
