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
    /// The failure of a last attempt, which is logged once the client has said whether the attempt counts.
    last_failure: Option<LastFailure>,
}

/// The log lines for the two outcomes of a message's last attempt.
pub(crate) struct LastFailure {
    pub(crate) if_dead: String,
    pub(crate) if_retried: String,
}

impl Receipts {
    pub(crate) fn new() -> Self {
        Self { queues: BTreeMap::new() }
    }

    /// Warns later if the settlement of message `id` does not take effect.
    pub(crate) fn track(&mut self, broker: String, id: String, receipt: Receipt) {
        self.track_failure(broker, id, receipt, None);
    }

    /// Like [`track`](Self::track), and logs the outcome of a last attempt.
    pub(crate) fn track_failure(
        &mut self,
        broker: String,
        id: String,
        receipt: Receipt,
        last_failure: Option<LastFailure>,
    ) {
        let queue = self.queues.entry(broker).or_insert_with_key(|broker| {
            let (receipts, receiver) = mpsc::unbounded_channel();
            Queue { receipts, task: tokio::spawn(confirm(broker.clone(), receiver)) }
        });
        // The task runs until the sender is dropped.
        let _ = queue.receipts.send(Tracked { id, receipt, last_failure });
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
    while let Some(Tracked { id, mut receipt, last_failure }) = receipts.recv().await {
        let result = (&mut receipt).await;
        match last_failure {
            Some(failure) if receipt.is_attempt_waived() => {
                tracing::warn!(code = "handler_failed", "{}", failure.if_retried)
            }
            Some(failure) => tracing::warn!(code = "dead_lettered", "{}", failure.if_dead),
            None => {}
        }
        match result {
            // The client keeps trying, and reports those that are still unconfirmed when the subscription ends.
            Ok(settled) if settled.is_unconfirmed() => {}
            Ok(Settled::Ok) | Err(_) => {}
            Ok(Settled::Fenced) => {
                tracing::warn!(
                    code = "verdict_ignored",
                    "{} was taken over by another consumer or a drain while it was handled here, or a failover undid its delivery",
                    one_line(&id)
                )
            }
            Ok(Settled::Lost(why)) => tracing::warn!("{broker}: cannot settle {}: {why}", one_line(&id)),
        }
    }
}
