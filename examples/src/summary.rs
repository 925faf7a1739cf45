//! Runs a summary after all jobs of a batch have ended. `docs/recipes.md` has the limits.
//!
//! The summary is itself a job, which snoozes until then. No process keeps a count, so a restart loses nothing, and a duplicate
//! is not counted twice.

use std::time::Duration;

use flota_tokio::{Client, Group, HandlerResult, Job, JobStatus, Message, MessageId};

/// How long a batch may take.
const DEADLINE: Duration = Duration::from_secs(3_600);
/// How long records and handled ids are kept. The first job's record must outlast the batch.
const RETENTION: Duration = DEADLINE.saturating_mul(2);

/// The group that handles the jobs. Without `dedupe`, a repeated send would begin a new run of a finished job.
pub fn workers(client: &Client) -> Group {
    client.topic("parts").group("workers").track(RETENTION).dedupe(RETENTION)
}

/// Sends one job per part, and then the summary. After an error or a crash, call it again with the same arguments.
pub async fn start(client: &Client, batch: &str, parts: Vec<String>) -> HandlerResult {
    let jobs = parts.into_iter().enumerate().map(|(at, part)| Message::new(part).unique(format!("{batch}/{at}")));
    let mut ids = Vec::new();
    for stored in client.topic("parts").send_all(jobs).await {
        ids.push(stored?.id);
    }
    client.topic("summaries").send(Message::json(&(batch, ids))?.unique(batch).expires(DEADLINE)).await?;
    Ok(())
}

/// Calls `summarize` with the name of each finished batch and the final status of its jobs, until the client is closed.
pub async fn run(client: &Client, summarize: impl AsyncFn(String, Vec<JobStatus>) -> HandlerResult) -> HandlerResult {
    let handle = async |job: Job| -> HandlerResult {
        let (batch, ids): (String, Vec<MessageId>) = job.json()?;
        let mut ended = Vec::new();
        for id in ids {
            let status = workers(client).status(id).await?;
            // An unavailable broker may have a newer record.
            if !status.state.is_final() || status.is_partial {
                job.snooze(Duration::from_secs(5));
                return Ok(());
            }
            ended.push(status);
        }
        summarize(batch, ended).await
    };
    Ok(client.topic("summaries").group("summarizers").dedupe(RETENTION).run(&handle).await?)
}
