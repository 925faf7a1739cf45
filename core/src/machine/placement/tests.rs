use super::*;
use crate::config::{Config, Placement as Policy};
use crate::id::Id;
use crate::stats::Stats;
use crate::time::{Mono, Now};
use crate::timers::Timers;
use alloc::collections::VecDeque;
use core::time::Duration;

/// What a test does with brokers that a placement knows.
struct World {
    placement: Placement,
    balancer: Balancer,
    config: Config,
    timers: Timers<Timer>,
    at: Mono,
}

const IDS: [u32; 3] = [0, 1, 2];

fn id(n: u32) -> BrokerId {
    BrokerId::from_parts(n, 0)
}

impl World {
    /// Three members that nobody has heard of yet.
    fn cold(policy: Policy) -> Self {
        let config = Config { placement: policy, ..Config::default() };
        let mut world = Self {
            placement: Placement::default(),
            balancer: Balancer::new("sends"),
            config,
            timers: Timers::new(),
            at: Mono(0),
        };
        IDS.into_iter().for_each(|n| {
            world.with(|placement, cx| placement.join(id(n), &alloc::format!("10.0.0.{n}:6379"), cx));
        });
        world
    }

    /// Three ready brokers.
    fn ready() -> Self {
        let mut world = Self::cold(Policy::Rehome);
        IDS.into_iter().for_each(|n| world.greet(n));
        world
    }

