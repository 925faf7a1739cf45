//! Waits for brokers to confirm settlements in the background, so that a dead broker holds up no other message.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::Receipt;
use flota_core::op::Settled;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::error::End;
use crate::fleet::{CLOSE, Fleet};
use crate::output::{count, one_line};
use crate::signal::Signals;

/// How long the exit waits for brokers to confirm the last settlements.
pub(crate) const SETTLE: Duration = Duration::from_secs(3);

/// The settlements of handled messages.
pub(crate) struct Receipts {
    /// One queue per broker address. The client stops reading from a broker that does not confirm, which bounds it.
    queues: BTreeMap<String, Queue>,
}

struct Queue {
    receipts: mpsc::UnboundedSender<(String, Receipt)>,
    unconfirmed: JoinHandle<u64>,
}

impl Receipts {
    pub(crate) fn new() -> Self {
        Self { queues: BTreeMap::new() }
    }

    /// Warns later if the settlement of message `id` does not take effect.
    pub(crate) fn track(&mut self, broker: String, id: String, receipt: Receipt) {
        let queue = self.queues.entry(broker).or_insert_with(|| {
            let (receipts, receiver) = mpsc::unbounded_channel();
            Queue { receipts, unconfirmed: tokio::spawn(confirm(receiver)) }
        });
        // The task runs until the sender is dropped.
        let _ = queue.receipts.send((id, receipt));
    }

    /// Closes the client, which resolves every receipt, and warns about unconfirmed settlements.
    pub(crate) async fn close(self, fleet: &Fleet) {
        let _ = fleet.client.clone().close(CLOSE).await;
        for (broker, Queue { receipts, unconfirmed }) in self.queues {
            drop(receipts);
            if let Ok(unconfirmed @ 1..) = unconfirmed.await {
                let messages = count(unconfirmed, "handled message");
                tracing::warn!("{broker} did not confirm {messages} in time, which may be delivered again");
            }
        }
    }
}

/// Waits for a subscription to close, for at most [`SETTLE`] or until a signal.
pub(crate) async fn settled(close: impl Future, signals: &mut Signals) -> End {
    tokio::select! {
        _ = signals.next() => End::Interrupted,
        _ = tokio::time::timeout(SETTLE, close) => End::Done,
    }
}

/// Returns how many settlements were not confirmed.
async fn confirm(mut receipts: mpsc::UnboundedReceiver<(String, Receipt)>) -> u64 {
    let mut unconfirmed = 0;
    while let Some((id, receipt)) = receipts.recv().await {
        match receipt.await {
            Ok(Settled::Ok) => {}
            Ok(Settled::Fenced) => {
                tracing::warn!("{} was taken over by another consumer while it was handled here", one_line(&id))
            }
            Ok(Settled::Lost(why)) => tracing::warn!("cannot settle {}: {why}", one_line(&id)),
            Err(_) => unconfirmed += 1,
        }
    }
    unconfirmed
}
