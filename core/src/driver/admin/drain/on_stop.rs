//! The drain of a broker that is about to stop. `flota announce` and the simulator both run it. It is not a stable API.
//!
//! `policy` makes every decision, `space` runs the commands, and the [`Host`] has the clock and the connections.

mod policy;
mod space;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use self::policy::{Next, Orders, Outcome, Policy};
pub use self::policy::{Obstacle, Verdict};
use self::space::Space;
use super::hold::attend;
use super::{Drain, Drained};
use crate::config::Endpoint;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Coverage, Fit, KeySpace};
use crate::driver::client::Error;

/// The time after which every producer has noticed the drain mark.
pub const PRODUCERS_NOTICE: Duration = super::HEARD;
/// The time after `down` at which services have stopped sending, and other drains have stopped moving messages here.
pub const FORGOTTEN: Duration = Duration::from_secs(2);
/// The mark outlasts the drain by this much, unless an announcer starts.
const MARK_LIFETIME: Duration = Duration::from_secs(3_600);

/// The process in which a drain runs.
#[allow(async_fn_in_trait, reason = "no caller is generic over hosts")]
pub trait Host {
    /// The time since the drain began.
    fn elapsed(&self) -> Duration;
    /// Waits for `time`.
    async fn sleep(&mut self, time: Duration);
    /// Announces `down`.
    async fn withdraw(&mut self);
    /// Lists the databases and namespaces on the broker.
    async fn key_spaces(&mut self) -> Result<BTreeSet<KeySpace>, Obstacle>;
    /// Whether the fleet has changed so that the clients must be replaced. New ones do not know which keys are partly moved.
    fn has_new_fleet(&mut self, is_moving: bool) -> bool;
    /// Starts a client of all brokers.
    async fn connect(&mut self, space: &KeySpace) -> Result<Admin, Obstacle>;
    /// Called after each round that does not end the drain.
    fn on_round(&mut self, drain: &StopDrain);
}

/// The last count of one key space.
#[derive(Debug)]
pub struct Count {
    /// The remaining messages.
    pub contents: Drained,
    /// Which figures are lower bounds.
    pub coverage: Coverage,
    /// See [`Drain::unrecognized_keys`](super::Drain::unrecognized_keys).
    pub unrecognized_keys: Vec<String>,
}

/// A drain of all key spaces of one broker, with a time limit.
#[derive(Debug)]
pub struct StopDrain {
    address: Endpoint,
    mark_lifetime: Duration,
    policy: Policy,
    spaces: BTreeMap<KeySpace, Space>,
    moved: Arc<AtomicU64>,
}

impl StopDrain {
    /// `interval` is the time between announcements.
    #[must_use]
    pub fn new(address: Endpoint, limit: Duration, interval: Duration) -> Self {
        let mark_lifetime = limit.saturating_add(MARK_LIFETIME);
        Self {
            address,
            mark_lifetime,
            policy: Policy::new(limit, interval),
            spaces: BTreeMap::new(),
            moved: Arc::default(),
        }
    }

    /// Drains until the broker is empty or the drain gives up. Drop the future at the time limit, and call
    /// [`finish`](Self::finish) in every case.
    pub async fn run(&mut self, host: &mut impl Host) {
        loop {
            let orders = self.policy.begin_round(host.elapsed());
            let outcome = match self.connect(host, orders).await {
                Ok(()) => self.round(orders).await,
                Err(obstacle) => Outcome { obstacle: Some(obstacle), ..Outcome::default() },
            };
            let Some(Next { withdraws, pause }) = self.policy.end_round(host.elapsed(), outcome) else { return };
            host.on_round(self);
            if withdraws {
                host.withdraw().await;
            }
            if !pause.is_zero() {
                attend(&self.drains(), host.sleep(pause)).await;
            }
        }
    }

    /// Withdraws the broker, waits until services have forgotten it, and says whether its disk may be deleted.
    pub async fn finish(&mut self, host: &mut impl Host) -> Verdict {
        if self.policy.withdraw(host.elapsed()) {
            host.withdraw().await;
        }
        join_all(self.spaces.values().map(Space::finish).collect()).await;
        host.sleep(self.policy.until_forgotten(host.elapsed())).await;
        self.policy.verdict(!self.spaces.is_empty() && self.spaces.values().all(Space::is_quiet))
    }

