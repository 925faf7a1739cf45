//! Runs the drains with the code of `flota drain` and `flota announce`, and deletes their brokers.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use flota_core::driver::app::{Client, Endpoint, Error, HandlerResult};
use flota_core::driver::on_stop::{Host, Obstacle, StopDrain, Verdict};
use flota_core::driver::{Admin, Drain, KeySpace};
use flota_sim::apps::Env;
use tokio::time::{Instant, sleep, timeout};

use super::super::SECOND;
use super::ledger::Ledger;
use super::plan::{How, Plan};
use super::services::{now_ms, record_reports};

const STOP_LIMIT: Duration = Duration::from_secs(60);

/// Each instance runs one drain.
pub(super) async fn run(plan: Arc<Plan>, ledger: Ledger, client: Client, env: Env) -> HandlerResult {
    record_reports(&client, &ledger, &env);
    if let Some(drain) = plan.drains.get(env.instance() as usize) {
        sleep(Duration::from_millis(drain.at_ms.saturating_sub(now_ms(&env)))).await;
        let address: Endpoint = format!("10.1.0.{}:6379", drain.broker).parse()?;
        let mut interruptions = if drain.how == How::Interrupted { 8 } else { 0 };
        let mut is_marked = false;
        let mut on_marked = |at_ms| {
            if !std::mem::replace(&mut is_marked, true) {
                ledger.lock().marks.push((drain.at_ms, at_ms));
            }
        };
        loop {
            let is_empty = match drain.how {
                How::OnStop => {
                    on_marked(now_ms(&env) + 5_500);
                    on_stop(&client, &address).await
                }
                how => {
                    let admin = client.admin();
                    let begun = if how == How::Wait {
                        admin.drain(&address).await
                    } else {
                        admin.drain_to_move(&address).await
                    }?;
                    on_marked(now_ms(&env));
                    by_hand(&begun, how, &mut interruptions, &env).await.unwrap_or(false)
                }
            };
            if is_empty {
                break;
            }
            sleep(Duration::from_millis(env.random() % 2_000)).await;
        }
        env.crash_broker(drain.broker, Duration::MAX);
        ledger.lock().drained.insert(drain.broker);
    }
    std::future::pending().await
}

/// Returns false if it was interrupted.
async fn by_hand(drain: &Drain, how: How, interruptions: &mut u32, env: &Env) -> Result<bool, Error> {
    loop {
        let now = drain.look_and_finish().await?;
        if now.is_empty() {
            return Ok(true);
        }
        let is_interrupted = *interruptions > 0 && (now.unheard.is_zero() || env.random().is_multiple_of(20));
        let polls = if is_interrupted { 30 + env.random() % 90 } else { u64::MAX };
        let moved = if how == How::Wait { Some(Ok(0)) } else { for_polls(polls, drain.move_idle()).await };
        match moved.transpose()? {
            None => {
                *interruptions -= 1;
                return Ok(false);
            }
            Some(0) => drain.pause(SECOND).await,
            Some(_) => {}
        }
    }
}

/// Drops `work` after this many polls, each of which follows a reply.
async fn for_polls<T>(mut polls: u64, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        polls -= 1;
        if polls == 0 { Poll::Ready(None) } else { work.as_mut().poll(cx).map(Some) }
    })
    .await
}

async fn on_stop(client: &Client, address: &Endpoint) -> bool {
    let mut host = Announcer { client, began: Instant::now() };
    let mut drain = StopDrain::new(address.clone(), STOP_LIMIT, SECOND);
    let _ = timeout(STOP_LIMIT, drain.run(&mut host)).await;
    drain.finish(&mut host).await == Verdict::Empty
}

struct Announcer<'a> {
    client: &'a Client,
    began: Instant,
}

impl Host for Announcer<'_> {
    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    async fn sleep(&mut self, time: Duration) {
        sleep(time).await;
    }

    async fn withdraw(&mut self) {}

    async fn key_spaces(&mut self) -> Result<BTreeSet<KeySpace>, Obstacle> {
        Ok([KeySpace::default()].into())
    }

    fn has_new_fleet(&mut self, _: bool) -> bool {
        false
    }

    async fn connect(&mut self, _: &KeySpace) -> Result<Admin, Obstacle> {
        Ok(self.client.admin())
    }

    fn on_round(&mut self, _: &StopDrain) {}
}
