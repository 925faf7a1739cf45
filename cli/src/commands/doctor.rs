//! `flota doctor`: checks the fleet and prints each problem with its fix.

mod report;

use std::io::{self, IsTerminal};
use std::num::NonZeroUsize;
use std::time::Duration;

use flota_tokio::diagnostic::Level;
use flota_tokio::{Admin, BrokerInfo, BrokerState, Diagnostics, Error, Finding, Snapshot};
use futures_util::FutureExt;
use serde::{Serialize, Serializer};
use tokio::time::{sleep, timeout};

use crate::args::DoctorArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{Fleet, interruptible};
use crate::output::{self, Style};

/// The default of `--wait`: enough for two announcements, or for a connection attempt to time out.
const WAIT: Duration = Duration::from_secs(3);
/// How often a late backlog is read again, to see whether it shrinks.
const MORE_LOOKS: u32 = 3;
const BETWEEN_LOOKS: Duration = Duration::from_secs(2);

/// A finding, as `--json` writes it.
#[derive(Clone, Debug, Serialize)]
struct Line {
    #[serde(serialize_with = "level")]
    level: Level,
    code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    message: String,
    hint: String,
}

pub(crate) async fn run(args: &DoctorArgs) -> Outcome {
    interruptible(examine(args)).await
}

async fn examine(args: &DoctorArgs) -> Outcome {
    let wait = args.fleet.wait.unwrap_or(WAIT);
    let mut options = args.fleet.options()?;
    options.config_mut().timing.send_init = wait;
    let is_uncounted = options.config().discovery.is_some() && args.expect_brokers.is_none();
    let expected = args.expect_brokers.map_or(0, NonZeroUsize::get);
    // The client's warnings would repeat the findings.
    let fleet = Fleet::connect_quietly(options).await?;
    let diagnostics = fleet.client.diagnostics();
    let mut monitor = fleet.monitor(&args.prefix)?;
    // The snapshot waits for the other brokers.
    drop(timeout(wait, fleet.client.until(|brokers| brokers.len() >= expected.max(1))).await);
    let (admin, internal) = (fleet.client.admin(), |error: Error| Failure::new("internal", error.to_string()));
    let mut doctor = fleet.doctor(&args.fleet).expect_brokers(expected);
    let has_answered = |fleet: &[BrokerInfo]| fleet.iter().all(|it| it.is_static || it.ready || it.unready.is_some());
    if args.fleet.wait.is_none() && timeout(wait, fleet.client.until(has_answered)).await.is_ok() {
        // A member with a long announcement interval is not missing yet.
        admin.wait_for_roster(Duration::MAX).await.map_err(internal)?;
    }
    let mut snapshot = monitor.refresh().await.map_err(internal)?;
    let mut findings = doctor.examine(&snapshot).await;
    for _ in 0..MORE_LOOKS {
        if !findings.iter().any(|finding| finding.code() == "group_behind" && finding.level() > Level::Info) {
            break;
        }
        sleep(BETWEEN_LOOKS).await;
        snapshot = monitor.refresh().await.map_err(internal)?;
        findings = doctor.examine(&snapshot).await;
    }
    let mut lines: Vec<Line> = findings.iter().map(Line::from).collect();
    lines.extend(roster_warnings(diagnostics));
    explain_no_broker(&fleet, &snapshot, &mut lines).await?;
    let printed = if args.json {
        lines.iter().try_for_each(output::json)
    } else {
        let may_miss_brokers = is_uncounted && !is_in_roster(&admin, &snapshot).await;
        let style = Style::for_stream(io::stdout().is_terminal());
        output::styled(&report::render(&snapshot, &lines, may_miss_brokers, style))
    };
    // The verdict stands even if the reader has left, as in `flota doctor | head`.
    printed.or_else(|failure| if failure.is_broken_pipe() { Ok(()) } else { Err(failure) })?;
    Ok(if lines.iter().any(|line| line.level >= Level::Error) { End::FoundErrors } else { End::Done })
}

/// This client's warnings about brokers that it does not use.
fn roster_warnings(mut diagnostics: Diagnostics) -> impl Iterator<Item = Line> {
    let queued = std::iter::from_fn(move || diagnostics.next().now_or_never()?);
    let codes = ["roster_entry_refused", "bootstrap_unlisted", "roster_inherited", "address_reused"];
    queued.filter(move |warning| codes.contains(&warning.code())).map(|warning| Line {
        level: Level::Warn,
        code: warning.code(),
        broker: warning.broker().filter(|_| warning.code() != "roster_entry_refused").map(ToString::to_string),
        topic: None,
        group: None,
        message: warning.message().into(),
        hint: warning.remedy().unwrap_or_default().into(),
    })
}

/// Whether the roster has every broker, so that one that died would be noticed.
async fn is_in_roster(admin: &Admin, snapshot: &Snapshot) -> bool {
    let mut read =
        snapshot.brokers.iter().filter(|it| matches!(it.state, BrokerState::Ready | BrokerState::Full)).peekable();
    let roster = if read.peek().is_some() { admin.roster().await.unwrap_or_default() } else { Vec::new() };
    read.all(|broker| roster.iter().any(|entry| broker.store_id.as_ref() == Some(&entry.store_id)))
}

/// Adds what this process has observed of the announcements.
async fn explain_no_broker(fleet: &Fleet, snapshot: &Snapshot, lines: &mut [Line]) -> Result<(), Failure> {
    if let Some(line) = lines.iter_mut().find(|line| line.code == "no_broker" && snapshot.brokers.is_empty()) {
        let failure = fleet.no_broker_error(fleet.wait()).await?;
        line.message = failure.in_one_line();
        if let Some(remedy) = failure.remedy() {
            let first = "check that the servers answer, because a frozen or dead one is not announced; otherwise ";
            line.hint = format!("{}{remedy}", if fleet.discovers() { first } else { "" });
        }
    }
    Ok(())
}

impl From<&Finding> for Line {
    fn from(finding: &Finding) -> Self {
        Self {
            level: finding.level(),
            code: finding.code(),
            broker: finding.broker().map(ToString::to_string),
            topic: finding.topic().map(String::from),
            group: finding.group().map(String::from),
            message: finding.message().into(),
            hint: finding.hint().into(),
        }
    }
}

fn level<S: Serializer>(level: &Level, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(level)
}
