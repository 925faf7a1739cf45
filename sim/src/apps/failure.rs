//! The end of a run, and the report of a failure.

use std::error::Error;
use std::fmt::{self, Write};
use std::path::PathBuf;

use super::chaos::Selection;
use super::history::{History, Line};
use super::trace::Checkpoint;
use crate::draw::{self, Film};
use crate::invariants::CHECK;
use crate::oracle::{Marks, Violation};
use crate::plan::Plan;
use crate::report::Report;
use crate::seen::Host;

/// The most lines of history in a report.
const LINES: usize = 60;

/// Why a run failed.
pub(super) struct Cause {
    /// Runs with the same title count as the same failure.
    title: String,
    message: String,
}

impl Cause {
    pub(super) fn new(title: String) -> Self {
        Self { title, message: String::new() }
    }

    pub(super) fn with_message(title: String, message: String) -> Self {
        Self { title, message }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.title, if self.message.is_empty() { "" } else { ": " }, self.message)
    }
}

/// The record of a finished run.
pub(super) struct Ending {
    pub(super) seed: u64,
    /// `None` if the test has passed.
    pub(super) cause: Option<Cause>,
    /// Simulated time, in microseconds.
    pub(super) at: u64,
    pub(super) hash: u64,
    pub(super) checkpoints: Vec<Checkpoint>,
    pub(super) history: History,
    /// One line for each fault that has begun.
    pub(super) faults: Vec<String>,
    pub(super) injected: Selection,
    pub(super) film: Film,
    pub(super) plan: Plan,
}

impl Ending {
    /// Whether both runs have passed, or failed at the same place.
    pub(super) fn ends_like(&self, other: &Self) -> bool {
        self.cause.as_ref().map(|cause| &cause.title) == other.cause.as_ref().map(|cause| &cause.title)
    }

    /// Returns the report if the run has failed, and writes its timeline. `replay` holds the variables that repeat the run.
    pub(super) fn failure(self, faults_heading: &str, replay: &str) -> Option<Failure> {
        let cause = self.cause.as_ref()?;
        let mut text = format!("seed {} failed after {} s: {cause}\n", self.seed, seconds(self.at).trim_start());
        let faults = self.faults.iter().map(String::as_str);
        section(&mut text, if self.faults.is_empty() { "this run has no faults" } else { faults_heading }, faults);
        let touched = self.history.touched();
        if !touched.is_empty() {
            section(&mut text, "messages that the faults touched (not necessarily the cause):", touched.iter());
        }
        let (selection, lines) = self.history.excerpt(&cause.message);
        let heading = format!("history: {selection}");
        let omitted = lines.len().saturating_sub(LINES);
        let first = (omitted > 0).then(|| format!("{omitted} earlier lines are omitted"));
        let lines = first.into_iter().chain(lines[omitted..].iter().map(shown));
        section(
            &mut text,
            if self.history.lines().is_empty() { "no topic or channel has a message" } else { &heading },
            lines,
        );
        let _ = write!(text, "\nreplay: {}", command(replay));
        let (seed, reason) = (self.seed, cause.to_string());
        let _ = match self.draw(&text) {
            Ok(path) => write!(text, "\ntimeline: {}", path.display()),
            Err(error) => write!(text, "\nthe timeline could not be written: {error}"),
        };
        Some(Failure { seed, reason, text })
    }

