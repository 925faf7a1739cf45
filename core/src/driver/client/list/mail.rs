//! A message of a list queue in the hands of the application.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::time::Duration;

use serde::de::Deserialize;

use super::super::job::{Job, Receipt};
use super::super::verdict::Reject;
use super::envelope::{self, Envelope};
use crate::id::BrokerId;

/// A message of a list queue. Say what became of it by [`done`](Self::done), [`retry`](Self::retry) or
/// [`reject`](Self::reject); the first verdict counts.
///
/// Dropped without a verdict it comes again after a moment. Inside of a handler that [`List::run`](super::List::run) calls
/// the handler's result is the verdict, and dropping means nothing.
#[must_use = "dropped without a verdict it is delivered again"]
pub struct Mail {
    job: Job,
    envelope: Result<Envelope, String>,
}

impl Mail {
    pub(super) fn new(job: Job) -> Self {
        // The only field of a list's entry has no name.
        let envelope = envelope::open(&job.value());
        Self { job, envelope }
    }

    /// Its id, as its sender gave it; empty if it gave none.
    #[must_use]
    pub fn id(&self) -> &str {
        self.envelope.as_ref().map_or("", |envelope| &envelope.id)
    }

    /// The queue where its sender takes answers; empty if it does not say.
    #[must_use]
    pub fn from(&self) -> &str {
        self.envelope.as_ref().map_or("", |envelope| &envelope.from)
    }

    /// The message's value.
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's words: returned from a handler by `?` it puts the message aside, because no retry
    /// would help.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        serde_json::from_str(self.text()?).map_err(|why| Reject(format!("the message is not the JSON expected: {why}")))
    }

    /// The message as it was written, in JSON.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if it came without the envelope that all clients use.
    pub fn text(&self) -> Result<&str, Reject> {
        let bytes = self.envelope.as_ref().map(|envelope| &envelope.message[..]);
        let bytes = bytes.map_err(|why| Reject(format!("the message has no envelope that can be read: {why}")))?;
        // It is a part of a text.
        Ok(core::str::from_utf8(bytes).unwrap_or_default())
    }

    /// The broker it lay on; [`Client::fleet`](crate::driver::Client::fleet) knows its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.job.broker()
    }

    /// Handled: it does not come again.
    pub fn done(self) -> Receipt {
        self.job.done()
    }

    /// Not handled: it comes again after [`List::retry_after`](super::List::retry_after). Nobody counts how often: that is
    /// for the handler to decide.
    pub fn retry(self) -> Receipt {
        self.job.retry("")
    }

    /// The same with a delay of your own.
    pub fn retry_after(self, after: Duration) -> Receipt {
        self.job.retry_after("", after)
    }

    /// Never to be handled: it is put aside, on its broker, where an operator finds it.
    pub fn reject(self) -> Receipt {
        self.job.reject("")
    }

    /// Given back untouched: another consumer may have it at once.
    pub fn release(self) -> Receipt {
        self.job.release()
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
