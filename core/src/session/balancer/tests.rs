use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::*;
use crate::config::Config;
use crate::id::Id;
use crate::stats::Stats;
use crate::time::Now;
use crate::timers::Timers;

const FAST: u64 = 200;
const LATE: u64 = 50_000;
const SECOND: u64 = 1_000_000;

/// A broker that serves one message at a time. Times are in microseconds.
#[derive(Clone, Default)]
struct Broker {
    delay: u64,
    service: u64,
    busy_until: u64,
    replies: VecDeque<u64>,
    assigned: u64,
}

struct Fleet {
    balancer: Balancer,
    brokers: Vec<Broker>,
    config: Config,
    now: u64,
    reports: Vec<(usize, &'static str)>,
}

fn id(index: usize) -> BrokerId {
    BrokerId::from_parts(u32::try_from(index).unwrap(), 0)
}

impl Fleet {
    fn with_delays(delays: &[u64]) -> Self {
        let brokers = delays.iter().map(|delay| Broker { delay: *delay, ..Broker::default() }).collect();
        Self { balancer: Balancer::new("sends"), brokers, config: Config::default(), now: 0, reports: Vec::new() }
    }

    fn pick(&mut self, avoid: impl Fn(BrokerId) -> bool) -> usize {
        let available: Vec<_> = (0..self.brokers.len()).map(id).collect();
        let cx = Cx {
            now: Now { mono: Mono(self.now), ..Now::default() },
            config: &self.config,
            timers: &mut Timers::new(),
            out: &mut VecDeque::new(),
            effects: &mut VecDeque::new(),
            stats: &mut Stats::default(),
        };
        self.balancer.pick_avoiding(&available, avoid, &cx).unwrap().index() as usize
    }

    fn send(&mut self) -> usize {
        let index = self.pick(|_| false);
        self.send_to(index)
    }

    fn send_to(&mut self, index: usize) -> usize {
        self.balancer.on_assigned(id(index), Mono(self.now));
        let broker = &mut self.brokers[index];
        broker.busy_until = broker.busy_until.max(self.now) + broker.service;
        broker.replies.push_back(broker.busy_until + broker.delay);
        broker.assigned += 1;
        index
    }

    /// Advances to the next reply, unless it is after `end`.
    fn confirm_next(&mut self, end: u64) -> bool {
        let replies =
            self.brokers.iter().zip(0..).filter_map(|(broker, index)| Some((*broker.replies.front()?, index)));
        let Some((at, index)) = replies.min().filter(|(at, _)| *at <= end) else { return false };
        self.now = self.now.max(at);
        self.brokers[index].replies.pop_front();
        let report = self.balancer.on_confirmed(id(index), 1, Mono(self.now));
        self.reports.extend(report.map(|report| (index, report.code())));
        true
    }

    /// Keeps `tasks` messages in flight for `time`, and returns how many each broker got.
    fn closed_loop(&mut self, tasks: usize, time: u64) -> Vec<u64> {
        let end = self.now + time;
        loop {
            (self.balancer.unconfirmed()..tasks).for_each(|_| _ = self.send());
            if !self.confirm_next(end) {
                self.now = end;
                return self.take_counts();
            }
        }
    }

    /// Sends 1,000 messages per second for `time`, and returns how many each broker got.
    fn open_loop(&mut self, time: u64) -> Vec<u64> {
        for at in (self.now..self.now + time).step_by(1_000) {
            while self.confirm_next(at) {}
            self.now = at;
            self.send();
        }
        self.take_counts()
    }

