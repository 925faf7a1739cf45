//! The job controls, on virtual time. Each sweep also fails on a planted bug.

mod control_costs;
mod cooperative;
mod endings;
mod life_cycle;
mod limits;
mod pools;
mod records;
mod recurring;
mod settings;
mod tracking;

use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use flota_core::command::Command;
use flota_core::driver::app::{Client, Error, Message, MessageId};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::SECOND;

/// The change of the fleet that a seed makes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Change {
    Join,
    /// With odd quotients of the seed, the broker returns.
    Death,
    /// A new broker takes the place of the drained one.
    Drain,
    Failover,
}

impl Change {
    pub(super) fn of(seed: u64) -> Self {
        [Self::Join, Self::Death, Self::Drain, Self::Failover][seed as usize % 4]
    }

    /// Whether the seed's messages can be lost with their broker.
    pub(super) fn loses_messages(seed: u64) -> bool {
        Self::of(seed) == Self::Death && (seed / 4).is_multiple_of(2)
    }

    /// Makes the change within five seconds.
    pub(super) async fn make(seed: u64, env: &Env) {
        let (broker, delay) = ((env.random() % 3) as u32, Duration::from_millis(env.random() % 4_000));
        if Self::of(seed) == Self::Drain {
            env.start_broker(3);
        }
        sleep(SECOND + delay).await;
        match Self::of(seed) {
            Self::Join => env.start_broker(3),
            Self::Death => env.crash_broker(broker, if Self::loses_messages(seed) { Duration::MAX } else { 2 * delay }),
            Self::Drain => env.drain(broker),
            Self::Failover => env.fail_over(broker),
        }
    }
}

/// Three brokers and a spare one, in a namespace.
pub(super) fn fleet(seed: u64) -> Apps {
    let apps = Apps::new(seed).brokers(3).spare_brokers(1).options(|options| options.namespace("shop"));
    if Change::of(seed) == Change::Failover { apps.replicas() } else { apps }
}

/// Values that all processes share, and that survive their crashes.
struct Shared<T>(Arc<Mutex<T>>);

impl<T: Default> Shared<T> {
    fn new() -> Self {
        Self(Arc::default())
    }

    fn with<R>(&self, action: impl FnOnce(&mut T) -> R) -> R {
        action(&mut self.0.lock().unwrap())
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

fn now_ms(env: &Env) -> u64 {
    env.now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// Sends the messages at once, and returns their ids.
async fn fill(client: &Client, topic: &str, messages: impl Iterator<Item = Message>) -> Result<Vec<MessageId>, Error> {
    client.topic(topic).send_all(messages).await.into_iter().map(|stored| Ok(stored?.id)).collect()
}

/// A service that empties the script caches a few times a second, for about half a minute.
async fn flush_scripts(client: Client, env: Env) -> Result<(), Error> {
    for _ in 0..100 {
        sleep(Duration::from_millis(env.random() % 600)).await;
        for broker in client.fleet().iter() {
            // The broker may be down.
            let _ = client.command(broker.id, Command::Raw(["SCRIPT".into(), "FLUSH".into()].into())).await;
        }
    }
    Ok(())
}

fn numbered(count: u32) -> impl Iterator<Item = Message> {
    (0..count).map(|number| Message::new(number.to_string()))
}

#[track_caller]
fn assert_found(build: fn(u64) -> Apps, text: &str) {
    let failure = check(0..8, build).expect_err("the planted bug").to_string();
    assert!(failure.contains(text), "{failure}");
}

/// Asserts that some seed fails with `text` if the product has a bug.
#[cfg(feature = "mutants")]
#[track_caller]
pub(super) fn assert_caught(mutant: flota_core::mutant::Mutant, build: fn(u64) -> Apps, text: &str) {
    let with_bug = move |mut options: flota_core::options::Options| {
        options.config_mut().mutant = Some(mutant);
        options
    };
    let is_caught = |seed| build(seed).options(with_bug).run().is_err_and(|failure| failure.reason().contains(text));
    super::hints::assert_some_seed(mutant, is_caught);
}
