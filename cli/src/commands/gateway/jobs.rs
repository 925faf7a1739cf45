//! Shows, awaits and cancels one tracked job, like `flota job`.

use std::time::Duration;

use axum::extract::Query;
use flota_tokio::{Admin, Cancellation, Client, JobStatus, MessageId};
use hyper::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::commands::job::{Line, POLL};
use crate::server::refusal::Refusal;
use crate::unknown::groups_of;

/// A client that has left looks like one that has closed its sending side, so every wait must end.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// Leaves half of the budget to sends.
const MAX_REQUESTS: usize = 512;

pub(super) struct Jobs {
    client: Client,
    /// How long the brokers may take to answer.
    patience: Duration,
    requests: Semaphore,
    is_stopping: watch::Sender<bool>,
}

/// The job that a URL names.
pub(super) struct Target<'a> {
    topic: &'a str,
    id: MessageId,
    group: Option<String>,
    wait: Duration,
}

impl Jobs {
    pub(super) fn new(client: &Client, patience: Duration) -> Self {
        let requests = Semaphore::new(MAX_REQUESTS);
        Self { client: client.clone(), patience, requests, is_stopping: watch::Sender::new(false) }
    }

    /// Makes each wait return the job's current status.
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// The line of `flota job show --json`, with `final` and `partial`.
    pub(super) async fn status(&self, job: &Target<'_>) -> Result<Value, Refusal> {
        let _counted = self.admit()?;
        let (admin, mut is_stopping) = (self.client.admin().allow_partial(), self.is_stopping.subscribe());
        let awaited = tokio::select! {
            status = self.wait(&admin, job) => Some(status?),
            _ = is_stopping.wait_for(|is| *is) => None,
        };
        let status = if let Some(status) = awaited { status } else { self.look_up(&admin, job).await? };
        let unknown = || json!({ "id": job.id.to_string(), "state": "unknown" });
        let mut object = status.as_ref().map_or_else(unknown, |status| json!(Line::new(job.id, status)));
        object["final"] = status.as_ref().is_some_and(|status| status.state.is_final()).into();
        object["partial"] = status.map_or_else(|| admin.take_coverage().is_partial(), |it| it.is_partial).into();
        Ok(object)
    }

    pub(super) async fn cancel(&self, job: &Target<'_>) -> Result<Value, Refusal> {
        let (_counted, admin, Target { topic, id, group, wait }) = (self.admit()?, self.client.admin(), job);
        if !wait.is_zero() {
            return Err(Refusal::bad_request("a cancellation takes no wait; GET the job's URL with it afterwards"));
        }
        // A misspelt name must not look like a success.
        let groups = self.read(groups_of(&admin, topic)).await?;
        if !groups.is_some_and(|groups| group.iter().all(|group| groups.contains(group))) {
            let group = group.as_ref().map(|group| format!(" with the group {group}")).unwrap_or_default();
            let message = format!("no available broker has the topic {topic}{group}");
            let is_partial = admin.take_coverage().is_partial();
            return Err(if is_partial { Refusal::unavailable("broker", message) } else { Refusal::not_found(message) });
        }
        let effect = self.read(admin.try_cancel_job(topic, *id, group.as_deref())).await.map_err(|why| {
            let message = format!("the job may have been cancelled; repeat the request: {}", why.message());
            Refusal::new(StatusCode::GATEWAY_TIMEOUT, "ambiguous", message)
        })?;
        let conflict = |code, what| Err(Refusal::new(StatusCode::CONFLICT, code, format!("job {id} {what}")));
        match effect {
            Cancellation::Finished => conflict("finished", "has already finished"),
            Cancellation::Untracked => conflict("untracked", "may still run: its consumers do not use --track"),
            Cancellation::NotFound => Err(Refusal::not_found(format!("job {id} is neither waiting nor running"))),
            _ => Ok(json!({ "id": id.to_string() })),
        }
    }

    async fn wait(&self, admin: &Admin, job: &Target<'_>) -> Result<Option<JobStatus>, Refusal> {
        let deadline = Instant::now() + job.wait;
        loop {
            let found = self.look_up(admin, job).await?;
            let left = deadline.saturating_duration_since(Instant::now());
            match &found {
                Some(status) if status.state.is_final() && !status.is_partial => return Ok(found),
                _ if left.is_zero() => return Ok(found),
                Some(JobStatus { group, .. }) if !group.is_empty() && left >= POLL => {
                    return Ok(Some(admin.wait_for_job(job.topic, job.id, group, left).await?));
                }
                // A topic has no group until its first consumer starts.
                _ => sleep(left.min(POLL)).await,
            }
        }
    }

    async fn look_up(&self, admin: &Admin, job: &Target<'_>) -> Result<Option<JobStatus>, Refusal> {
        let mut found = self.read(admin.job(job.topic, job.id, job.group.as_deref())).await?;
        if found.len() > 1 {
            let groups = found.iter().map(|status| status.group.as_str()).collect::<Vec<_>>().join(", ");
            return Err(Refusal::bad_request(format!("add ?group=NAME, because the topic has several: {groups}")));
        }
        Ok(found.pop())
    }

    async fn read<T>(&self, call: impl Future<Output = Result<T, flota_tokio::Error>>) -> Result<T, Refusal> {
        let late = |_| Refusal::unavailable("broker", "a broker did not answer within --wait");
        Ok(timeout(self.patience, Box::pin(call)).await.map_err(late)??)
    }

    fn admit(&self) -> Result<impl Drop, Refusal> {
        let full = |_| Refusal::unavailable("overloaded", "too many requests for jobs are in progress; try again");
        self.requests.try_acquire().map_err(full)
    }
}

impl<'a> Target<'a> {
    pub(super) fn parse(topic: &'a str, id: &str, uri: &Uri) -> Result<Self, Refusal> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Parameters {
            group: Option<String>,
            wait: Option<String>,
        }
        let Query(Parameters { group, wait }) = Query::try_from_uri(uri)?;
        let id = MessageId::parse(id).ok_or_else(|| Refusal::bad_request(format!("{id:?} is not a message id")))?;
        let wait = flota_core::parse::duration(wait.as_deref().unwrap_or("0")).ok().filter(|it| *it <= LONGEST_WAIT);
        let invalid = || Refusal::bad_request(format!("wait must be a duration of at most {LONGEST_WAIT:?}"));
        Ok(Self { topic, id, group, wait: wait.ok_or_else(invalid)? })
    }
}
