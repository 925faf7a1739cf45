//! `flota job`: shows, awaits and cancels one tracked job.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::op::OpError;
use flota_tokio::{Cancellation, Error, JobStatus, MessageId, TrackedState};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::scheduled::preview;
use crate::args::{JobArgs, JobCommand, JobIdArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table};
use crate::partial::PartialAdmin;
use crate::unknown;

/// The pause between two attempts of `job wait` to reach a broker or to find the topic's group.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// The time that `job wait` has for discovery and its first lookup, even if `--timeout` is shorter.
const FIRST_LOOKUP: [Duration; 2] = [Duration::from_secs(2), Duration::from_millis(500)];

pub(crate) async fn run(args: &JobArgs) -> Outcome {
    interruptible(async {
        let job = args.command.common();
        let fleet = Fleet::connect(&job.fleet).await?;
        let outcome = match &args.command {
            JobCommand::Show(_) => {
                let mut admin = prepare(&fleet, job).await?;
                look_up(&admin, job).await.and_then(|found| print(&mut admin, job, &found))
            }
            // Closing would wait for the unanswered lookups of a frozen broker.
            JobCommand::Wait(args) => return wait(&fleet, job, args.timeout).await.map(|()| End::Done),
            JobCommand::Cancel(_) => cancel(&fleet, &mut prepare(&fleet, job).await?, job).await,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

async fn prepare(fleet: &Fleet, job: &JobIdArgs) -> Result<PartialAdmin, Failure> {
    fleet.wait_for_all().await?;
    unknown::find(fleet, &job.topic, job.group.as_deref()).await.iter().for_each(unknown::Unknown::warn);
    Ok(PartialAdmin::new(fleet))
}

async fn look_up(admin: &PartialAdmin, job: &JobIdArgs) -> Result<Vec<JobStatus>, Failure> {
    admin.admin.job(&job.topic, job.id, job.group.as_deref()).await.map_err(|why| failed("look up", job, &why))
}

async fn wait(fleet: &Fleet, job: &JobIdArgs, limit: Option<Duration>) -> Result<(), Failure> {
    let (began, mut last_failure) = (Instant::now(), None);
    let left = |least| limit.unwrap_or(Duration::MAX).saturating_sub(began.elapsed()).max(least);
    // Without a timeout, a wrong address must not make the command wait for ever.
    let connect = async {
        loop {
            match prepare(fleet, job).await {
                Err(failure) if limit.is_some() => last_failure = Some(failure),
                prepared => return prepared,
            }
            sleep(POLL).await;
        }
    };
    let unreachable =
        || Failure::new("timeout", format!("cannot look up job {}: a broker did not answer within --timeout", job.id));
    let connected = timeout(left(FIRST_LOOKUP[usize::from(!fleet.discovers())]), connect).await;
    let mut admin = connected.unwrap_or_else(|_| Err(last_failure.unwrap_or_else(unreachable)))?;
    let mut found = None;
    if let Some(group) = timeout(left(FIRST_LOOKUP[1]), group_of(fleet, job, &mut found)).await.unwrap_or(Ok(None))? {
        let status = admin.admin.wait_for_job(&job.topic, job.id, &group, left(FIRST_LOOKUP[1])).await;
        found = Some(status.map_err(|why| failed("look up", job, &why))?);
    }
    print(&mut admin, job, found.as_slice())?;
    match found.map_or((TrackedState::Unknown, false), |status| (status.state, status.is_partial)) {
        (TrackedState::Done, _) => Ok(()),
        (state, _) if state.is_final() => Err(Failure::new("job_failed", format!("job {} is {state}", job.id))),
        (TrackedState::Unknown, true) => {
            Err(unreachable().hint("that broker may hold its latest run; `flota job show` prints what the others know"))
        }
        (TrackedState::Unknown, _) => {
            Err(Failure::new("timeout", format!("job {} has no record after --timeout", job.id))
                .hint("check the id, and that its consumers use --track"))
        }
        (state, _) => Err(Failure::new("timeout", format!("job {} is still {state} after --timeout", job.id))),
    }
}

/// `--group`, or the topic's only group. A topic has none until its first consumer starts; the job's status until
/// then goes to `early`. Returns `None` if that is final.
async fn group_of(fleet: &Fleet, job: &JobIdArgs, early: &mut Option<JobStatus>) -> Result<Option<String>, Failure> {
    if let Some(group) = &job.group {
        return Ok(Some(group.clone()));
    }
    loop {
        match fleet.client.admin().allow_partial().job(&job.topic, job.id, None).await.as_deref() {
            Err(why @ (Error::Stopped | Error::Op(OpError::Refused(_))))
                if fleet.client.fleet().iter().all(|of| of.ready) =>
            {
                return Err(failed("look up", job, why));
            }
            Ok([]) | Err(_) => sleep(POLL).await,
            Ok([only]) if only.group.is_empty() => {
                if early.insert(only.clone()).state.is_final() {
                    return Ok(None);
                }
                sleep(POLL).await;
            }
            Ok([only]) => return Ok(Some(only.group.clone())),
            Ok(found) => {
                let groups = output::one_line(&found.iter().map(|of| of.group.as_str()).collect::<Vec<_>>().join(", "));
                return Err(
                    Failure::usage(format!("topic {} has several groups: {groups}", job.topic)).hint("pass --group")
                );
            }
        }
    }
}

async fn cancel(fleet: &Fleet, admin: &mut PartialAdmin, job: &JobIdArgs) -> Result<(), Failure> {
    let refusal = |message| Failure::new("not_cancelled", message);
    if unknown::find(fleet, &job.topic, None).await.is_some() {
        return Err(refusal(format!("topic {} has no job {}", job.topic, job.id)));
    }
    let effect = admin.admin.try_cancel_job(&job.topic, job.id, job.group.as_deref()).await;
    let effect = effect.map_err(|why| failed("cancel", job, &why))?;
    if effect == Cancellation::Removed {
        return match job.json {
            true => admin.json(&serde_json::json!({ "id": job.id.to_string(), "state": "cancelled" })),
            false => output::line(&format!("cancelled the scheduled message {}", job.id)),
        };
    }
    let found = look_up(admin, job).await?;
    if !found.is_empty() || job.json {
        print(admin, job, &found)?;
    }
    admin.require_all()?;
    match effect {
        Cancellation::Finished => Err(refusal(format!("job {} has already finished", job.id))),
        Cancellation::Untracked => {
            Err(refusal(format!("job {} may still run: its consumers do not track jobs", job.id))
                .hint("the cancellation is stored, and applies once you restart them with --track"))
        }
        Cancellation::NotFound => {
            tracing::warn!("nothing was cancelled: job {} is neither waiting nor running", job.id);
            Ok(())
        }
        _ if job.json => Ok(()),
        _ if found.iter().all(|status| status.group.is_empty()) => {
            output::line(&format!("job {} is cancelled for consumers that use --track", job.id))
        }
        _ if found.iter().any(|status| status.state == TrackedState::Running) => {
            output::line("a running handler is stopped within about a second")
        }
        _ => Ok(()),
    }
}

fn print(admin: &mut PartialAdmin, job: &JobIdArgs, found: &[JobStatus]) -> Result<(), Failure> {
    if found.is_empty() && job.json {
        admin.json(&serde_json::json!({ "id": job.id.to_string(), "state": "unknown" }))?;
    } else if found.is_empty() {
        output::line(&format!("job {} is unknown: topic {} has no group", job.id, job.topic))?;
    } else if job.json {
        found.iter().try_for_each(|status| admin.json(&Line::new(job.id, status)))?;
    } else {
        let mut table = Table::new(&["GROUP", "STATE", "ATTEMPT", "PROGRESS", "RESULT OR ERROR"]);
        found.iter().for_each(|status| table.row(row(status)));
        output::styled(&table.render(Style::for_stream(io::stdout().is_terminal())))?;
    }
    admin.end_read(job.json)
}

fn row(status: &JobStatus) -> Vec<Cell> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_string());
    let text = status.result.as_deref().or(status.error.as_deref().map(|error| output::first_line(error).as_bytes()));
    vec![
        Cell::text(if status.group.is_empty() { "-" } else { &status.group }),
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
pub(super) struct Line<'a> {
    id: String,
    #[serde(skip_serializing_if = "str::is_empty")]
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
    pub(super) fn new(id: MessageId, status: &'a JobStatus) -> Self {
        Self {
            id: id.to_string(),
            group: &status.group,
            state: status.state.to_string(),
            attempt: status.attempt,
            progress: status.progress,
            result: status.result.as_deref().map(output::Bytes),
            error: status.error.as_deref(),
        }
    }
}
