//! The checks on constructed snapshots, for conditions that real servers on one host cannot produce.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::*;
use crate::diagnostic::Level;
use crate::driver::admin::{
    BrokerSnapshot, BrokerState, ConsumerStatus, GroupSnapshot, GroupState, TopicKind, TopicSnapshot,
};
use crate::driver::certificates::{Certificate, Certificates};

const HOUR_MS: u64 = 3_600_000;

fn fleet(offsets_ms: &[i64]) -> Snapshot {
    let broker = |(offset_ms, n): (&i64, u32)| BrokerSnapshot {
        state: BrokerState::Ready,
        store_id: Some(n.to_string()),
        latency: Some(Duration::from_millis(1)),
        clock_offset_ms: Some(*offset_ms),
        ..BrokerSnapshot::at(format!("10.0.0.{n}:6379").parse().expect("an address"))
    };
    Snapshot {
        taken_ms: 1_000 * HOUR_MS,
        brokers: offsets_ms.iter().zip(1..).map(broker).collect(),
        ..Snapshot::default()
    }
}

/// A group whose messages are an hour old.
fn group(name: &str, lag: u64, is_connected: bool) -> GroupSnapshot {
    let consumer = ConsumerStatus { connected: 1, pending: 1, ..ConsumerStatus::default() };
    GroupSnapshot {
        state: GroupState::Live,
        lag,
        backlog: lag,
        oldest_ms: (lag > 0).then_some(HOUR_MS),
        undelivered_ms: if lag > 0 { HOUR_MS } else { 0 },
        attended_ms: is_connected.then_some(0),
        consumers: is_connected.then_some(consumer).into_iter().collect(),
        ..GroupSnapshot::new(name)
    }
}

fn topic(name: &str, groups: impl Into<Vec<GroupSnapshot>>) -> TopicSnapshot {
    TopicSnapshot { groups: groups.into(), ..TopicSnapshot::new(TopicKind::Topic, name.into()) }
}

fn check_groups(snapshot: &Snapshot, trends: &mut Trends) -> (Vec<Finding>, Vec<Finding>) {
    trends.update(snapshot);
    let (failures, commands) = (&Failures::default(), &Commands::new(None));
    let check = |topic| Subject { snapshot, topic, trends, failures, commands }.check();
    finding::rank(snapshot.topics.iter().flat_map(check).collect())
}

/// Examines one group after each pause, and returns the levels and codes.
fn verdicts(steps: impl IntoIterator<Item = (u64, GroupSnapshot)>) -> Vec<String> {
    let (mut snapshot, mut trends) = (fleet(&[0]), Trends::default());
    let examine = |(after_ms, group)| {
        (snapshot.taken_ms, snapshot.topics) = (snapshot.taken_ms + after_ms, [topic("t", [group])].into());
        check_groups(&snapshot, &mut trends).0.iter().map(|it| format!("{} {}", it.level(), it.code())).collect()
    };
    steps.into_iter().map(examine).collect()
}

#[test]
fn clock_skew_names_the_clock_that_is_wrong() {
    let skews = |offsets_ms: &[i64]| -> Vec<String> {
        let summary = |finding: &Finding| {
            format!("{} {}", finding.level(), finding.to_string().split(": messages").next().unwrap())
        };
        fleet::check(&fleet(offsets_ms), &Commands::new(None)).iter().map(summary).collect()
    };
    assert_eq!(skews(&[-400, 0, 500]), [""; 0]);
    assert_eq!(skews(&[0, -5_000, 3]), ["warn 10.0.0.2:6379: the broker's clock is 5.0 s behind this host's"]);
    assert_eq!(skews(&[40_000, 40_010]), ["error this host's clock is 40 s behind the brokers' clocks"]);
    assert_eq!(skews(&[800, -800]), ["warn 10.0.0.1:6379: the broker's clock is 1.6 s ahead of that of 10.0.0.2:6379"]);
    assert_eq!(skews(&[i64::MIN, i64::MAX]).len(), 2);
}