    fn with<T>(&mut self, act: impl FnOnce(&mut Placement, &mut Cx<'_>) -> T) -> T {
        let (mut out, mut effects, mut stats) = (VecDeque::new(), VecDeque::new(), Stats::default());
        let mut cx = Cx {
            now: Now { mono: self.at, ..Now::default() },
            config: &self.config,
            timers: &mut self.timers,
            out: &mut out,
            effects: &mut effects,
            stats: &mut stats,
        };
        let result = act(&mut self.placement, &mut cx);
        assert_eq!(self.placement.audit(), Ok(()));
        result
    }

    fn greet(&mut self, n: u32) {
        self.with(|placement, cx| placement.on_ready(id(n), ["a", "b", "c"][n as usize], 0, cx));
    }

    fn lose(&mut self, broker: BrokerId) {
        self.with(|placement, cx| placement.on_unready(broker, cx));
    }

    fn pick(&mut self, key: Option<u64>) -> Option<BrokerId> {
        let mut balancer = core::mem::replace(&mut self.balancer, Balancer::new("sends"));
        let broker = self.with(|placement, cx| placement.pick(key, &mut balancer, cx));
        self.balancer = balancer;
        broker
    }

    fn pass(&mut self, seconds: u64) {
        self.at = self.at + Duration::from_secs(seconds);
        while let Some((_, timer)) = self.timers.pop_due(self.at) {
            self.with(|placement, cx| match timer {
                Timer::Home(broker) => placement.on_home_timer(broker, cx),
                Timer::Memory(broker) => placement.on_memory_timer(broker, cx),
                other => panic!("{other:?}"),
            });
        }
    }
}

#[test]
fn keys_follow_their_store_to_a_promoted_replica_at_once() {
    for (primary, replica) in [(0, 1), (1, 0)] {
        let mut world = World::cold(Policy::Rehome);
        world.lose(id(replica));
        world.with(|placement, cx| placement.on_ready(id(primary), "a", 0, cx));
        world.greet(2);
        let keys: alloc::vec::Vec<u64> = (0..64).filter(|key| world.pick(Some(*key)) == Some(id(primary))).collect();
        assert!(!keys.is_empty());
        world.lose(id(primary));
        world.with(|placement, cx| placement.on_ready(id(replica), "a", 0, cx));
        assert!(keys.iter().all(|key| world.pick(Some(*key)) == Some(id(replica))), "promoted {replica}");
    }
}

#[test]
fn a_full_connection_takes_no_unkeyed_message_and_keeps_its_keys() {
    let mut world = World::ready();
    let home = world.pick(Some(7)).unwrap();
    world.with(|placement, cx| placement.on_room(home, false, cx));
    assert_eq!(world.pick(Some(7)), Some(home));
    for _ in 0..6 {
        assert_ne!(world.pick(None), Some(home));
    }
    IDS.into_iter().for_each(|n| world.with(|placement, cx| placement.on_room(id(n), false, cx)));
    assert_eq!(world.pick(None), None);
}

#[test]
fn full_memory_lets_one_probe_through_at_a_time() {
    let mut world = World::ready();
    let picks = |world: &mut World| (0..6).filter(|_| world.pick(None) == Some(id(0))).count();
    world.with(|placement, cx| placement.on_memory(id(0), true, cx));
    assert_eq!(picks(&mut world), 0);
    world.pass(1);
    assert_eq!(picks(&mut world), 1);
    world.with(|placement, cx| placement.on_memory(id(0), false, cx));
    assert_eq!(picks(&mut world), 2);
}

#[test]
fn the_audit_detects_a_rotation_that_disagrees_with_broker_state() {
    let mut world = World::ready();
    let placement = &mut world.placement;
    placement.router.remove(id(0));
    let complaint = placement.audit().unwrap_err();
    assert!(complaint.ends_with("the account says 2, a recount 3; they differ by 1"), "{complaint}");
    placement.router.add(id(0));
    placement.brokers.get_mut(id(0)).unwrap().memory = Memory::Full;
    assert!(placement.audit().unwrap_err().contains("takes messages, and may not"));
    placement.router.remove(id(0));
    assert!(placement.audit().unwrap_err().contains("takes keys, and cannot"));
}

#[test]
fn a_departed_or_unready_broker_is_not_picked() {
    let mut world = World::ready();
    world.with(|placement, cx| placement.set_present(id(0), false, cx));
    world.lose(id(1));
    assert_eq!(world.pick(None), Some(id(2)));
    world.with(|placement, cx| placement.set_present(id(0), true, cx));
    assert!((0..2).any(|_| world.pick(None) == Some(id(0))));
}

#[test]
fn a_key_waits_for_its_broker_then_moves_and_returns_once_it_is_stable() {
    let mut world = World::ready();
    let home = world.pick(Some(7)).unwrap();
    world.lose(home);
    world.pass(5);
    assert_eq!(world.pick(Some(7)), None);
    world.pass(1);
    let other = world.pick(Some(7)).unwrap();
    assert_ne!(other, home);
    world.greet(home.index());
    world.pass(5);
    assert_eq!(world.pick(Some(7)), Some(other));
    // It was not steady: the time begins anew.
    world.lose(home);
    world.greet(home.index());
    world.pass(5);
    assert_eq!(world.pick(Some(7)), Some(other));
    world.pass(1);
    assert_eq!(world.pick(Some(7)), Some(home));
}

#[test]
fn keys_do_not_move_while_no_other_broker_is_ready() {
    let mut world = World::ready();
    let home = world.pick(Some(7)).unwrap();
    IDS.into_iter().for_each(|n| world.lose(id(n)));
    world.pass(60);
    assert_eq!(world.pick(Some(7)), None);
    world.greet(home.index());
    assert_eq!(world.pick(Some(7)), Some(home));
}

#[test]
fn at_a_cold_start_keys_are_spread_when_every_member_has_answered_or_failed_to() {
    let home = World::ready().pick(Some(7)).unwrap();
    let [first, second] = [(home.index() + 1) % 3, (home.index() + 2) % 3];
    let mut world = World::cold(Policy::Rehome);
    world.greet(first);
    world.greet(second);
    assert_eq!(world.pick(Some(7)), None);
    world.greet(home.index());
    assert_eq!(world.pick(Some(7)), Some(home));

    let mut world = World::cold(Policy::Rehome);
    world.greet(first);
    world.lose(home);
    world.lose(id(second));
    assert_eq!(world.pick(Some(7)), Some(id(first)));

    // Nobody waits for longer than a connection may take to come about.
    let mut world = World::cold(Policy::Rehome);
    world.greet(first);
    world.pass(2);
    assert_eq!(world.pick(Some(7)), Some(id(first)));
}

#[test]
fn a_strict_key_never_leaves_its_address() {
    let mut world = World::cold(Policy::Strict);
    IDS.into_iter().for_each(|n| world.greet(n));
    let home = world.pick(Some(7)).unwrap();
    world.lose(home);
    world.pass(600);
    assert_eq!(world.pick(Some(7)), None);
    // Whatever data it comes back with.
    world.with(|placement, cx| placement.on_ready(home, "another", 0, cx));
    assert_eq!(world.pick(Some(7)), Some(home));
}

#[test]
fn key_changes_report_which_brokers_keys_moved() {
    let mut world = World::ready();
    world.placement.take_key_changes();
    let home = world.pick(Some(7)).unwrap();
    world.lose(home);
    assert!(world.placement.take_key_changes().is_none());
    world.pass(6);
    let changes = world.placement.take_key_changes().unwrap();
    assert!(changes.opened && changes.joined.is_empty() && changes.left.len() == 1);
    assert!(world.placement.has_moved(7, home, &changes) && world.placement.was_home(7, changes.left[0]));
    let other = world.pick(Some(7)).unwrap();
    assert!(!world.placement.has_moved(7, other, &changes));
    world.greet(home.index());
    world.pass(6);
    let changes = world.placement.take_key_changes().unwrap();
    assert_eq!(changes.joined, [home]);
    assert!(world.placement.has_moved(7, other, &changes));
}

#[test]
fn keys_keep_waiting_for_a_store_that_is_split_off_from_its_member() {
    let mut world = World::ready();
    let keys: alloc::vec::Vec<u64> = (0..100).filter(|key| world.pick(Some(*key)) == Some(id(0))).collect();
    world.lose(id(0));
    world.pass(3);
    world.with(|placement, cx| {
        placement.join(id(3), "10.0.0.0:6379", cx);
        placement.on_address(id(0), "10.0.0.9:6379", "other", cx);
        placement.on_ready(id(0), "other", 0, cx);
    });
    world.pass(2);
    // Like any newcomer, the other store takes its share at once.
    assert!(keys.iter().all(|key| world.pick(Some(*key)).is_none_or(|home| home == id(0))));
    assert!(keys.iter().any(|key| world.pick(Some(*key)).is_none()));
    world.pass(1);
    assert!(keys.iter().all(|key| world.pick(Some(*key)).is_some()));
}
