//! Writes the *receipt* of a drain: a key on the other brokers that says that a broker is empty and may be stopped.
//!
//! A service cannot tell by itself whether a lost broker was empty: a busy consumer's last read is out of date, and the server
//! may stop the moment that the drain ends. So it reads the receipt, in `engine/retirement.rs`. Receipts only prevent warnings,
//! so a failed write does not fail the drain.

use alloc::format;
use core::time::Duration;

use super::scope::join_all;
use super::{Broker, Drained, parse, words};
use crate::command::Command;
use crate::key;
use crate::reply::Reply;

/// How long an operator may take to stop a drained server.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The lifetime after a drain for shutdown. It is short because a restarted announcer, which returns the server to service,
/// does not know the other brokers and cannot delete the receipt.
const SHUTDOWN_LIFETIME: Duration = Duration::from_secs(300);

impl Broker {
    /// Writes or deletes this draining broker's receipt, as its `contents` at `now_ms` require. Returns the contents.
    pub(super) async fn update_receipt(&self, contents: Drained, now_ms: u64, is_for_shutdown: bool) -> Drained {
        let without_receipt = &self.admin.client.admin_shared().without_receipt;
        if contents.is_empty() {
            without_receipt.lock().remove(&self.info.address);
            let (value, lifetime) = if is_for_shutdown {
                (format!("{now_ms} {}", key::SHUTDOWN_RECEIPT), SHUTDOWN_LIFETIME)
            } else {
                (format!("{now_ms}"), LIFETIME)
            };
            let lifetime_ms = format!("{}", lifetime.as_millis());
            self.on_receipts(|key| words(["SET", key, &value, "PX", &lifetime_ms])).await;
        } else if without_receipt.lock().insert(self.info.address.clone()) {
            self.delete_receipt().await;
        }
        contents
    }

    pub(super) async fn delete_receipt(&self) {
        self.on_receipts(|key| words(["DEL", key])).await;
    }

    async fn on_receipts(&self, command: impl Fn(&str) -> Command) {
        let receipt_key = |reply: &Reply| reply.view().as_str().map(key::drain_receipt);
        let Ok(key) = self.read(Command::ReadStore, receipt_key).await else { return };
        let mut others = self.admin.ready_in(&self.admin.client.fleet());
        others.retain(|other| other.info.id != self.info.id);
        join_all(others.iter().map(|other| other.read(command(key.as_str()), parse::any)).collect()).await;
    }
}