    fn take_counts(&mut self) -> Vec<u64> {
        self.brokers.iter_mut().map(|broker| core::mem::take(&mut broker.assigned)).collect()
    }
}

fn spread(counts: &[u64]) -> u64 {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

#[test]
fn sequential_sends_rotate_in_any_fleet() {
    for size in [1, 2, 3, 8, 64] {
        let mut fleet = Fleet::with_delays(&alloc::vec![FAST; size]);
        for n in 0..3 * size {
            assert_eq!(fleet.send(), n % size);
            assert!(fleet.confirm_next(u64::MAX));
        }
    }
}

#[test]
fn equal_brokers_get_equal_shares_however_far_away_they_are() {
    for (size, delay, tasks) in [(2, FAST, 256), (3, FAST, 7), (4, LATE, 256), (16, FAST, 256), (64, LATE, 1_000)] {
        let mut fleet = Fleet::with_delays(&alloc::vec![delay; size]);
        let counts = fleet.closed_loop(tasks, 100 * delay);
        assert!(spread(&counts) <= crate::router::apart(size).max(tasks as u64 / 4), "{counts:?}");
        assert_eq!(fleet.reports, []);
    }
}

#[test]
fn a_broker_in_another_zone_keeps_its_share() {
    let mut fleet = Fleet::with_delays(&[FAST, FAST, 3_000]);
    assert!(spread(&fleet.open_loop(3 * SECOND)) <= 1);
    assert!(spread(&fleet.closed_loop(1, SECOND)) <= 1);
}

#[test]
fn a_slow_broker_gets_only_probes_and_regains_its_share() {
    for size in [2, 4, 16] {
        let mut fleet = Fleet::with_delays(&alloc::vec![FAST; size]);
        fleet.brokers[1].delay = LATE;
        assert!(fleet.open_loop(SECOND)[1] < 50);
        assert!((4..=5).contains(&fleet.open_loop(5 * SECOND)[1]));
        assert_eq!(fleet.reports, [(1, "broker_slow")]);
        fleet.brokers[1].delay = FAST;
        fleet.open_loop(2 * SECOND);
        assert!(spread(&fleet.open_loop(SECOND)) <= 1);
        assert_eq!(fleet.reports, [(1, "broker_slow"), (1, "broker_fast_again")]);
    }
}

#[test]
fn a_slow_broker_that_keyed_messages_keep_busy_is_reported() {
    let mut fleet = Fleet::with_delays(&[FAST, LATE, FAST]);
    for _ in 0..600 {
        fleet.send_to(1);
        fleet.open_loop(10_000);
    }
    assert_eq!(fleet.reports, [(1, "broker_slow")]);
}

#[test]
fn a_slow_broker_costs_little_throughput() {
    for tasks in [1, 32] {
        let [healthy, mixed] = [&[1_000; 3][..], &[1_000, 1_000, 1_000, LATE]].map(|delays| {
            let mut fleet = Fleet::with_delays(delays);
            fleet.closed_loop(tasks, SECOND);
            fleet.closed_loop(tasks, 2 * SECOND).iter().sum::<u64>()
        });
        assert!(mixed * 100 >= healthy * 94, "{mixed} against {healthy}");
    }
}

#[test]
fn several_slow_brokers_delay_few_messages_of_a_sequential_sender() {
    let mut fleet = Fleet::with_delays(&[5_000; 10]);
    fleet.closed_loop(1, SECOND);
    fleet.brokers[..5].iter_mut().for_each(|broker| broker.delay = 200_000);
    fleet.closed_loop(1, 2 * SECOND);
    let counts = fleet.closed_loop(1, 3 * SECOND);
    let (slow, fast) = counts.split_at(5);
    assert!(slow.iter().all(|count| (1..=2).contains(count)) && fast.iter().all(|count| *count >= 40), "{counts:?}");
}

#[test]
fn a_rare_sender_probes_a_slow_broker_every_ten_seconds() {
    let mut fleet = Fleet::with_delays(&[FAST, LATE]);
    let send_for = |fleet: &mut Fleet, seconds| {
        for _ in 0..seconds {
            fleet.send();
            fleet.confirm_next(u64::MAX);
            fleet.now += SECOND;
        }
        fleet.take_counts()
    };
    send_for(&mut fleet, 10);
    let counts = send_for(&mut fleet, 110);
    assert!((10..=11).contains(&counts[1]), "{counts:?}");
    fleet.brokers[1].delay = FAST;
    send_for(&mut fleet, 12);
    assert_eq!(send_for(&mut fleet, 10), [5, 5]);
    assert_eq!(fleet.reports, [(1, "broker_slow"), (1, "broker_fast_again")]);
}

#[test]
fn saturated_brokers_get_shares_by_capacity() {
    // Microseconds per message. The second and third fleet have queues far above the threshold for late replies.
    let fleets: [&[u64]; 4] = [
        &[100, 100, 50, 25],
        &[2_000, 2_000, 1_000, 500],
        &[4_000, 250, 250],
        &[400, 200, 200, 200, 200, 200, 200, 100],
    ];
    for services in fleets {
        let mut fleet = Fleet::with_delays(&alloc::vec![FAST; services.len()]);
        fleet.brokers.iter_mut().zip(services).for_each(|(broker, service)| broker.service = *service);
        let capacity: u64 = services.iter().map(|service| 2 * SECOND / service).sum();
        let counts = fleet.closed_loop(512, 2 * SECOND);
        assert!((counts.iter().sum::<u64>() - 512) * 100 >= capacity * 95, "{counts:?} of {capacity}");
        assert_eq!(fleet.reports, []);
    }
}

#[test]
fn making_up_turns_leaves_no_saturated_broker_idle() {
    for (brokers, tasks, delay) in [(3, 192, 300), (4, 256, 300), (4, 256, 700), (5, 160, 500), (5, 320, 500)] {
        for choice in 0..3_u32.pow(brokers) {
            let services: Vec<u64> = (0..brokers).map(|at| 500 << (choice / 3_u32.pow(at) % 3)).collect();
            let mut fleet = Fleet::with_delays(&alloc::vec![delay; services.len()]);
            fleet.brokers.iter_mut().zip(&services).for_each(|(broker, service)| broker.service = *service);
            let capacity: u64 = services.iter().map(|service| SECOND / service).sum();
            let stored = fleet.closed_loop(tasks, SECOND).iter().sum::<u64>() - tasks as u64;
            assert!(stored * 100 >= capacity * 95, "{stored} of {capacity} with {services:?} and {tasks} tasks");
        }
    }
}

#[test]
fn one_run_per_broker_saturates_a_large_unequal_fleet() {
    for fast in 1..10 {
        let mut fleet = Fleet::with_delays(&[700; 10]);
        let services: Vec<u64> = (0..10).map(|index| if index * 7 % 10 < fast { 500 } else { 2_000 }).collect();
        fleet.brokers.iter_mut().zip(&services).for_each(|(broker, service)| broker.service = *service);
        let capacity: u64 = services.iter().map(|service| 2 * SECOND / service).sum();
        let counts = fleet.closed_loop(320, 2 * SECOND);
        assert!((counts.iter().sum::<u64>() - 320) * 100 >= capacity * 95, "{counts:?} of {capacity}");
    }
}

#[test]
fn a_frozen_broker_holds_few_of_the_senders() {
    let mut fleet = Fleet::with_delays(&[1_000; 4]);
    fleet.closed_loop(256, SECOND / 10);
    fleet.brokers[0].delay = 60 * SECOND;
    let counts = fleet.closed_loop(256, SECOND / 10);
    assert!(counts[0] <= 100 && counts[1] > 4_000, "{counts:?}");
}

#[test]
fn turns_lost_in_a_pause_are_made_up() {
    let mut fleet = Fleet::with_delays(&[1_000; 3]);
    fleet.closed_loop(30, SECOND / 10);
    fleet.brokers[0].busy_until = fleet.now + 30_000;
    let counts = fleet.closed_loop(30, SECOND);
    assert!(spread(&counts) <= 10, "{counts:?}");
    assert_eq!(fleet.reports, []);
}

#[test]
fn a_single_fast_broker_does_not_attract_all_messages() {
    let mut fleet = Fleet::with_delays(&[FAST, LATE, LATE, LATE]);
    assert!(spread(&fleet.closed_loop(1, 10 * SECOND)) <= 1);
}

#[test]
fn a_large_fleet_gets_a_burst_in_runs() {
    for (size, runs) in [(8, 8), (16, 4), (64, 4)] {
        let mut fleet = Fleet::with_delays(&alloc::vec![FAST; size]);
        let mut brokers: Vec<_> = (0..256).map(|_| fleet.send()).collect();
        brokers.dedup();
        assert_eq!(brokers, Vec::from_iter(0..runs));
    }
}

#[test]
fn a_failure_is_not_a_latency_sample() {
    let mut balancer = Balancer::new("sends");
    balancer.on_assigned(id(0), Mono(0));
    balancer.on_failed(id(0), 1);
    assert_eq!(balancer.unconfirmed(), 0);
    balancer.on_assigned(id(0), Mono(SECOND));
    assert_eq!(balancer.on_confirmed(id(0), 1, Mono(SECOND + LATE)), None);
    let latency = balancer.brokers.get(id(0)).unwrap().load.latency();
    assert_eq!((latency.latest(), latency.average()), (Duration::from_micros(LATE), Some(LATE)));
}

#[test]
fn an_avoided_broker_is_picked_only_if_all_are_avoided() {
    let mut fleet = Fleet::with_delays(&[FAST; 3]);
    assert_eq!([(); 4].map(|()| fleet.pick(|broker| broker == id(1))), [0, 2, 0, 2]);
    assert_eq!([(); 3].map(|()| fleet.pick(|_| true)), [0, 1, 2]);
}

#[test]
fn a_turn_ends_when_only_one_broker_is_left() {
    let mut fleet = Fleet::with_delays(&[FAST; 2]);
    assert_eq!([fleet.send(), fleet.send()], [0, 1]);
    fleet.balancer.brokers.get_or_default(id(1)).owed = 1;
    let away = fleet.brokers.pop().unwrap();
    fleet.send();
    fleet.brokers.push(away);
    assert_eq!(fleet.send(), 1);
    while fleet.confirm_next(SECOND) {}
    assert_eq!(fleet.send(), 0);
}
