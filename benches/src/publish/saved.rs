//! Reads the saved results, and describes where they were measured.
//!
//! A suite has one file of JSON lines. `benches/measure.sh` adds a first line that records the run.

use std::collections::BTreeMap;
use std::ops::Index;
use std::path::Path;

use serde::Deserialize;

use super::full::names;
use super::table;
use crate::e2e::Score;
use crate::e2e::job::Outcome;
use crate::fleet::figure::Figure;
use crate::hearing::Hearing;
use crate::scale::{Many, PerMessage};

/// The suites by name. Indexing a suite that has no file gives no results.
#[derive(Default)]
pub(super) struct Saved {
    suites: BTreeMap<String, Suite>,
    empty: Suite,
}

/// The lines of one file, by kind.
#[derive(Default)]
pub(super) struct Suite {
    run: Option<Run>,
    pub(super) figures: Vec<Figure>,
    pub(super) scores: Vec<Score>,
    pub(super) fleets: Vec<PerMessage>,
    pub(super) many: Vec<Many>,
    pub(super) hearing: Option<Hearing>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "not a complete result")]
enum Line {
    Run(Run),
    Figure(Figure),
    Score(Score),
    Fleet(PerMessage),
    Many(Many),
    Hearing(Hearing),
}

#[derive(Deserialize)]
struct Run {
    commit: String,
    date: String,
    processor: String,
    cores: u32,
    is_virtual: bool,
    tools: BTreeMap<String, String>,
    arguments: String,
    seconds: u32,
}

impl Saved {
    /// Reads every `.jsonl` file in `folder`.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or has a line that is not a result.
    pub(super) fn read(folder: &Path) -> Outcome<Self> {
        let mut saved = Self::default();
        for entry in folder.read_dir().map_err(|error| format!("cannot read {}: {error}", folder.display()))? {
            let path = entry?.path();
            if let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl")) {
                saved.add(name, &std::fs::read_to_string(&path)?)?;
            }
        }
        Ok(saved)
    }

    /// Finds a result that a page shows. It may be absent only until `measure.sh` has run the suite.
    ///
    /// # Errors
    ///
    /// A recorded run lacks the result, which would silently remove it from the page.
    pub(super) fn find<T>(&self, name: &str, what: &str, find: impl Fn(&Suite) -> Option<T>) -> Outcome<Option<T>> {
        match find(&self[name]) {
            None if self[name].run.is_some() => Err(format!("{name}.jsonl lacks the published result {what:?}").into()),
            found => Ok(found),
        }
    }

    /// A sentence that names the commit and the machine, but only if all results share them.
    pub(super) fn origin(&self) -> String {
        let runs: Option<Vec<&Run>> = self.suites.values().map(|suite| suite.run.as_ref()).collect();
        let runs = runs.unwrap_or_default();
        let origins = names(&runs, |run| {
            format!("commit {:.8} and {}, with Rust {}", run.commit, run.machine(), run.version("rustc"))
        });
        let servers = names(&runs, |run| run.version("redis-server").into()).join(" or ");
        match &origins[..] {
            [only] => format!("All figures were measured on {only} and Redis {servers}.\n"),
            _ => "The figures were not all measured on the same commit and machine, so compare only within a row.\n"
                .into(),
        }
    }

    /// The title and version of each tool that a suite has recorded under the given name.
    ///
    /// # Errors
    ///
    /// A recorded run lacks a version.
    pub(super) fn versions(&self, suite: &str, tools: &[(&str, &str)]) -> Outcome<Vec<String>> {
        let version = |(title, name): &(&str, &str)| {
            self.find(suite, name, |suite| Some(format!("{title} {}", suite.run.as_ref()?.tools.get(*name)?)))
        };
        tools.iter().map(version).filter_map(Result::transpose).collect()
    }

    /// A table of the recorded runs, and the suites that have no record.
    pub(super) fn runs(&self) -> String {
        let rows = self.suites.iter().filter_map(|(name, suite)| {
            let run = suite.run.as_ref()?;
            let tools: Vec<_> = run.tools.iter().map(|(tool, version)| format!("{tool} {version}")).collect();
            let (suite, commit) = (format!("{name}: `{}`", run.arguments), format!("{:.8}", run.commit));
            Some([suite, commit, run.date.clone(), run.seconds.to_string(), run.machine(), tools.join(", ")])
        });
        let recorded = table(["Suite", "Commit", "Date", ">Seconds", "Machine", "Versions"], rows);
        let others: Vec<&str> =
            self.suites.keys().map(String::as_str).filter(|name| self[name].run.is_none()).collect();
        if others.is_empty() {
            return recorded;
        }
        format!("No commit, machine or build profile is recorded for: {}.\n\n{recorded}", others.join(", "))
    }

    fn add(&mut self, name: &str, text: &str) -> Outcome<()> {
        let suite = self.suites.entry(name.into()).or_default();
        for line in text.lines() {
            match serde_json::from_str(line).map_err(|error| format!("{name}.jsonl: {error}: {line}"))? {
                Line::Run(run) => suite.run = Some(run),
                Line::Figure(figure) => suite.figures.push(figure),
                Line::Score(score) => suite.scores.push(score),
                Line::Fleet(fleet) => suite.fleets.push(fleet),
                Line::Many(many) => suite.many.push(many),
                Line::Hearing(hearing) => suite.hearing = Some(hearing),
            }
        }
        Ok(())
    }
}

impl Index<&str> for Saved {
    type Output = Suite;

    fn index(&self, name: &str) -> &Suite {
        self.suites.get(name).unwrap_or(&self.empty)
    }
}

impl Run {
    fn version(&self, tool: &str) -> &str {
        self.tools.get(tool).map_or("unknown", String::as_str)
    }

    fn machine(&self) -> String {
        format!("{} {}cores ({})", self.cores, if self.is_virtual { "virtual " } else { "" }, self.processor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: &str = concat!(
        r#"{"commit":"0123456789","date":"2027-01-01","processor":"EPYC","cores":2,"is_virtual":true,"#,
        r#""tools":{"rustc":"1.95","redis-server":"7.0"},"arguments":"","seconds":1}"#
    );

    fn saved(first: &str, second: &str) -> Saved {
        let mut saved = Saved::default();
        saved.add("first", first).and_then(|()| saved.add("second", second)).expect("valid lines");
        saved
    }

    #[test]
    fn one_origin_is_claimed_only_if_every_suite_records_it() {
        assert!(saved(RUN, RUN).origin().contains("commit 01234567 and 2 virtual cores (EPYC), with Rust 1.95"));
        for other in [&RUN.replace("0123", "abcd"), &RUN.replace("EPYC", "Xeon"), ""] {
            assert!(saved(RUN, other).origin().contains("not all"), "{other}");
        }
    }

    #[test]
    fn a_recorded_run_must_have_each_published_result() {
        let find = |suite| saved(RUN, "").find(suite, "row", |suite| suite.figures.first().cloned());
        assert!(matches!(["first", "second", "absent"].map(find), [Err(_), Ok(None), Ok(None)]));
    }

    #[test]
    fn a_recorded_run_must_have_each_published_version() {
        assert_eq!(saved(RUN, "").versions("first", &[("Redis", "redis-server")]).expect("a version"), ["Redis 7.0"]);
        assert!(saved(RUN, "").versions("first", &[("BullMQ", "bullmq")]).is_err());
    }

    #[test]
    fn an_incomplete_line_is_an_error() {
        assert!(Saved::default().add("fleet", r#"{"row":"replicas","ratio":null}"#).is_err());
    }
}
