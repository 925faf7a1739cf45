//! The full tables in `benches/results/README.md`.

use std::fmt::Write;

use super::saved::Saved;
use super::table;
use crate::e2e::{Score, nats};
use crate::fleet::figure::{Figure, thousands};
use crate::scale::PerMessage;

/// The tables, by the name of their markers.
pub(super) fn tables(saved: &Saved) -> Vec<(&'static str, String)> {
    let scores = one_broker(saved);
    let mut tables = vec![
        ("runs", saved.runs()),
        ("throughput", throughput_table(&scores)),
        ("latency", latency_table(&scores)),
        ("scaling", scaling_table(&saved["scale"].fleets)),
        ("sizes", sizes_table(saved)),
        ("nats", format!("{}{}", nats::HEADER, nats::lines(&saved["nats"].scores))),
    ];
    let plain = ["tls", "rust", "node", "python", "fleet", "crowd", "controls", "http", "bootstrap", "drain", "order"];
    tables.extend(plain.map(|suite| (suite, figures_table(&saved[suite].figures))));
    tables
}

/// The scores of `e2e` and of the other libraries, by workload. Both runs include raw, so their ratios are comparable.
pub(super) fn one_broker(saved: &Saved) -> Vec<Score> {
    let mut scores = saved["e2e"].scores.clone();
    let ours = names(&scores, |score| score.contender.clone());
    scores.extend(saved["peers"].scores.iter().filter(|score| !ours.contains(&score.contender)).cloned());
    let rows = names(&scores, row);
    scores.sort_by_key(|score| rows.iter().position(|name| *name == row(score)));
    scores
}

/// The distinct names in `of`, in order of first appearance.
pub(super) fn names<T>(of: &[T], name: impl Fn(&T) -> String) -> Vec<String> {
    let mut all = Vec::new();
    for name in of.iter().map(name) {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

pub(super) fn row(score: &Score) -> String {
    if score.load.is_empty() { score.workload() } else { format!("{}, {}", score.workload(), score.load) }
}

fn figures_table(figures: &[Figure]) -> String {
    let line = |figure: &Figure| {
        let [title, value, baseline, ratio, range, _aim, _met, note] = figure.cells();
        [title, value, baseline, ratio, range, note]
    };
    table(["Measurement", ">Value", ">Baseline", ">Ratio", ">Range", "Note"], figures.iter().map(line))
}

fn sizes_table(saved: &Saved) -> String {
    let many = saved["scale"].many.iter().map(|row| {
        let count = thousands(row.many as f64);
        if row.what == "partitions" {
            [format!("Client CPU per message, partitions: {count}"), format!("{:.1} µs", row.client_cpu)]
        } else {
            [format!("Memory per message, {count} in flight"), format!("{} B", thousands(row.bytes_each))]
        }
    });
    let heard = saved["scale"].hearing.iter().flat_map(|heard| {
        let brokers = thousands(heard.announcing as f64);
        [
            [format!("Share of a core to follow {brokers} brokers"), format!("{:.1}%", heard.percent_of_core)],
            ["Delay in expiring a silent broker, p99".into(), format!("{:.0} ms", heard.late_ms[1])],
            ["Most announcements, engine alone".into(), format!("{}/s", thousands(heard.per_second))],
            ["Most announcements, from a socket".into(), format!("{}/s", thousands(heard.from_socket))],
        ]
    });
    table(["Measurement", ">Value"], many.chain(heard))
}

/// One line per workload and contender, with both core placements.
fn throughput_table(scores: &[Score]) -> String {
    let mut text =
        "| Workload | Contender | Rate, own cores | vs raw | Rate, one core | vs raw | Client CPU µs | Server CPU µs | CPU efficiency |\n\
        | --- | --- | --: | --: | --: | --: | --: | --: | --: |\n"
            .to_string();
    for own in scores.iter().filter(|score| score.cores == "own" && !matches!(&*score.what, "latency" | "loaded")) {
        let one = |one: &&Score| one.cores == "one" && one.contender == own.contender && row(one) == row(own);
        let Some(one) = scores.iter().find(one) else { continue };
        let memory = if own.bytes > 0.0 { format!(", {:.1} MB per 10,000", own.bytes / 1e6) } else { String::new() };
        let _ = writeln!(
            text,
            "| {} | {}{memory} | {:.0} | {:.2} | {:.0} | {:.2} | {:.2} | {:.2} | {:.2} |",
            row(own),
            own.contender,
            own.per_second / 1e3,
            own.ratio,
            one.per_second / 1e3,
            one.ratio,
            one.client_cpu,
            one.server_cpu,
            one.cpu_ratio
        );
    }
    text
}

fn latency_table(scores: &[Score]) -> String {
    let mut text = "| Workload | Contender | Cores | p50 µs | p99 µs | p99.9 µs | p50 vs raw |\n\
        | --- | --- | --- | --: | --: | --: | --: |\n"
        .to_string();
    for score in scores.iter().filter(|score| score.latency[0] > 0.0) {
        let Score { contender, cores, latency: [p50, p99, p999], latency_ratio, .. } = score;
        let _ = writeln!(
            text,
            "| {} | {contender} | {cores} | {p50:.0} | {p99:.0} | {p999:.0} | {latency_ratio:.2} |",
            row(score)
        );
    }
    text
}

fn scaling_table(scale: &[PerMessage]) -> String {
    let mut text = "| Brokers | Contender | Thousand/s | Client CPU µs | Server CPU µs | Client CPU vs 1 broker | Total CPU vs 1 broker |\n\
        | --: | --- | --: | --: | --: | --: | --: |\n".to_string();
    for row in scale {
        let PerMessage { brokers, per_second, client_cpu, server_cpu, client_ratio, ratio, .. } = row;
        let load = row.label();
        let _ = writeln!(
            text,
            "| {brokers} | {load} | {:.0} | {client_cpu:.2} | {server_cpu:.2} | {client_ratio:.2} | {ratio:.2} |",
            per_second / 1e3
        );
    }
    text
}
