//! A simulated operator, which uses a client's administrative calls. If its process dies during an operation, the next
//! incarnation may repeat the operation.

use std::pin::pin;
use std::time::Duration;

use flota_core::config::Endpoint;
use flota_core::driver::{Drain, Error, Letters};

use super::super::net::broker_address;
use super::app::{App, first};
use crate::plan::{Chore, Errand, Plan};
use crate::seen::{Operated, What};

/// The interval between progress checks, and before a failed operation is retried, in microseconds.
const PAUSE_US: u64 = 1_000_000;
/// The interval between progress checks in a run with planned operations, where they would be half of the cost.
const LONG_PAUSE_US: u64 = 3_000_000;
/// The maximum wait for all brokers to become ready, and for a failing drain to recover, in microseconds.
const PATIENCE_US: u64 = 10_000_000;
/// A drain for shutdown with less time than this cannot wait for producers to notice it, in milliseconds.
const SHORT_MS: u64 = 20_000;
/// The earliest final look of a drain for shutdown, in milliseconds.
const FINAL_LOOK_MS: u64 = 2_000;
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
        let brokers = {
            let k = &self.outside.state().k;
            let in_use = k.roles.values().filter(|roles| !roles.is_drained).count();
            if k.roles.is_empty() { k.plan.brokers.len() } else { in_use }
        };
        let all = pin!(self.client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() >= brokers));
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
        let roles = || self.outside.state().k.roles.get(&broker).copied();
        if roles().is_some_and(|roles| roles.is_drained) {
            return Ok(());
        }
        let primary = || roles().map_or(broker, |roles| roles.primary);
        let server = primary();
        let (admin, address) = (self.client.admin(), Endpoint::Ip(broker_address(server, false)));
        let limit_ms = self.outside.state().k.extensions.drain_limit_ms(broker);
        let drain = match limit_ms {
            Some(_) => admin.drain_for_shutdown(&address, MARK_LIFETIME).await?,
            None => admin.drain(&address).await?,
        };
        let begun_us = self.outside.state().k.at;
        let mut succeeded_us = begun_us;
        // The time after which a drain with a short limit closes the producers' connections, until it has done so.
        let mut hurries_ms = limit_ms.filter(|ms| *ms < SHORT_MS && roles().is_some()).map(|ms| ms / 2);
        loop {
            let now_us = self.outside.state().k.at;
            let elapsed_ms = (now_us - begun_us) / 1_000;
            if hurries_ms.is_some_and(|ms| elapsed_ms >= ms) && drain.disconnect_producers().await.is_ok() {
                hurries_ms = None;
            }
            match step(&drain, elapsed_ms, limit_ms).await {
                // A drain for shutdown answers only for its own server, so a promoted replica needs another one.
                Ok(None) if limit_ms.is_some() && primary() != server => return Err(Error::NoSuchBroker(address)),
                Ok(None) => {
                    self.outside.see(What::Operated(Operated::Emptied(primary())));
                    return Ok(());
                }
                Ok(Some(moved)) => {
                    if moved == 0 {
                        self.outside.sleep(if roles().is_some() { LONG_PAUSE_US } else { PAUSE_US }).await;
                    }
                    succeeded_us = self.outside.state().k.at;
                }
                Err(Error::NotDraining(address)) => return Err(Error::NotDraining(address)),
                Err(error) if now_us - succeeded_us > PATIENCE_US || self.outside.state().stopping => {
                    return Err(error);
                }
                // The commands keep their drain through an outage too, because it knows which keys are partly moved.
                Err(_) => self.outside.sleep(PAUSE_US).await,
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

/// Moves messages once. Returns their number, or `None` if the drain has succeeded.
async fn step(drain: &Drain, elapsed_ms: u64, limit_ms: Option<u64>) -> Result<Option<u64>, Error> {
    let moved = match limit_ms {
        Some(limit_ms) if elapsed_ms >= limit_ms => drain.move_all().await?,
        Some(limit_ms) if elapsed_ms >= limit_ms / 2 => drain.move_undelivered().await?,
        _ => drain.move_idle().await?,
    };
    if !drain.look().await?.is_empty() || (limit_ms.is_some() && elapsed_ms < FINAL_LOOK_MS) {
        return Ok(Some(moved));
    }
    drain.copy_topic_settings().await?;
    Ok((!drain.look().await?.is_empty()).then_some(moved))
}
