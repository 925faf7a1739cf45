//! A delivered list queue message.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::time::Duration;

use serde::de::Deserialize;

use super::super::job::{Job, Receipt};
use super::super::verdict::Reject;
use super::envelope::{self, Envelope};
use crate::id::BrokerId;

/// A message delivered from a [`List`](super::List).
///
/// In a handler of [`List::run`](super::List::run), the handler's result settles the message, and dropping it has no
/// effect.
///
/// In a loop over [`Mails`](super::Mails), settle each message with [`done`](Self::done), [`retry`](Self::retry) or
/// [`reject`](Self::reject). A message that is dropped unsettled is retried. Handlers may call these methods too; the
/// first verdict wins.
#[must_use = "a message that is dropped without a verdict is delivered again"]
pub struct Mail {
    job: Job,
    envelope: Result<Envelope, String>,
}

impl Mail {
    pub(super) fn new(job: Job) -> Self {
        let envelope = envelope::decode(&job.value());
        Self { job, envelope }
    }

    /// Returns the id that the producer assigned, or an empty string if there is none.
    #[must_use]
    pub fn id(&self) -> &str {
        self.envelope.as_ref().map_or("", |envelope| &envelope.id)
    }

    /// Returns the queue on which the producer expects replies, or an empty string if there is none.
    #[must_use]
    pub fn from(&self) -> &str {
        self.envelope.as_ref().map_or("", |envelope| &envelope.from)
    }

    /// Deserializes the message from JSON.
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's message. A handler that returns it with `?` [rejects](Self::reject) the message,
    /// because a retry would decode the same bytes.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        serde_json::from_str(self.text()?).map_err(|why| Reject(format!("the message is not the expected JSON: {why}")))
    }

    /// Returns the message's JSON text, without the envelope.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if the message has no valid `@imqueue/core` envelope.
    pub fn text(&self) -> Result<&str, Reject> {
        let bytes = self.envelope.as_ref().map(|envelope| &envelope.message[..]);
        let bytes = bytes.map_err(|why| Reject(format!("invalid message envelope: {why}")))?;
        // The bytes are a slice of an envelope that was validated as UTF-8.
        Ok(core::str::from_utf8(bytes).unwrap_or_default())
    }

    /// Returns the span of this message, as [`Job::span`] does.
    #[must_use]
    pub fn span(&self) -> tracing::Span {
        self.job.span()
    }

    /// Returns the broker that the message came from. [`Client::fleet`](crate::driver::Client::fleet) has its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.job.broker()
    }

    /// Acknowledges the message, so that it is not delivered again.
    pub fn done(self) -> Receipt {
        self.job.done()
    }

    /// Retries the message after [`List::retry_after`](super::List::retry_after). List queues do not count attempts, so
    /// the handler must decide when to give up.
    pub fn retry(self) -> Receipt {
        self.job.retry("")
    }

    /// Like [`retry`](Self::retry), but waits for `after`.
    pub fn retry_after(self, after: Duration) -> Receipt {
        self.job.retry_after("", after)
    }

    /// Postpones the message for `after`. Unlike [`retry_after`](Self::retry_after), this does not count as a failure of
    /// this worker.
    pub fn snooze(self, after: Duration) -> Receipt {
        self.job.snooze(after)
    }

    /// Moves the message to the queue's [`rejected`](super::List::rejected) list on its broker.
    pub fn reject(self) -> Receipt {
        self.job.reject("")
    }

    /// Returns the message unprocessed. Another consumer can receive it immediately.
    pub fn release(self) -> Receipt {
        self.job.release()
    }

    /// Releases the message because this worker cannot handle any now; see [`Job::release_and_pause`].
    pub fn release_and_pause(self, reason: impl AsRef<str>) -> Receipt {
        self.job.release_and_pause(reason)
    }
}

impl fmt::Debug for Mail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = self.job.topic();
        f.debug_struct("Mail")
            .field("list", &list)
            .field("id", &self.id())
            .field("from", &self.from())
            .finish_non_exhaustive()
    }
}