#[test]
fn a_group_whose_consumer_was_just_seen_may_be_restarting() {
    let steps =
        [(0, true), (10_000, false), (30_000, false)].map(|(ms, is_connected)| (ms, group("g", 5, is_connected)));
    assert_eq!(verdicts(steps), ["warn group_behind", "info no_consumers", "error no_consumers"]);
}

#[test]
fn the_level_rises_with_the_time_since_the_last_consumer() {
    let verdict =
        |ms, is_connected| verdicts([(0, GroupSnapshot { attended_ms: Some(ms), ..group("g", 5, is_connected) })]);
    let gone = [8_000, 40_000, HOUR_MS].map(|ms| verdict(ms, false)).concat();
    assert_eq!(gone, ["info no_consumers", "warn no_consumers", "error no_consumers"]);
    let frozen = [40_000, HOUR_MS].map(|ms| verdict(ms, true)).concat();
    assert_eq!(frozen, ["warn group_stalled", "error group_stalled"]);
}

#[test]
fn only_a_backlog_that_will_be_gone_within_an_hour_is_catching_up() {
    let last = |then: GroupSnapshot| verdicts([(0, group("g", 10_000, true)), (10_000, then)]).remove(1);
    assert_eq!(last(group("g", 9_900, true)), "info group_behind");
    assert_eq!(last(group("g", 9_990, true)), "warn group_behind");
    assert_eq!(last(GroupSnapshot { retrying: 100, ..group("g", 9_900, true) }), "warn group_behind", "they failed");
}

#[test]
fn a_long_job_is_a_problem_only_when_its_consumer_is_gone() {
    let mut running = GroupSnapshot { pending: 1, backlog: 1, oldest_ms: Some(HOUR_MS), ..group("g", 0, true) };
    running.consumers[0].idle_ms = Some(600_000);
    let mut orphaned = running.clone();
    orphaned.consumers.push(ConsumerStatus { connected: 0, ..orphaned.consumers[0].clone() });
    assert_eq!(verdicts([(0, running), (0, orphaned)]), ["", "warn old_pending"]);
}

#[test]
fn thousands_of_topics_yield_the_largest_and_a_count() {
    let mut snapshot = fleet(&[0]);
    snapshot.topics = (1..=3_000).map(|n| topic(&format!("t{n}"), [group("g", n, false)])).collect();
    let (findings, unlisted) = check_groups(&snapshot, &mut Trends::default());
    assert_eq!((findings.len(), findings[0].topic(), unlisted.len()), (21, Some("t3000"), 2_980));
    assert_eq!(findings[20].message(), "2980 more with the code no_consumers, not listed");
}

#[test]
fn names_in_commands_stay_single_arguments() {
    let delete = |name| Commands::new(Some("a$b")).flota("groups delete", &["t", name], &[]);
    assert_eq!(delete("g"), "`flota groups delete t g --namespace='a$b'`");
    assert_eq!(delete("--force"), "`flota groups delete --namespace='a$b' -- t --force`");
    assert_eq!(delete("it's; $(date)"), r"`flota groups delete t 'it'\''s; $(date)' --namespace='a$b'`");
    assert_eq!(delete("a`b\n"), "`flota groups delete t NAME --namespace='a$b'`");
}

#[test]
fn a_certificate_is_judged_by_its_own_validity_period() {
    let snapshot = fleet(&[0]);
    let level = |period_hours: u64, left_hours: u64, seen_hours_ago: u64| {
        let (certificates, end_ms) = (Certificates::new(), snapshot.taken_ms + left_hours * HOUR_MS);
        let validity_ms = Some((end_ms - period_hours * HOUR_MS, end_ms));
        let seen_ms = snapshot.taken_ms - seen_hours_ago * HOUR_MS;
        certificates.set_broker(&snapshot.brokers[0].address, Certificate { validity_ms, seen_ms });
        certificates::check(&snapshot, &certificates).first().map(Finding::level)
    };
    assert_eq!([level(24, 8, 0), level(24, 4, 0), level(900, 8, 0)], [None, Some(Level::Warn), Some(Level::Warn)]);
    assert_eq!(level(24, 4, 20), Some(Level::Info), "it may have been renewed since");
}
