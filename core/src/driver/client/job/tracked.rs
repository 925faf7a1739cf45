//! A handler's side of job tracking: progress, the result, and cancellation.

use alloc::format;
use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;

use bytes::Bytes;

use super::{Job, Origin, Reject};
use crate::driver::message::{ControlRequest, Note, ToDriver};
use crate::driver::settings::Controlled;
use crate::id::DeliveryId;
use crate::topic::record::MAX_TEXT;

impl Job {
    /// Sets the progress in the job's [status](crate::driver::Group::status), from 0 to 100. It is written once a second, so
    /// frequent calls cost no commands. Only a group that [tracks](crate::driver::Group::track) its jobs stores it.
    ///
    /// In any group, a handler that keeps calling this does not count as [stuck](crate::driver::Client::health).
    pub fn progress(&self, percent: u8) {
        // If the driver has stopped, other consumers get the message.
        let _ = self.origin.inbox.push(ToDriver::Progress(self.delivery.delivery, percent.min(100)));
    }

    /// Sets the duration in the job's outcome. Only for the Node and Python packages, which know when a handler has begun.
    #[doc(hidden)]
    pub fn set_duration(&self, duration: Duration) {
        let _ = self.origin.inbox.push(ToDriver::Duration(self.delivery.delivery, duration));
    }

    /// Sets the result that the job's [status](crate::driver::Group::status) has once the job is done. It has no effect
    /// unless the group [tracks](crate::driver::Group::track) its jobs.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if the result is longer than 64 KiB. A handler that returns it with `?` dead-letters the message.
    pub fn set_result(&self, result: impl Into<Bytes>) -> Result<(), Reject> {
        self.origin.set_result(self.delivery.delivery, result.into())
    }

    /// Resolves when work on this job should stop: it was [cancelled](crate::driver::Topic::cancel), or its
    /// [permit](crate::driver::Limit::concurrency) has expired.
    ///
    /// A runner then drops an async handler, so only a loop over a [`Subscription`](crate::driver::Subscription) needs this.
    /// End the work with any verdict but [`done`](Self::done), which still counts as a success. A cancelled job is then
    /// acknowledged, and one without a permit is released.
    pub async fn cancelled(&self) {
        let signals = self.origin.controls.as_ref().map(|controls| &controls.signals);
        poll_fn(|cx| signals.map_or(Poll::Pending, |signals| signals.poll_interrupted(self.delivery.delivery, cx)))
            .await;
    }

    /// Whether [`cancelled`](Self::cancelled) has resolved. A [blocking handler](crate::driver::Group::run_blocking) should
    /// check this now and then, and return an error.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.origin.is_interrupted(self.delivery.delivery)
    }
}

impl Origin {
    pub(in crate::driver::client) fn set_result(&self, delivery: DeliveryId, result: Bytes) -> Result<(), Reject> {
        if result.len() > MAX_TEXT {
            return Err(Reject(format!("the result has {} bytes, and at most {MAX_TEXT} are stored", result.len())));
        }
        if self.controls.as_ref().is_some_and(Controlled::is_tracked) {
            // If the driver has stopped, other consumers get the message.
            let _ = self.inbox.push(ToDriver::Control(ControlRequest::Note(delivery, Note::Result(result)).into()));
        }
        Ok(())
    }
}
