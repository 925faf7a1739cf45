//! `flota job`: shows, awaits and cancels one tracked job.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_tokio::{Error, JobStatus, TrackedState};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::scheduled::preview;
use crate::args::{JobArgs, JobCommand, JobIdArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table};
use crate::partial::PartialAdmin;
use crate::unknown;

/// The pause between two lookups of `job wait`.
const POLL: Duration = Duration::from_millis(200);

pub(crate) async fn run(args: &JobArgs) -> Outcome {
    interruptible(async {
        let job = args.command.common();
        let fleet = Fleet::connect(&job.fleet).await?;
        fleet.wait_for_all().await?;
        unknown::find(&fleet, &job.topic, job.group.as_deref()).await.iter().for_each(unknown::Unknown::warn);
        let mut admin = PartialAdmin::new(&fleet);
        let outcome = match &args.command {
            JobCommand::Show(_) => look_up(&admin, job).await.and_then(|found| print(&mut admin, job, &found)),
            JobCommand::Wait(args) => wait(&mut admin, job, args.timeout).await,
            JobCommand::Cancel(_) => cancel(&fleet, &mut admin, job).await,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

async fn look_up(admin: &PartialAdmin, job: &JobIdArgs) -> Result<Vec<JobStatus>, Failure> {
    admin.admin.job(&job.topic, job.id, job.group.as_deref()).await.map_err(|why| failed("look up", job, &why))
}

async fn wait(admin: &mut PartialAdmin, job: &JobIdArgs, timeout: Option<Duration>) -> Result<(), Failure> {
    let began = Instant::now();
    // A topic has no group until its first consumer starts.
    let found = loop {
        let (found, left) =
            (look_up(admin, job).await?, timeout.unwrap_or(Duration::MAX).saturating_sub(began.elapsed()));
        if found.len() > 1 {
            let groups = output::one_line(&found.iter().map(|of| of.group.as_str()).collect::<Vec<_>>().join(", "));
            return Err(
                Failure::usage(format!("topic {} has several groups: {groups}", job.topic)).hint("pass --group")
            );
        }
        if left.is_zero() || found.iter().any(|status| status.state.is_final()) {
            break found;
        }
        sleep(POLL.min(left)).await;
    };
    print(admin, job, &found)?;
    match found.first().map_or(TrackedState::Unknown, |status| status.state) {
        TrackedState::Done => Ok(()),
        state if state.is_final() => Err(Failure::new("job_failed", format!("job {} is {state}", job.id))),
        TrackedState::Unknown => Err(Failure::new("timeout", format!("job {} has no record after --timeout", job.id))
            .hint("it may still be waiting; check the id, and that its consumers use --track")),
        state => Err(Failure::new("timeout", format!("job {} is still {state} after --timeout", job.id))),
    }
}

async fn cancel(fleet: &Fleet, admin: &mut PartialAdmin, job: &JobIdArgs) -> Result<(), Failure> {
    let is_unknown = unknown::find(fleet, &job.topic, None).await.is_some();
    let cancelled = admin.admin.cancel_job(&job.topic, job.id, job.group.as_deref()).await;
    if cancelled.map_err(|why| failed("cancel", job, &why))? {
        return match job.json {
            true => output::json(&serde_json::json!({ "id": job.id.to_string(), "state": "cancelled" })),
            false => output::line(&format!("cancelled the scheduled message {}", job.id)),
        };
    }
    if is_unknown {
        return Err(Failure::new("not_cancelled", format!("topic {} has no job {}", job.topic, job.id)));
    }
    let found = look_up(admin, job).await?;
    let is_in = |state| found.iter().any(|status| status.state == state);
    if !found.is_empty() || job.json {
        print(admin, job, &found)?;
    }
    admin.require_all()?;
    match () {
        () if found.is_empty() && !job.json => {
            output::line(&format!("job {} is cancelled for consumers that use --track", job.id))
        }
        () if is_in(TrackedState::Running) && !job.json => {
            output::line("a running handler is stopped within about a second")
        }
        () if found.is_empty() || is_in(TrackedState::Running) || is_in(TrackedState::Cancelled) => Ok(()),
        () if is_in(TrackedState::Unknown) => {
            Err(Failure::new("not_cancelled", format!("job {} may still run: its consumers do not track jobs", job.id))
                .hint("restart them with --track"))
        }
        () => Err(Failure::new("not_cancelled", format!("job {} has already finished", job.id))),
    }
}

fn print(admin: &mut PartialAdmin, job: &JobIdArgs, found: &[JobStatus]) -> Result<(), Failure> {
    if found.is_empty() && job.json {
        admin.json(&serde_json::json!({ "id": job.id.to_string(), "state": "unknown" }))?;
    } else if found.is_empty() {
        output::line(&format!("job {} is unknown: topic {} has no group", job.id, job.topic))?;
    } else if job.json {
        found.iter().try_for_each(|status| admin.json(&Line::new(job, status)))?;
    } else {
        let mut table = Table::new(&["GROUP", "STATE", "ATTEMPT", "PROGRESS", "RESULT OR ERROR"]);
        found.iter().for_each(|status| table.row(row(status)));
        output::styled(&table.render(Style::for_stream(io::stdout().is_terminal())))?;
    }
    admin.end_read(job.json)
}

fn row(status: &JobStatus) -> Vec<Cell> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_string());
    let text = status.result.as_deref().or(status.error.as_deref().map(str::as_bytes));
    vec![
        Cell::text(&status.group),
        Cell::text(status.state),
        Cell::number(or_dash(status.attempt.map(|attempt| attempt.to_string()))),
        Cell::number(or_dash(status.progress.map(|percent| format!("{percent}%")))),
        Cell::text(or_dash(text.map(|text| preview(text, text.len() as u64)))),
    ]
}

fn failed(action: &str, job: &JobIdArgs, why: &Error) -> Failure {
    Failure::new("job", format!("cannot {action} job {} of topic {}: {why}", job.id, job.topic))
}

/// A job's status in one group, as `--json` writes it.
#[derive(Serialize)]
struct Line<'a> {
    id: String,
    group: &'a str,
    state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<output::Bytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl<'a> Line<'a> {
    fn new(job: &JobIdArgs, status: &'a JobStatus) -> Self {
        Self {
            id: job.id.to_string(),
            group: &status.group,
            state: status.state.to_string(),
            attempt: status.attempt,
            progress: status.progress,
            result: status.result.as_deref().map(output::Bytes),
            error: status.error.as_deref(),
        }
    }
}
