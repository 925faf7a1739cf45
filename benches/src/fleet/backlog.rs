//! Gives each turn the same stored messages.
//!
//! Sending a backlog takes as long as consuming it. Flota therefore sends it once, the server keeps it in database 1,
//! and each turn gets a copy in database 0.

use flota_benches::server::Server;

use super::Bench;
use super::client::Workload;
use crate::e2e::job::Outcome;

/// Sends `messages` to each empty server and saves them. Does nothing unless the workload consumes.
///
/// # Errors
///
/// The client or a server fails.
pub(super) fn save(bench: &Bench, servers: &mut [Server], workload: Workload, messages: u64) -> Outcome<()> {
    let fill = match workload {
        Workload::Consume => Workload::FillTopic,
        Workload::Pop => Workload::FillList,
        _ => return Ok(()),
    };
    for server in servers {
        bench.turn(fill, &[server.port], messages)?;
        server.query::<()>(redis::cmd("SWAPDB").arg(0).arg(1))?;
    }
    Ok(())
}

/// Replaces the data of each server with its saved backlog, if it has one.
///
/// # Errors
///
/// A server fails.
pub(super) fn restore(servers: &mut [Server]) -> Outcome<()> {
    const SCRIPT: &str = "redis.call('FLUSHDB') redis.call('SELECT', 1)
        for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', 0) end";
    servers.iter_mut().try_for_each(|server| server.query(redis::cmd("EVAL").arg(SCRIPT).arg(0)))
}
