//! The status and the cancellation of a job.

use std::time::Duration;

use flota_tokio::{Cancellation, JobStatus};

use crate::options::Fields;
use crate::{Bridge, Destination, Failure, Group, Token};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

impl Bridge {
    /// Resolves to `[state, is final, is partial, attempt, progress, error]`, with the job's result as the body. With
    /// `wait_options`, it first waits for a final state.
    pub fn status(&self, group: &Group, id: &str, wait_options: Option<&str>) -> Result<Token, Failure> {
        let (group, id) = (group.0.clone(), id.parse().map_err(Failure::invalid)?);
        let timeout = wait_options.map(|options| self.timeout(options)).transpose()?;
        self.query(async move |shared| {
            let status = match timeout {
                Some(timeout) => group.wait(id, timeout).await,
                None => group.status(id).await,
            };
            let JobStatus { state, is_partial, attempt, progress, error, result, .. } =
                status.map_err(|error| shared.failure(&error))?;
            Ok((
                (state.to_string(), state.is_final(), is_partial, attempt, progress, error),
                result.unwrap_or_default(),
            ))
        })
    }

    /// Cancels a job for all groups. Resolves to the name of a [`Cancellation`], in snake case.
    pub fn cancel(&self, topic: &Destination, id: &str) -> Result<Token, Failure> {
        let (topic, id) = (topic.topic()?.clone(), id.parse().map_err(Failure::invalid)?);
        self.request(async move |shared| match shared.client.admin().try_cancel_job(topic.name(), id, None).await {
            Ok(Cancellation::Removed) => Ok("removed"),
            Ok(Cancellation::Untracked) => Ok("untracked"),
            Ok(Cancellation::Finished) => Ok("finished"),
            Ok(Cancellation::NotFound) => Ok("not_found"),
            Ok(_) => Ok("marked"),
            Err(error) => Err(shared.failure(&error)),
        })
    }

    /// Reads the options of a wait.
    pub(crate) fn timeout(&self, options: &str) -> Result<Duration, Failure> {
        let timeout = |fields: &mut Fields| Ok(fields.of_host("signal").duration("timeout")?.unwrap_or(WAIT_TIMEOUT));
        Fields::read(self.shared.dialect, options, timeout)
    }
}
