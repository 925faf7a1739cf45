//! What became of confirmed sends in timeouts and failovers.

use core::time::Duration;

use super::{Client, Stopped};
use crate::driver::message::{Completion, ToDriver};
use crate::driver::reports::SendReport;

/// How often [`Client::verify_sends`] asks the driver whether the check is over.
const POLL: Duration = Duration::from_millis(5);

impl Client {
    /// Waits until the messages confirmed so far are not threatened by a failover in progress, and returns the totals
    /// since the client started. [`close`](Self::close) waits in the same way, within its grace period.
    ///
    /// This takes one round trip to each broker with replicas. If a primary or one of its replicas has just disconnected,
    /// the client waits up to 15 s for its return or a failover, and then for the messages that it must send again.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub async fn verify_sends(&self) -> Result<SendReport, Stopped> {
        let mut begin = true;
        loop {
            match self.inbox().push_with_ticket(|ticket| ToDriver::VerifySends { begin, ticket }).await {
                Ok(Completion::Verified(Some(report))) => return Ok(report),
                Ok(Completion::Verified(None)) => begin = false,
                _ => return Err(Stopped),
            }
            let _ = self.sleep(POLL).await;
        }
    }

    /// Returns the totals of [`verify_sends`](Self::verify_sends) without waiting.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub async fn send_report(&self) -> Result<SendReport, Stopped> {
        match self.read(|engine, _| Completion::Verified(Some(SendReport::new(engine.doubtful_sends())))).await {
            Ok(Completion::Verified(Some(report))) => Ok(report),
            _ => Err(Stopped),
        }
    }
}
