//! A drain on stop that is interrupted after a move still restores the order of the moved keys.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flota_core::driver::on_stop::{Host, Obstacle, StopDrain, Verdict};
use flota_core::driver::{Admin, KeySpace};

use super::{assert_in_order, store_in_turns};
use crate::support::{Redis, client_of, eventually, require_redis, stream, within};

/// Reports a new fleet after every move, and deletes the target's lock after every round.
struct Announcer<'a> {
    servers: &'a [Redis],
    begun: Instant,
}

impl Host for Announcer<'_> {
    fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    async fn sleep(&mut self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn withdraw(&mut self) {}

    async fn key_spaces(&mut self) -> Result<BTreeSet<KeySpace>, Obstacle> {
        Ok([KeySpace::default()].into())
    }

    fn has_new_fleet(&mut self, is_moving: bool) -> bool {
        is_moving
    }

    async fn connect(&mut self, _: &KeySpace) -> Result<Admin, Obstacle> {
        Ok(client_of(self.servers).await.admin())
    }

    fn on_round(&mut self, _: &StopDrain) {
        self.servers[1].ask(&["DEL", &lock()]);
    }
}

fn lock() -> String {
    format!("streaming:mq:reordering:{}", stream("t", 0))
}

/// The first server has the older half of each key.
fn prepare(servers: &[Redis]) -> (StopDrain, Announcer<'_>) {
    store_in_turns(servers, 0..80, 40);
    let drain = StopDrain::new(servers[0].address.into(), Duration::from_secs(4), Duration::from_secs(1));
    (drain, Announcer { servers, begun: Instant::now() })
}

#[tokio::test]
async fn keys_keep_their_order_if_the_time_limit_interrupts_a_move() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (mut drain, mut host) = prepare(&servers);
    servers[1].ask(&["SET", &lock(), "another drain"]);
    tokio::select! {
        () = drain.run(&mut host) => panic!("the drain did not wait for the lock"),
        _ = eventually(|| servers[0].count(&["XLEN", &stream("t", 0)]), |length| *length == 0) => {}
    }
    assert!(matches!(within(drain.finish(&mut host)).await, Verdict::Keep(_)));
    assert!(!drain.is_ordered(), "the lock is still held");

    servers[1].ask(&["DEL", &lock()]);
    within(drain.finish(&mut host)).await;
    assert!(drain.is_ordered());
    assert_in_order(&client_of(&servers[1..]).await, "g", 0..80).await;
}

#[tokio::test]
async fn keys_keep_their_order_if_the_fleet_changes_after_a_move() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (mut drain, mut host) = prepare(&servers);
    // A lock of the wrong type keeps the first round from restoring the order.
    servers[1].ask(&["HSET", &lock(), "field", "value"]);
    within(drain.run(&mut host)).await;
    assert_eq!(within(drain.finish(&mut host)).await, Verdict::Empty);
    assert_in_order(&client_of(&servers[1..]).await, "g", 0..80).await;
}
