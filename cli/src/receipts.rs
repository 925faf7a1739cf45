//! Waits for brokers to confirm settlements in the background, so that a dead broker holds up no other message.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::Receipt;
use flota_core::op::Settled;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::error::End;
use crate::fleet::{CLOSE, Fleet};
use crate::output::one_line;
use crate::signal::Signals;

/// How long the exit waits for brokers to confirm the last settlements.
pub(crate) const SETTLE: Duration = Duration::from_secs(3);

/// The settlements of handled messages.
pub(crate) struct Receipts {
    /// One queue per broker address. The client stops reading from a broker that does not confirm, which bounds it.
    queues: BTreeMap<String, Queue>,
}

struct Queue {
    receipts: mpsc::UnboundedSender<Tracked>,
    task: JoinHandle<()>,
}

struct Tracked {
    id: String,
    receipt: Receipt,
}

impl Receipts {
    pub(crate) fn new() -> Self {
        Self { queues: BTreeMap::new() }
    }

    /// Warns later if the settlement of message `id` does not take effect.
    pub(crate) fn track(&mut self, broker: String, id: String, receipt: Receipt) {
        let queue = self.queues.entry(broker).or_insert_with_key(|broker| {
            let (receipts, receiver) = mpsc::unbounded_channel();
            Queue { receipts, task: tokio::spawn(confirm(broker.clone(), receiver)) }
        });
        // The task runs until the sender is dropped.
        let _ = queue.receipts.send(Tracked { id, receipt });
    }

    /// Closes the client, which resolves every receipt, and waits for the last warnings.
    pub(crate) async fn close(self, fleet: &Fleet) {
        let _ = fleet.client.clone().close(CLOSE).await;
        for Queue { receipts, task } in self.queues.into_values() {
            drop(receipts);
            let _ = task.await;
        }
    }
}

/// Waits for a subscription to close, for at most [`SETTLE`] or until a signal.
pub(crate) async fn settled(close: impl Future, signals: &mut Signals) -> End {
    tokio::select! {
        () = signals.next_deliberate() => End::Interrupted,
        _ = tokio::time::timeout(SETTLE, close) => End::Done,
    }
}

async fn confirm(broker: String, mut receipts: mpsc::UnboundedReceiver<Tracked>) {
    while let Some(Tracked { id, receipt }) = receipts.recv().await {
        match receipt.await {
            // The client keeps trying, and reports those that are still unconfirmed when the subscription ends.
            Ok(settled) if settled.is_unconfirmed() => {}
            // The client reports a verdict without effect.
            Ok(Settled::Ok | Settled::Fenced) | Err(_) => {}
            Ok(Settled::Lost(why)) => tracing::warn!("{broker}: cannot settle {}: {why}", one_line(&id)),
        }
    }
}