    fn draw(self, text: &str) -> std::io::Result<PathBuf> {
        let Self { seed, at, hash, plan, .. } = self;
        let name = test_name().unwrap_or_else(|| "test".to_string());
        let file = format!("{}-{seed}.html", name.replace(|c: char| !c.is_alphanumeric() && c != '_', "-"));
        let reason = self.cause.map(|cause| cause.to_string()).unwrap_or_default();
        let violations = vec![Violation { invariant: CHECK, at, host: Host::World, text: reason }];
        let (marks, outcomes, tail) = (Marks::default(), Vec::new(), Vec::new());
        let report =
            Report { scenario: name, seed, violations, hash, events: 0, simulated_us: at, marks, outcomes, tail, plan };
        // Cargo keeps test programs in `target/PROFILE/build/PACKAGE/HASH/out`.
        let program = std::env::current_exe()?;
        let profile =
            program.ancestors().nth(4).filter(|folder| folder.ends_with("build")).and_then(|folder| folder.parent());
        let folder = profile.map_or_else(std::env::temp_dir, PathBuf::from).join("flota-timelines");
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join(&file), draw::page_with_text(&self.film, &report, text))?;
        Ok(folder.join(file))
    }

    /// Returns a report if this run differs from another one of the same seed.
    pub(super) fn difference(&self, other: &Self, replay: &str) -> Option<Failure> {
        if self.hash == other.hash && self.ends_like(other) {
            return None;
        }
        let first = self.checkpoints.iter().zip(&other.checkpoints).find(|(one, other)| one != other);
        let place = first.map(|(one, other)| if one.at <= other.at { one } else { other }).map_or_else(
            || "at their end".to_string(),
            |first| format!("after {} s, in {}", seconds(first.at).trim_start(), self.history.name(first.process)),
        );
        let reason = format!("the test is not deterministic: two runs of one seed first differ {place}");
        let mut text = format!("seed {}: {reason}\n", self.seed);
        let same =
            self.history.lines().iter().zip(other.history.lines()).take_while(|(one, other)| one == other).count();
        for (run, name) in [(self, "first run:"), (other, "second run:")] {
            let end = run.cause.as_ref().map_or_else(|| "the test passes".to_string(), Cause::to_string);
            let end = format!("{}  {end}", seconds(run.at));
            section(&mut text, name, run.history.lines().get(same).map(shown).into_iter().chain([end]));
        }
        let select =
            "`tokio::select!` without `biased;`, or a `watch` channel: build with RUSTFLAGS=\"--cfg tokio_unstable\"";
        let causes = [
            "the order of a `HashMap` or `HashSet`: use `BTreeMap` or `BTreeSet`",
            "`SystemTime`, `std::time::Instant` or random ids: use `Env::now`, `tokio::time::Instant` and `Env::random`",
            "threads, files and other outside state",
            "state that outlives a run, such as a static, or a fake that all seeds share",
        ];
        section(&mut text, "usual causes:", (!cfg!(tokio_unstable)).then_some(select).into_iter().chain(causes));
        let _ = write!(text, "\nreplay: {}", command(replay));
        Some(Failure { seed: self.seed, reason, text })
    }
}

/// A failed simulation. `Display` and `Debug` both show the whole report, so a test can return it or call `unwrap`.
pub struct Failure {
    seed: u64,
    reason: String,
    text: String,
}

impl Failure {
    /// The report of a run whose thread is stuck in `process` at the simulated time `at`.
    pub(super) fn stuck(seed: u64, process: &str, at: u64, limit: std::time::Duration, replay: &str) -> Self {
        let reason = format!("a task of {process} has not yielded for {limit:?} of real time (`Apps::yield_limit`)");
        let text = format!(
            "seed {seed} failed after {} s: {reason}\n\nLook for a loop without `.await`, or a blocking call that waits for \
             another task.\n\nreplay: {}",
            seconds(at).trim_start(),
            command(replay),
        );
        Self { seed, reason, text }
    }

    /// The seed of the run that failed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The panic or error that failed the run, without the rest of the report.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for Failure {}

/// Microseconds as seconds, aligned for a column.
pub(super) fn seconds(us: u64) -> String {
    format!("{:>5}.{:04}", us / 1_000_000, us / 100 % 10_000)
}

fn shown(line: &Line) -> String {
    format!("{}  {}", seconds(line.at), line.text)
}

fn section(text: &mut String, heading: &str, lines: impl Iterator<Item = impl fmt::Display>) {
    let _ = writeln!(text, "\n{heading}");
    lines.for_each(|line| _ = writeln!(text, "  {line}"));
}

/// The test harness names each test's thread.
fn test_name() -> Option<String> {
    let is_path = |name: &&str| *name != "main" && name.chars().all(|c| c.is_alphanumeric() || "_:".contains(c));
    std::thread::current().name().filter(is_path).map(str::to_string)
}

fn command(variables: &str) -> String {
    let package = std::env::var("CARGO_PKG_NAME").map(|name| format!(" -p {name}")).unwrap_or_default();
    let test = test_name().map(|name| format!(" -- --exact {name}")).unwrap_or_default();
    format!("{variables} cargo test{package}{test}").trim_start().to_string()
}
