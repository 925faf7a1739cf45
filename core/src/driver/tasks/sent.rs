//! Sending a task, and reading its result.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::marker::PhantomData;
use core::pin::Pin;
use core::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::driver::{Cancellation, Error, ErrorKind, Group, JobStatus, TrackedState};
use crate::name::{MessageId, is_name};
use crate::topic::{Message, TASK_HEADER};

/// A task that is sent when you await it. Created by [`Tasks::send`](super::Tasks::send).
///
/// # Errors
///
/// [`Error::Encode`] if the arguments are not a JSON object; otherwise as for [`Topic::send`](crate::driver::Topic::send).
#[must_use = "a task is sent only when you await it"]
pub struct TaskSend<R> {
    group: Group,
    task: &'static str,
    message: Result<Message, Error>,
    result: PhantomData<fn() -> R>,
}

impl<R> TaskSend<R> {
    pub(super) fn new(group: &Group, task: &'static str, message: Result<Message, Error>) -> Self {
        Self { group: group.clone(), task, message, result: PhantomData }
    }

    /// Makes all sends of this task with this `name` succeed once, while the result is kept. Each [`Sent`] reports that
    /// result. A failure or a cancellation frees the name. The limits of [`Group::dedupe`] apply.
    pub fn unique(self, name: &str) -> Self {
        let task = self.task;
        self.with_message(|message| message.unique_in_task(task, name))
    }

    /// Sets the [key](Message::key), for order, fairness and limits.
    pub fn key(self, key: &str) -> Self {
        self.with_message(|message| message.key_str(key))
    }

    /// Starts the task no earlier than `delay` from now.
    pub fn delay(self, delay: Duration) -> Self {
        self.with_message(|message| message.delay(delay))
    }

    /// Sets any other part of the [`Message`], such as a header, a due time or an expiry.
    pub fn with_message(self, change: impl FnOnce(Message) -> Message) -> Self {
        Self { message: self.message.map(change), ..self }
    }
}

impl<R: 'static> IntoFuture for TaskSend<R> {
    type Output = Result<Sent<R>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { group, task, message, result } = self;
        Box::pin(async move {
            let id = group.names().0.send(message?.of_task(task)).await?.id;
            Ok(Sent { group, id, result })
        })
    }
}

impl<R> fmt::Debug for TaskSend<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskSend").field("task", &self.task).finish_non_exhaustive()
    }
}

impl Message {
    /// Names the message's task, in place of any other, which a handler may have copied from its own headers. Only for the
    /// Node and Python packages. Django's names can be invalid, and its bodies have them too.
    #[doc(hidden)]
    #[must_use]
    pub fn of_task(mut self, task: &str) -> Self {
        self.attributes.iter_mut().for_each(|attributes| attributes.headers.retain(|(name, _)| name != TASK_HEADER));
        if is_name(task) { self.header_str(TASK_HEADER, task) } else { self }
    }

    /// Sets a unique name that other tasks can use too. Only for the Node and Python packages.
    #[doc(hidden)]
    #[must_use]
    pub fn unique_in_task(self, task: &str, name: &str) -> Self {
        self.unique(format!("{task}:{name}"))
    }
}

/// A task that a broker has stored. Dropping it has no effect on the task.
pub struct Sent<R = ()> {
    group: Group,
    id: MessageId,
    result: PhantomData<fn() -> R>,
}

impl<R> Sent<R> {
    /// Returns the message id, with which any process can [look up](super::Tasks::status) or cancel the task.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Returns the task's status.
    ///
    /// # Errors
    ///
    /// As for [`Group::status`].
    pub async fn status(&self) -> Result<JobStatus, Error> {
        self.group.status(self.id).await
    }

    /// Waits for the task to end, for at most `timeout`, and returns its result.
    ///
    /// # Errors
    ///
    /// If the task ends without success or not in time, or its result cannot be read; see [`TaskError::kind`].
    pub async fn result(&self, timeout: Duration) -> Result<R, TaskError>
    where
        R: DeserializeOwned,
    {
        serde_json::from_slice(&self.group.task_result(self.id, timeout).await?).map_err(|error| {
            let message = format!("the result of the task {} is not the expected JSON: {error}", self.id);
            TaskError { kind: ErrorKind::InvalidReply, message, status: None }
        })
    }

    /// Cancels the task: no worker starts it, and a running handler is dropped within about a second.
    ///
    /// # Errors
    ///
    /// As for [`Topic::cancel`](crate::driver::Topic::cancel).
    pub async fn cancel(&self) -> Result<Cancellation, Error> {
        cancel(&self.group, self.id).await
    }
}

impl<R> Clone for Sent<R> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), ..*self }
    }
}

impl<R> fmt::Debug for Sent<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sent").field(&self.id).finish()
    }
}

pub(super) async fn cancel(group: &Group, id: MessageId) -> Result<Cancellation, Error> {
    let (topic, _) = group.names();
    topic.client().admin().try_cancel_job(topic.name(), id, None).await
}

impl Group {
    /// [`Sent::result`] as JSON. Only for the Node and Python packages.
    #[doc(hidden)]
    pub async fn task_result(&self, id: MessageId, timeout: Duration) -> Result<Bytes, TaskError> {
        let status = self.wait(id, timeout).await?;
        let (kind, fact) = match (status.state, &status.result) {
            (TrackedState::Done, Some(result)) => return Ok(result.clone()),
            (TrackedState::Done, None) => (
                ErrorKind::NotFound,
                "has succeeded, but its result was not stored; it must be JSON of up to 64 KiB".into(),
            ),
            (TrackedState::Dead, _) => (ErrorKind::Failed, "has failed".into()),
            (state, _) if state.is_final() => (ErrorKind::Failed, format!("has ended as {state}")),
            (TrackedState::Unknown, _) if !status.is_partial => {
                (ErrorKind::NoAnswer, "is unknown; its result may have expired, as the option `track` decides".into())
            }
            (state, _) => (ErrorKind::NoAnswer, format!("has not ended within {timeout:?}, and is {state}")),
        };
        let cause = status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let message = format!("the task {id} of {} {fact}{cause}", self.names().0.name());
        Err(TaskError { kind, message, status: Some(status.into()) })
    }
}

/// The error of [`Sent::result`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskError {
    kind: ErrorKind,
    message: String,
    status: Option<Box<JobStatus>>,
}

impl TaskError {
    /// Classifies the error. Any kind that is not listed here is that of a failed lookup.
    ///
    /// | Kind | Meaning |
    /// | --- | --- |
    /// | [`Failed`](ErrorKind::Failed) | The task is a dead letter, was cancelled or has expired. |
    /// | [`NoAnswer`](ErrorKind::NoAnswer) | The timeout has passed. The task may still run. |
    /// | [`NotFound`](ErrorKind::NotFound) | The task has succeeded, but its result was not JSON of up to 64 KiB. |
    /// | [`InvalidReply`](ErrorKind::InvalidReply) | The task has succeeded, but its result has another type. |
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the last status of a task that has no result.
    #[must_use]
    pub fn status(&self) -> Option<&JobStatus> {
        self.status.as_deref()
    }
}

impl From<Error> for TaskError {
    fn from(error: Error) -> Self {
        Self { kind: error.kind(), message: error.to_string(), status: None }
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl core::error::Error for TaskError {}
