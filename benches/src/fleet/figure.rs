//! A comparison with its aim, as text or JSON. The Node, Python, drain and order benchmarks print the same JSON.

use serde::{Deserialize, Serialize};

use crate::e2e::job::{Outcome, percentiles};

/// One comparison, as medians over the rounds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Figure {
    /// The name that selects this result in `--rows`.
    pub(crate) row: String,
    /// A description of the value and its baseline.
    pub(crate) title: String,
    /// The unit of `value` and `baseline`.
    pub(crate) unit: Unit,
    /// The measured value.
    pub(crate) value: f64,
    /// The value to compare with.
    pub(crate) baseline: f64,
    /// The value divided by the baseline of the same round.
    pub(crate) ratio: f64,
    /// The lowest and the highest ratio of any round.
    pub(crate) range: [f64; 2],
    /// The aim for `ratio`, if there is one.
    pub(crate) aim: Option<Aim>,
    /// Whether `ratio` meets the aim.
    pub(crate) met: Option<bool>,
    /// The messages per second that passed through the late broker, if there is one.
    pub(crate) late_per_second: Option<f64>,
    /// For capped brokers, the share of a core that the client used, and that the servers and proxies used.
    pub(crate) busy: Option<[f64; 2]>,
    /// Any other remark.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) note: String,
}

/// The unit of a value and its baseline.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unit {
    /// Messages or calls per second.
    PerSecond,
    /// Microseconds.
    Micros,
    /// Elapsed seconds.
    Seconds,
    /// Seconds of CPU time against elapsed seconds, so the ratio is a share of one core.
    CoreSeconds,
    /// Resident memory.
    Mebibytes,
    /// Memory per message.
    Bytes,
    /// Redis commands.
    Commands,
    /// Redis commands against the messages that caused them.
    CommandsPerMessage,
    /// Redis commands per second against the workers that cause them.
    CommandsPerWorker,
}

/// A bound on a ratio.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Aim {
    AtLeast(f64),
    AtMost(f64),
    Below(f64),
}

/// Prints the column titles for [`Figure::print`].
pub(crate) fn print_header() {
    print_columns("row", ["measurement", "value", "baseline", "ratio", "range", "aim", "met", ""]);
}

fn print_columns(row: &str, [title, value, baseline, ratio, range, aim, met, note]: [&str; 8]) {
    let line = format!("{row:<24}{title:<64}{value:>11}{baseline:>13}{ratio:>8}{range:>11}  {aim:<8}{met:<5}{note}");
    println!("{}", line.trim_end());
}

impl Figure {
    /// Summarises one (value, baseline) pair per round.
    pub(crate) fn new(title: String, unit: Unit, aim: Option<Aim>, rounds: &[(f64, f64)]) -> Self {
        let ratios = || rounds.iter().map(|(value, baseline)| value / baseline);
        let ratio = median(ratios());
        let met = aim.map(|aim| match aim {
            Aim::AtLeast(bound) => ratio >= bound,
            Aim::AtMost(bound) => ratio <= bound,
            Aim::Below(bound) => ratio < bound,
        });
        Self {
            row: String::new(),
            title,
            unit,
            value: median(rounds.iter().map(|round| round.0)),
            baseline: median(rounds.iter().map(|round| round.1)),
            ratio,
            range: [ratios().fold(ratio, f64::min), ratios().fold(ratio, f64::max)],
            aim,
            met,
            late_per_second: None,
            busy: None,
            note: String::new(),
        }
    }

    /// Prints one line.
    ///
    /// # Errors
    ///
    /// The result cannot be serialised as JSON.
    pub(crate) fn print(&self, json: bool) -> Outcome<()> {
        if json {
            println!("{}", serde_json::to_string(self)?);
        } else {
            print_columns(&self.row, self.cells().each_ref().map(String::as_str));
        }
        Ok(())
    }

    /// The title, value, baseline, ratio, range, aim, whether it is met, and a note.
    pub(crate) fn cells(&self) -> [String; 8] {
        let is_share = self.unit == Unit::CoreSeconds;
        let amount = |amount: f64| match self.unit {
            Unit::PerSecond => format!("{}/s", thousands(amount)),
            Unit::Micros if amount < 100.0 => format!("{amount:.1} µs"),
            Unit::Micros if amount >= 1e4 => format!("{} ms", thousands(amount / 1e3)),
            Unit::Micros => format!("{} µs", thousands(amount)),
            Unit::Seconds | Unit::CoreSeconds => format!("{amount:.2} s"),
            Unit::Bytes => format!("{} B", thousands(amount)),
            Unit::Mebibytes => format!("{amount:.1} MiB"),
            Unit::Commands => format!("{amount:.1}"),
            Unit::CommandsPerMessage => thousands(amount),
            Unit::CommandsPerWorker => format!("{}/s", thousands(amount)),
        };
        let baseline = match self.unit {
            Unit::CommandsPerMessage => format!("{} messages", thousands(self.baseline)),
            Unit::CommandsPerWorker => format!("{} workers", thousands(self.baseline)),
            _ => amount(self.baseline),
        };
        let ratio = if is_share { format!("{:.2}%", self.ratio * 100.0) } else { format!("{:.2}", self.ratio) };
        let [low, high] = self.range;
        let range = if low < high { format!("{low:.2}–{high:.2}") } else { String::new() };
        let bound = |bound: f64| if is_share { format!("{}%", bound * 100.0) } else { bound.to_string() };
        let aim = self.aim.map_or_else(String::new, |aim| match aim {
            Aim::AtLeast(least) => format!("≥ {}", bound(least)),
            Aim::AtMost(most) => format!("≤ {}", bound(most)),
            Aim::Below(limit) => format!("< {}", bound(limit)),
        });
        let met = self.met.map_or("", |met| if met { "yes" } else { "no" }).into();
        let note = match (self.late_per_second, self.busy) {
            (Some(rate), _) if rate < 10.0 => format!("late broker: {rate:.1}/s"),
            (Some(rate), _) => format!("late broker: {}/s", thousands(rate)),
            (_, Some([client, servers])) => format!("cores {:.0}% and {:.0}% busy", client * 100.0, servers * 100.0),
            (None, None) => self.note.clone(),
        };
        [self.title.clone(), amount(self.value), baseline, ratio, range, aim, met, note]
    }
}

/// The median, or the higher of the two middle values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    percentiles(values.collect())[0]
}

/// Rounds a number and groups its digits: `1,234,567`.
pub(crate) fn thousands(number: f64) -> String {
    let mut text = format!("{:.0}", number.abs());
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    if number <= -0.5 { format!("-{text}") } else { text }
}
