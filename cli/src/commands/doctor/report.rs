//! The output of `flota doctor` for people: the checks, the findings and a verdict.

use std::fmt::Write as _;

use anstyle::AnsiColor;
use flota_tokio::diagnostic::Level;
use flota_tokio::{Snapshot, TopicKind};

use super::Line;
use crate::output::{Style, count, one_line};

/// Each check with its codes.
const CHECKS: [(&str, &[&str]); 16] = [
    (
        "availability",
        &[
            "no_broker",
            "brokers_missing",
            "broker_unavailable",
            "broker_vanished",
            "announcement_refused",
            "out_of_descriptors",
        ],
    ),
    ("eviction policy", &["eviction_policy"]),
    ("persistence", &["no_persistence", "persistence_failing"]),
    ("writes", &["writes_refused"]),
    ("replication", &["replica_missing", "replica_lagging"]),
    ("memory", &["memory_unlimited", "memory_nearly_full", "memory_full"]),
    ("connections", &["connections_nearly_full"]),
    ("permissions", &["missing_permission"]),
    ("clocks", &["clock_skew", "clock_was_ahead"]),
    ("latency", &["broker_slow"]),
    ("store ids", &["duplicate_store"]),
    ("certificates", &["certificate_expiry"]),
    (
        "consumers",
        &[
            "abandoned_group",
            "no_consumers",
            "group_paused",
            "order_mismatch",
            "order_waits",
            "group_stalled",
            "group_behind",
            "group_throttled",
            "retries_failing",
            "old_pending",
            "scheduled_overdue",
        ],
    ),
    ("job controls", &["limit_mismatch", "tracking_mismatch", "schedule_stopped", "tasks_postponed"]),
    ("services", &["service_unanswered"]),
    ("dead letters", &["dead_letters"]),
];
/// The checks that are not made on the brokers of `flota dev`.
const SERVER_CHECKS: [&str; 7] =
    ["eviction policy", "persistence", "writes", "replication", "memory", "connections", "permissions"];
/// The most brokers that the summary names.
const NAMED: usize = 10;
const WIDTH: usize = 100;
const INDENT: &str = "       ";

/// `may_miss_brokers`: the brokers were discovered, and neither the roster nor their number shows a missing one.
pub(super) fn render(snapshot: &Snapshot, lines: &[Line], may_miss_brokers: bool, style: Style) -> String {
    let mut text = String::new();
    let groups = group_equal(lines);
    for (line, brokers) in &groups {
        let level = style.paint(colour(line.level), &format!("{:<5}", line.level));
        let _ = writeln!(text, "{level}  {}", wrap(&format!("{}{}", line.code, list(" on ", brokers))));
        let _ = writeln!(text, "{INDENT}{}", wrap(&line.message));
        let _ = writeln!(
            text,
            "{INDENT}{}\n",
            wrap(&format!("fix: {}", line.hint)).replacen("fix:", &style.good("fix:"), 1)
        );
    }
    summarize(&mut text, snapshot, lines, style);
    if may_miss_brokers && !snapshot.brokers.is_empty() {
        let note = "the roster lacks some brokers, so a dead one can go unnoticed; pass --expect-brokers N";
        let _ = writeln!(text, "{}   {note}", style.dim("note"));
    }
    let number = |level| groups.iter().filter(|(line, _)| line.level == level).count() as u64;
    let (errors, warnings) = (number(Level::Error), number(Level::Warn));
    let is_incomplete = lines.iter().any(|line| line.code == "check_skipped");
    let caveat = if is_incomplete { "; some checks could not be made" } else { "" };
    let (level, verdict) = match (errors, warnings) {
        (0, 0) => (AnsiColor::Green, "OK: no errors or warnings".into()),
        (0, _) => (AnsiColor::Yellow, format!("AT RISK: no errors, {}", count(warnings, "warning"))),
        _ => (AnsiColor::Red, format!("UNHEALTHY: {}, {}", count(errors, "error"), count(warnings, "warning"))),
    };
    let _ = writeln!(text, "{}", style.paint(level, &format!("{verdict}{caveat}")));
    text
}

/// Merges the findings that differ only in their broker.
fn group_equal(lines: &[Line]) -> Vec<(&Line, Vec<String>)> {
    let mut groups: Vec<(&Line, Vec<String>)> = Vec::new();
    for line in lines {
        let is_equal =
            |other: &Line| (other.level, &other.message, &other.hint) == (line.level, &line.message, &line.hint);
        match groups.iter_mut().find(|(first, _)| is_equal(first)) {
            Some((_, brokers)) => brokers.extend(line.broker.clone()),
            None => groups.push((line, line.broker.iter().cloned().collect())),
        }
    }
    groups
}

/// Lists what was examined, and the checks that found nothing.
fn summarize(text: &mut String, snapshot: &Snapshot, lines: &[Line], style: Style) {
    let read = snapshot.brokers.iter().filter(|broker| broker.state.was_read());
    let mut brokers: Vec<String> = read.map(|broker| broker.address.to_string()).collect();
    brokers.sort();
    let read = brokers.len();
    if read == 0 {
        let _ = writeln!(text, "No broker could be read, so its settings and topics were not checked.");
        return;
    }
    if read > NAMED {
        brokers.splice(NAMED.., [format!("{} more", read - NAMED)]);
    }
    let topics = snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic);
    let groups = count(topics.clone().map(|topic| topic.groups.len() as u64).sum(), "group");
    let (topics, all) = (count(topics.count() as u64, "topic"), count(snapshot.brokers.len() as u64, "broker"));
    let scope = format!("{topics} and {groups} on {read} of {all}{}", list(": ", &brokers));
    let _ = writeln!(text, "{}   {}", style.dim("read"), wrap(&scope));
    let has_passed = |(check, codes): &&(&str, &[&str])| {
        let subject = if *check == "replication" { "replica" } else { check.trim_end_matches('s') };
        let is_skipped = |line: &Line| line.code == "check_skipped" && line.message.contains(subject);
        !lines.iter().any(|line| (codes.contains(&line.code) && line.level > Level::Info) || is_skipped(line))
    };
    let is_embedded = snapshot.brokers.iter().all(|broker| broker.info.contains_key("flota_embedded"));
    let checks = CHECKS.iter().filter(|(check, _)| !is_embedded || !SERVER_CHECKS.contains(check));
    let passed: Vec<&str> = checks.filter(has_passed).map(|(check, _)| *check).collect();
    let _ = writeln!(text, "{} {}", style.dim("passed"), wrap(&passed.join(", ")));
}

fn list(prefix: &str, items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("{prefix}{}", items.join(", ")) }
}

/// Escapes text and breaks it into indented lines. A command in backticks stays on one line, so that it can be copied.
fn wrap(text: &str) -> String {
    let (text, mut is_command) = (one_line(text), false);
    let words = text.split(|c| {
        is_command ^= c == '`';
        c == ' ' && !is_command
    });
    let (mut wrapped, mut column) = (String::new(), INDENT.len());
    for word in words {
        let width = word.chars().count();
        if !wrapped.is_empty() {
            let fits = column + 1 + width <= WIDTH;
            wrapped.push_str(if fits { " " } else { "\n" });
            wrapped.push_str(if fits { "" } else { INDENT });
            column = if fits { column + 1 } else { INDENT.len() };
        }
        wrapped.push_str(word);
        column += width;
    }
    wrapped
}

fn colour(level: Level) -> AnsiColor {
    match level {
        Level::Error => AnsiColor::Red,
        Level::Warn => AnsiColor::Yellow,
        _ => AnsiColor::Cyan,
    }
}
