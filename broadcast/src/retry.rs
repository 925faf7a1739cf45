//! Backoff and timeouts, shared by all backends.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::{Error, ErrorKind};

/// Exponential backoff with jitter, so that services do not all reconnect at the same moment.
pub(crate) struct Backoff {
    ceiling: Duration,
}

impl Backoff {
    const FIRST: Duration = Duration::from_millis(50);
    const LONGEST: Duration = Duration::from_secs(2);

    pub(crate) fn new() -> Self {
        Self { ceiling: Self::FIRST }
    }

    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.ceiling.mul_f64(0.5 + fastrand::f64() / 2.0);
        self.ceiling = (self.ceiling * 2).min(Self::LONGEST);
        delay
    }
}

/// Repeats `attempt` while the broker is unavailable, for at most `limit`.
pub(crate) async fn retry<T, F>(limit: Duration, mut attempt: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut last = None;
    let attempts = async {
        let mut backoff = Backoff::new();
        loop {
            match attempt().await {
                Err(error) if error.kind() == ErrorKind::Unavailable => last = Some(error),
                result => return result,
            }
            sleep(backoff.next_delay()).await;
        }
    };
    timeout(limit, attempts).await.unwrap_or_else(|_| match last {
        Some(error) => Err(error.context(format_args!("still failing after {limit:?}"))),
        None => Err(no_answer(limit)),
    })
}

/// Runs `operation` once, for at most `limit`.
pub(crate) async fn within<T>(limit: Duration, operation: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, operation).await.unwrap_or_else(|_| Err(no_answer(limit)))
}

fn no_answer(limit: Duration) -> Error {
    Error::unavailable(format_args!("the broker did not answer within {limit:?}"))
}
