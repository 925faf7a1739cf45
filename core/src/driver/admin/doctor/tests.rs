//! The checks on constructed snapshots, for conditions that real servers on one host cannot produce.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::groups::Activity;
use super::*;
use crate::diagnostic::Level;
use crate::driver::admin::{
    BrokerSnapshot, BrokerState, ConsumerStatus, Counts, GroupSnapshot, GroupState, TopicKind, TopicSnapshot,
};
use crate::driver::certificates::{Certificate, Certificates};
use crate::id::{BrokerId, Id};

const HOUR_MS: u64 = 3_600_000;

fn fleet(offsets_ms: &[i64]) -> Snapshot {
    let broker = |(offset_ms, n): (&i64, u32)| BrokerSnapshot {
        id: BrokerId::from_parts(n, 0),
        address: format!("10.0.0.{n}:6379").parse().expect("an address"),
        state: BrokerState::Ready,
        cause: None,
        read_ms: Some(0),
        store_id: Some(n.to_string()),
        latency: Some(Duration::from_millis(1)),
        clock_offset_ms: Some(*offset_ms),
        used_memory: None,
        max_memory: None,
        info: BTreeMap::new(),
        denied: BTreeSet::new(),
        counts: Counts::default(),
        send_rate: None,
    };
    Snapshot {
        taken_ms: 1_000 * HOUR_MS,
        brokers: offsets_ms.iter().zip(1..).map(broker).collect(),
        ..Snapshot::default()
    }
}

fn group(name: &str, lag: u64, is_connected: bool) -> GroupSnapshot {
    GroupSnapshot {
        name: name.into(),
        state: GroupState::Live,
        start: "0".into(),
        lag,
        lag_is_lower_bound: false,
        pending: 0,
        retrying: 0,
        overdue_retries: 0,
        backlog: lag,
        oldest_ms: (lag > 0).then_some(HOUR_MS),
        consume_rate: None,
        consumers: is_connected
            .then(|| ConsumerStatus { connected: 1, ..ConsumerStatus::default() })
            .into_iter()
            .collect(),
    }
}

fn topic(name: &str, groups: impl Into<Vec<GroupSnapshot>>) -> TopicSnapshot {
    TopicSnapshot {
        name: name.into(),
        kind: TopicKind::Topic,
        counts: Counts::default(),
        stranded: 0,
        retention: None,
        send_rate: None,
        groups: groups.into(),
        shards: Vec::new(),
    }
}

fn check_groups(snapshot: &Snapshot, activity: &mut Activity) -> Vec<Finding> {
    activity.update(snapshot);
    let check = |topic| groups::check(snapshot, topic, activity, false, &Commands::new(None));
    finding::rank(snapshot.topics.iter().flat_map(check).collect())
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
    let (mut snapshot, mut activity) = (fleet(&[0]), Activity::default());
    let mut examine = |after_ms, is_connected| {
        snapshot.taken_ms += after_ms;
        snapshot.topics = [topic("t", [group("done", 0, true), group("slow", 5, is_connected)])].into();
        check_groups(&snapshot, &mut activity)
            .iter()
            .map(|finding| (finding.level(), finding.code()))
            .collect::<Vec<_>>()
    };
    assert_eq!(examine(0, true), [(Level::Warn, "group_behind")]);
    assert_eq!(examine(10_000, false), [(Level::Info, "abandoned_group")]);
    assert_eq!(examine(60_000, false), [(Level::Warn, "abandoned_group")]);
}

#[test]
fn thousands_of_topics_yield_the_largest_and_a_count() {
    let mut snapshot = fleet(&[0]);
    snapshot.topics = (1..=3_000).map(|n| topic(&format!("t{n}"), [group("g", n, false)])).collect();
    let findings = check_groups(&snapshot, &mut Activity::default());
    assert_eq!((findings.len(), findings[0].topic()), (21, Some("t3000")));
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
