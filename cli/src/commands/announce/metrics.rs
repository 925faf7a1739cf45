//! The announcer's own series for `--metrics`.

use std::sync::Arc;
use std::time::Duration;

use flota_core::reply::Info;

use super::server::Server;
use crate::monitoring::set_gauge;

const MEMORY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the server's memory up to date for an autoscaler. An unavailable server keeps its last figures, as it keeps its data.
pub(super) async fn follow_memory(server: Arc<Server>) {
    while server.until_ready(true).await.is_ok() {
        if let Some(info) = server.info("memory").await.as_ref().and_then(Info::of)
            && let Some(used) = info.used_memory()
        {
            let max = info.max_memory().unwrap_or(0);
            set_gauge("flota_announcer_used_memory_bytes", "The server's memory that counts against maxmemory.", used);
            set_gauge("flota_announcer_max_memory_bytes", "The server's maxmemory, or 0 without a limit.", max);
        }
        tokio::time::sleep(MEMORY_INTERVAL).await;
    }
}

pub(super) fn set_destinations(count: usize) {
    set_gauge("flota_announcer_destinations", "The addresses that announcements are sent to.", count as u64);
}

pub(super) fn set_draining(is_draining: bool) {
    set_gauge("flota_announcer_draining", "Whether the broker is being drained before it stops.", is_draining.into());
}

pub(super) fn set_messages(count: u64) {
    set_gauge(
        "flota_announcer_unprocessed_messages",
        "The unprocessed messages on the broker at the last count.",
        count,
    );
}
