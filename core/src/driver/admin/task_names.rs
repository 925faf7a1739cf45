//! The task of a listed message. Its name is a header, so it can be any text.

use alloc::borrow::Cow;
use alloc::string::String;

use super::{DeadLetter, ListedJob, ScheduledMessage};
use crate::topic::TASK_HEADER;

impl ListedJob {
    /// The first 4 KiB of the task's name, if the message is a task. For the `flota` command.
    #[doc(hidden)]
    #[must_use]
    pub fn task(&self) -> Option<&str> {
        Some(self.task.as_str()).filter(|name| !name.is_empty())
    }
}

impl DeadLetter {
    /// The task's name, if the message is a task. For the `flota` command.
    #[doc(hidden)]
    #[must_use]
    pub fn task(&self) -> Option<Cow<'_, str>> {
        task_in(self.headers.iter().map(|(name, value)| (name.as_str(), &**value)))
    }
}

impl ScheduledMessage {
    /// The task's name, if the message is a task. For the `flota` command.
    #[doc(hidden)]
    #[must_use]
    pub fn task(&self) -> Option<Cow<'_, str>> {
        task_in(self.headers.iter().map(|(name, value)| (name.as_str(), &**value)))
    }
}

/// The first of repeated headers counts, as in `scripts/jobs_page.lua`.
pub(super) fn task_in<'a>(mut headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Option<Cow<'a, str>> {
    let (_, task) = headers.find(|(name, _)| *name == TASK_HEADER)?;
    (!task.is_empty()).then(|| String::from_utf8_lossy(task))
}
