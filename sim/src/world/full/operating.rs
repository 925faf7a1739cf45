//! A simulated operator, which uses a client's administrative calls. If its process dies during an operation, the next
//! incarnation may repeat the operation.

use std::pin::pin;
use std::time::Duration;

use flota_core::config::Endpoint;
use flota_core::driver::{Error, Letters};

use super::super::net::broker_address;
use super::app::{App, first};
use crate::plan::{Chore, Errand, Plan};
use crate::seen::{Operated, What};

/// The interval between progress checks, and before a failed operation is retried, in microseconds.
const PAUSE_US: u64 = 1_000_000;
/// The maximum wait for all brokers to become ready, in microseconds.
const PATIENCE_US: u64 = 10_000_000;
/// The lifetime of a shutdown drain's mark. It is longer than any run.
const MARK_LIFETIME: Duration = Duration::from_secs(86_400);

impl App {
    pub(super) async fn operate(self, errands: Vec<Errand>) {
        for errand in errands {
            let early_us = {
                let state = self.outside.state();
                (errand.from_ms * 1_000).saturating_sub(state.k.at)
            };
            self.outside.sleep(early_us).await;
            self.whole_fleet().await;
            while self.run_errand(errand.what).await.is_err() {
                if self.outside.state().stopping {
                    return;
                }
                self.outside.sleep(PAUSE_US).await;
            }
        }
        self.outside.state().under_way -= 1;
    }

    /// Waits for all brokers to be ready: operations cover the whole fleet, but a new client knows no broker yet.
    async fn whole_fleet(&self) {
        let brokers = self.outside.state().k.plan.brokers.len();
        let all = pin!(self.client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == brokers));
        first(all, pin!(self.outside.sleep(PATIENCE_US))).await;
    }

    async fn run_errand(&self, what: Chore) -> Result<(), Error> {
        match what {
            Chore::Empty { broker } => self.empty(broker).await,
            Chore::Pause { topic, group, for_ms } => self.pause(topic, group, for_ms).await,
            Chore::Replay { topic } => {
                let replayed = self.client.admin().replay(&Plan::topic(topic), Letters::all()).await?;
                self.outside.see(What::Operated(Operated::Replayed(replayed.done)));
                Ok(())
            }
        }
    }

    async fn empty(&self, broker: u32) -> Result<(), Error> {
        let (admin, address) = (self.client.admin(), Endpoint::Ip(broker_address(broker, false)));
        let limit_ms = self.outside.state().k.extensions.shutdown_drain_ms;
        let drain = match limit_ms {
            Some(_) => admin.drain_for_shutdown(&address, MARK_LIFETIME).await?,
            None => admin.drain(&address).await?,
        };
        let begun_us = self.outside.state().k.at;
        loop {
            let elapsed_ms = (self.outside.state().k.at - begun_us) / 1_000;
            let moved = match limit_ms {
                Some(limit_ms) if elapsed_ms >= limit_ms => drain.move_all().await?,
                Some(limit_ms) if elapsed_ms >= limit_ms / 2 => drain.move_undelivered().await?,
                _ => drain.move_idle().await?,
            };
            if drain.look().await?.is_empty() {
                drain.copy_topic_settings().await?;
                self.outside.see(What::Operated(Operated::Emptied(broker)));
                return Ok(());
            }
            if moved == 0 {
                self.outside.sleep(PAUSE_US).await;
            }
        }
    }

    async fn pause(&self, topic: u8, group: u8, for_ms: u64) -> Result<(), Error> {
        let admin = self.client.admin();
        let (name, of) = (Plan::group(group), Plan::topic(topic));
        match admin.pause_group(&of, &name).await {
            // No consumer has created the group yet.
            Err(Error::NoGroup { .. }) => return Ok(()),
            paused => paused?,
        };
        self.outside.see(What::Operated(Operated::Paused(topic, group)));
        self.outside.sleep(for_ms * 1_000).await;
        self.outside.see(What::Operated(Operated::Resuming(topic, group)));
        admin.resume_group(&of, &name).await?;
        Ok(())
    }
}
