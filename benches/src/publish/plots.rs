//! The plots in `docs/performance/`.

use super::full::{names, row};
use crate::e2e::Score;
use crate::plot::{Series, bars, lines};
use crate::scale::PerMessage;

pub(super) fn throughput(scores: &[Score]) -> String {
    let drawn = |contender: &str| !contender.starts_with("flota-") && contender != "raw-64";
    let own =
        |score: &&Score| matches!(&*score.what, "send" | "consume") && score.cores == "own" && drawn(&score.contender);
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

pub(super) fn latency(scores: &[Score]) -> String {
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

pub(super) fn scaling(scale: &[PerMessage]) -> String {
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
