//! Generates the tables in `benches/results/README.md` and the plots in `docs/performance/`.
//!
//! The inputs are in `benches/results/`: the JSON output of `e2e`, `e2e --peers`, `fleet`, `crowd`, `controls`,
//! `http`, `bootstrap`, `nats` and `scale`.

use std::fmt::Write;
use std::path::Path;

use serde::de::DeserializeOwned;

use crate::e2e::job::Outcome;
use crate::e2e::{Score, nats};
use crate::fleet::figure::Figure;
use crate::plot::{Series, bars, lines};
use crate::scale::PerMessage;

/// Reads the saved results and rewrites the tables and plots.
///
/// # Errors
///
/// A file is missing or has no results, or a page lacks a table marker.
pub(crate) fn run() -> Outcome<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("results");
    let plots = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/performance");
    let page = folder.join("README.md");
    let mut scores: Vec<Score> = read(&folder.join("e2e.jsonl"))?;
    let ours = names(&scores, |score| score.contender.clone());
    let peers: Vec<Score> = read(&folder.join("peers.jsonl"))?;
    // Both runs include raw, so their ratios are comparable.
    scores.extend(peers.into_iter().filter(|score| !ours.contains(&score.contender)));
    let rows = names(&scores, row);
    scores.sort_by_key(|score| rows.iter().position(|name| *name == row(score)));
    let scale: Vec<PerMessage> = read(&folder.join("scale.jsonl"))?;
    std::fs::write(plots.join("throughput.svg"), throughput(&scores))?;
    std::fs::write(plots.join("latency.svg"), latency(&scores))?;
    std::fs::write(plots.join("scaling.svg"), scaling(&scale))?;
    let fleet: Vec<Figure> = read(&folder.join("fleet.jsonl"))?;
    let crowd: Vec<Figure> = read(&folder.join("crowd.jsonl"))?;
    let nats: Vec<Score> = read(&folder.join("nats.jsonl"))?;
    replace(&page, "fleet", &fleet_table(&fleet))?;
    replace(&page, "crowd", &crowd_table(&crowd))?;
    replace(&page, "controls", &crowd_table(&read(&folder.join("controls.jsonl"))?))?;
    replace(&page, "http", &crowd_table(&read(&folder.join("http.jsonl"))?))?;
    replace(&page, "bootstrap", &crowd_table(&read(&folder.join("bootstrap.jsonl"))?))?;
    replace(&page, "nats", &format!("{}{}", nats::HEADER, nats::lines(&nats)))?;
    replace(&page, "throughput", &throughput_table(&scores))?;
    replace(&page, "latency", &latency_table(&scores))?;
    replace(&page, "scaling", &scaling_table(&scale))
}

/// Parses the lines of a file that are a `T`. Other lines are skipped, because a run prints several kinds.
fn read<T: DeserializeOwned>(path: &Path) -> Outcome<Vec<T>> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let all: Vec<T> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    if all.is_empty() { Err(format!("{} contains no results", path.display()).into()) } else { Ok(all) }
}

/// Replaces the text between a table's two markers in a page.
fn replace(page: &Path, mark: &str, table: &str) -> Outcome<()> {
    let text = std::fs::read_to_string(page).map_err(|error| format!("cannot read {}: {error}", page.display()))?;
    let (begin, end) = (format!("<!-- {mark} -->\n"), format!("<!-- end of {mark} -->"));
    let lacks = |marker: &str| format!("{} lacks the marker {marker:?}", page.display());
    let (before, rest) = text.split_once(&begin).ok_or_else(|| lacks(&begin))?;
    let (_, after) = rest.split_once(&end).ok_or_else(|| lacks(&end))?;
    Ok(std::fs::write(page, format!("{before}{begin}\n{table}\n{end}{after}"))?)
}

/// The distinct names in `of`, in order of first appearance.
fn names<T>(of: &[T], name: impl Fn(&T) -> String) -> Vec<String> {
    let mut all = Vec::new();
    for name in of.iter().map(name) {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

fn row(score: &Score) -> String {
    if score.load.is_empty() { score.workload() } else { format!("{}, {}", score.workload(), score.load) }
}

const FULL: [&str; 3] = ["send", "consume", "both"];

fn throughput(scores: &[Score]) -> String {
    let drawn = |contender: &str| !matches!(contender, "flota-64" | "flota-2");
    let own = |score: &&Score| FULL.contains(&&*score.what) && score.cores == "own" && drawn(&score.contender);
    let own: Vec<&Score> = scores.iter().filter(own).collect();
    let groups = names(&own, |score| row(score));
    let series = names(&own, |score| score.contender.clone()).into_iter().map(|name| {
        let value = |group: &String| own.iter().find(|score| score.contender == name && row(score) == *group);
        Series { values: groups.iter().map(|group| value(group).map_or(0.0, |score| score.ratio)).collect(), name }
    });
    bars(
        "Throughput relative to raw, one core each for client and server (higher is better)",
        &groups,
        &series.collect::<Vec<_>>(),
    )
}

fn latency(scores: &[Score]) -> String {
    let timed: Vec<&Score> = scores
        .iter()
        .filter(|score| matches!(&*score.what, "latency" | "loaded") && score.cores == "own")
        .filter(|score| matches!(&*score.contender, "raw" | "flota"))
        .collect();
    let loads = names(&timed, |score| score.load.clone());
    let mut series = Vec::new();
    for name in names(&timed, |score| score.contender.clone()) {
        for (at, percentile) in ["p50", "p99"].iter().enumerate() {
            let of = timed.iter().filter(|score| score.contender == name);
            series.push(Series {
                name: format!("{name} {percentile}"),
                values: of.map(|score| score.latency[at]).collect(),
            });
        }
    }
    lines("Latency from send to handler in µs, by load (log scale, lower is better)", &loads, &series)
}

fn scaling(scale: &[PerMessage]) -> String {
    let brokers = names(scale, |row| row.brokers.to_string());
    let mut labels = names(scale, PerMessage::label);
    // Put raw before Flota for each load, so that the first colours match the other plots.
    labels.chunks_mut(2).for_each(<[String]>::reverse);
    let series = labels.into_iter().map(|name| {
        let of = scale.iter().filter(|row| row.label() == name);
        Series { values: of.map(|row| row.client_cpu + row.server_cpu).collect(), name }
    });
    let title = "Total CPU µs per message, by number of brokers (log scale, lower is better)";
    lines(title, &brokers, &series.collect::<Vec<_>>())
}

fn fleet_table(figures: &[Figure]) -> String {
    let mut text = "| Measurement | Value | Baseline | Ratio | Range | Aim | Met | Note |\n\
        | --- | --: | --: | --: | --: | --- | --- | --- |\n"
        .to_string();
    for figure in figures {
        let _ = writeln!(text, "| {} |", figure.cells().join(" | "));
    }
    text
}

/// Like [`fleet_table`], without the range, because `crowd` measures each row once.
fn crowd_table(figures: &[Figure]) -> String {
    let mut text = "| Measurement | Value | Baseline | Ratio | Aim | Met | Note |\n\
        | --- | --: | --: | --: | --- | --- | --- |\n"
        .to_string();
    for figure in figures {
        let [title, value, baseline, ratio, _, aim, met, note] = figure.cells();
        let _ = writeln!(text, "| {title} | {value} | {baseline} | {ratio} | {aim} | {met} | {note} |");
    }
    text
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