    /// The messages moved so far. A page that is on its way is not counted.
    #[must_use]
    pub fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// Whether the moved messages precede the newer ones of their keys.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.spaces.values().all(Space::is_ordered)
    }

    /// What the last round found.
    pub fn counts(&self) -> impl Iterator<Item = &Count> {
        self.spaces.values().filter_map(Space::count)
    }

    /// The failure of the last round.
    #[must_use]
    pub fn obstacle(&self) -> Option<&Obstacle> {
        self.policy.obstacle()
    }

    /// The figures of a key space whose data did not fit on the other brokers when its move began.
    #[must_use]
    pub fn lack_of_room(&self) -> Option<Fit> {
        self.spaces.values().filter_map(Space::fit).find(|fit| !fit.fits())
    }

    /// Whom the drain is waiting for, and until when.
    #[must_use]
    pub fn awaited(&self) -> Option<(&'static str, Duration)> {
        self.policy.awaited()
    }

    /// Describes the failover that has made the server a replica or an old primary, if one has.
    #[must_use]
    pub fn failover(&self) -> Option<String> {
        self.spaces.values().find_map(|space| space.failover_of(&self.address))
    }

    /// Makes sure that every key space has a client for the current fleet.
    async fn connect(&mut self, host: &mut impl Host, orders: Orders) -> Result<(), Obstacle> {
        if host.has_new_fleet(orders.is_moving) {
            self.spaces.values_mut().for_each(Space::disconnect);
        }
        if orders.lists_spaces {
            for name in host.key_spaces().await? {
                self.spaces.entry(name).or_default();
            }
        }
        for (name, space) in self.spaces.iter_mut().filter(|(_, space)| !space.is_connected()) {
            space.connect(host.connect(name).await?);
        }
        Ok(())
    }

    fn drains(&self) -> Vec<Arc<Drain>> {
        self.spaces.values().filter_map(Space::drain).collect()
    }

    /// Moves and counts once in every key space.
    async fn round(&mut self, orders: Orders) -> Outcome {
        let (before, was_saved) = (self.moved(), self.spaces.values().all(Space::is_saved));
        // Every key space is marked before any is moved, because producers need time to notice a mark.
        let times = (self.mark_lifetime, self.policy.hold_notice());
        let marks = self.spaces.values_mut().map(|space| space.mark(&self.address, times, &self.moved));
        let mut errors: Vec<Error> = join_all(marks.collect()).await.into_iter().filter_map(Result::err).collect();
        let drains = self.drains();
        let steps = async {
            for space in self.spaces.values_mut() {
                if orders.disconnects {
                    errors.extend(space.disconnect_producers().await.err());
                }
                errors.extend(space.step(orders).await.err());
            }
        };
        attend(&drains, steps).await;
        // Any other error leaves the count incomplete, so it comes first.
        errors.sort_by_key(|error| matches!(error, Error::LastBroker(_)));
        Outcome {
            moved: self.moved() - before,
            has_messages: self.counts().any(|count| !count.contents.left.is_empty()),
            is_quiet: self.spaces.values().all(Space::is_quiet),
            was_saved,
            is_saved: self.spaces.values().all(Space::is_saved),
            pages: self.spaces.values().map(Space::pages).max().unwrap_or(0),
            obstacle: errors.first().map(|error| match error {
                Error::LastBroker(_) => Obstacle::NoTarget,
                Error::NoSuchBroker(broker) if *broker == self.address => Obstacle::NoServer(error.to_string()),
                Error::NoRoom(_) => Obstacle::NoRoom(error.to_string()),
                _ => Obstacle::Other(explain(error, &self.address)),
            }),
        }
    }
}

/// Describes an error of the drain of `source`. A target that is up can still be unfit, and a warning then gives the cause.
#[must_use]
pub fn explain(error: &Error, source: &Endpoint) -> String {
    match error {
        Error::NoSuchBroker(target) if target != source => format!("broker {target} cannot take messages now"),
        _ => error.to_string(),
    }
}
