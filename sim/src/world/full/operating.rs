//! A simulated operator, which uses a client's administrative calls. If its process dies during an operation, the next
//! incarnation may repeat the operation.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use flota_core::config::Endpoint;
use flota_core::driver::on_stop::{Host, Obstacle, StopDrain, Verdict};
use flota_core::driver::{Admin, Error, KeySpace, Letters};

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
/// The shortest time limit of a drain on stop. A plan that has less means a drain in a hurry.
const MIN_LIMIT_MS: u64 = 4_000;

impl App {
    pub(super) async fn operate(self, errands: Vec<Errand>) {
        for errand in errands {
            let early_us = {
                let state = self.outside.state();
                (errand.from_ms * 1_000).saturating_sub(state.k.at)
            };
            self.outside.sleep(early_us).await;
            self.whole_fleet().await;
            let mut attempt = 1;
            while self.run_errand(errand.what, attempt).await.is_err() {
                attempt += 1;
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

    async fn run_errand(&self, what: Chore, attempt: u32) -> Result<(), Error> {
        match what {
            Chore::Empty { broker } => self.empty(broker, attempt).await,
            Chore::Pause { topic, group, for_ms } => self.pause(topic, group, for_ms).await,
            Chore::Replay { topic } => {
                let replayed = self.client.admin().replay(&Plan::topic(topic), Letters::all()).await?;
                self.outside.see(What::Operated(Operated::Replayed(replayed.done)));
                Ok(())
            }
        }
    }

    async fn empty(&self, broker: u32, attempt: u32) -> Result<(), Error> {
        let roles = || self.outside.state().k.roles.get(&broker).copied();
        if roles().is_some_and(|roles| roles.is_drained) {
            return Ok(());
        }
        let primary = || roles().map_or(broker, |roles| roles.primary);
        let server = primary();
        let address = Endpoint::Ip(broker_address(server, false));
        let limit_ms = self.outside.state().k.extensions.drain_limit_ms(broker);
        match limit_ms {
            Some(limit_ms) => {
                // After a failure, the operator allows more time.
                let limit = Duration::from_millis(limit_ms.max(MIN_LIMIT_MS)).saturating_mul(attempt);
                // A drain on stop answers only for its own server, so a promoted replica needs another one.
                if !self.drain_on_stop(&address, limit).await? || primary() != server {
                    return Err(Error::NoSuchBroker(address));
                }
            }
            None => self.drain_by_hand(&address, if roles().is_some() { LONG_PAUSE_US } else { PAUSE_US }).await?,
        }
        self.outside.see(What::Operated(Operated::Emptied(primary())));
        Ok(())
    }

    /// Runs the drain of `flota announce --drain-on-stop`. Returns whether the announcer would exit 0.
    async fn drain_on_stop(&self, address: &Endpoint, limit: Duration) -> Result<bool, Error> {
        let begun_us = self.outside.state().k.at;
        let mut host = Announcer { app: self, address, begun_us };
        let mut drain = StopDrain::new(address.clone(), limit, Duration::from_secs(1));
        first(drain.run(&mut host), self.outside.sleep(limit.as_micros() as u64)).await;
        Ok(match drain.finish(&mut host).await {
            Verdict::Empty => true,
            Verdict::IfEmpty => self.client.admin().broker_contents(address).await?.contents.left.is_empty(),
            // No plan drains its last broker.
            Verdict::IfEmptyAndLast | Verdict::Keep(_) => false,
        })
    }

    /// Does what `flota drain --move` does.
    async fn drain_by_hand(&self, address: &Endpoint, pause_us: u64) -> Result<(), Error> {
        let drain = self.client.admin().drain_to_move(address).await?;
        let mut succeeded_us = self.outside.state().k.at;
        loop {
            let now_us = self.outside.state().k.at;
            match async { Ok((drain.move_idle().await?, drain.look_and_finish().await?)) }.await {
                Ok((_, now)) if now.is_empty() => return Ok(()),
                Ok((moved, _)) => {
                    if moved == 0 {
                        drain.pause(Duration::from_micros(pause_us)).await;
                    }
                    succeeded_us = self.outside.state().k.at;
                }
                Err(Error::NotDraining(address)) => return Err(Error::NotDraining(address)),
                Err(error) if now_us - succeeded_us > PATIENCE_US || self.outside.state().stopping => {
                    return Err(error);
                }
                // The command keeps its drain through an outage too, because it knows which keys are partly moved.
                Err(_) => drain.pause(Duration::from_micros(PAUSE_US)).await,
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

/// The process of a drain on stop.
struct Announcer<'a> {
    app: &'a App,
    address: &'a Endpoint,
    begun_us: u64,
}

impl Host for Announcer<'_> {
    fn elapsed(&self) -> Duration {
        Duration::from_micros(self.app.outside.state().k.at - self.begun_us)
    }

    async fn sleep(&mut self, time: Duration) {
        self.app.outside.sleep(time.as_micros() as u64).await;
    }

    /// No `down` is sent. The drain must be safe without it, because services with a fixed list hear none.
    async fn withdraw(&mut self) {}

    async fn key_spaces(&mut self) -> Result<BTreeSet<KeySpace>, Obstacle> {
        // The services of a plan share one key space.
        let is_ready = self.app.client.fleet().iter().any(|broker| broker.ready && broker.address == *self.address);
        if is_ready { Ok([KeySpace::default()].into()) } else { Err(Obstacle::NoServer("not ready".into())) }
    }

    fn has_new_fleet(&mut self, _: bool) -> bool {
        false
    }

    async fn connect(&mut self, _: &KeySpace) -> Result<Admin, Obstacle> {
        Ok(self.app.client.admin())
    }

    fn on_round(&mut self, _: &StopDrain) {}
}
