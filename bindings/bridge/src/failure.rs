//! The errors that a host receives.

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flota_tokio::{Error, ErrorKind, TaskError};
use serde::{Serialize, Serializer};

use crate::Dialect;

/// An error for the host. Its JSON is `[code, message, may have taken effect]`.
///
/// The code is that of an [`ErrorKind`], `system` if the operating system has refused a resource, or `internal` after a panic.
#[derive(Debug)]
pub struct Failure {
    code: &'static str,
    message: String,
    may_have_taken_effect: bool,
}

impl Failure {
    /// A wrong argument or option.
    pub fn invalid(message: impl Display) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    /// A missing resource, such as a port or a thread.
    pub fn system(message: impl Display) -> Self {
        Self { code: "system", message: message.to_string(), may_have_taken_effect: false }
    }

    /// Runs `action`, and turns a panic into an error. A host wraps each of its calls in this.
    pub fn catch<T>(action: impl FnOnce() -> Result<T, Self>) -> Result<T, Self> {
        catch_unwind(AssertUnwindSafe(action)).unwrap_or_else(|payload| Err(Self::panicked(&*payload)))
    }

    /// Returns the same JSON as in an event.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a tuple of plain values")
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { code: kind.code(), message: message.to_string(), may_have_taken_effect: false }
    }

    pub(crate) fn closed() -> Self {
        Self::new(ErrorKind::Closed, "the client is closed")
    }

    pub(crate) fn ambiguous(message: String) -> Self {
        Self { code: ErrorKind::Ambiguous.code(), message, may_have_taken_effect: true }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn of(error: &Error, message: String) -> Self {
        Self { code: error.kind().code(), message, may_have_taken_effect: error.may_have_taken_effect() }
    }

    /// The message of a task that has no result may quote its handler, and so is not translated.
    pub(crate) fn of_task(error: &TaskError, dialect: Dialect) -> Self {
        let (message, may_have_taken_effect) = (error.to_string(), error.status().is_some());
        let message = if may_have_taken_effect { message } else { dialect.translate(&message) };
        Self { code: error.kind().code(), message, may_have_taken_effect }
    }

    pub(crate) fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<&str>().copied().or(payload.downcast_ref::<String>().map(String::as_str));
        let message = format!("internal error in Flota: {}; please report it", text.unwrap_or("no details"));
        Self { code: "internal", message, may_have_taken_effect: true }
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.code, &self.message, self.may_have_taken_effect).serialize(serializer)
    }
}
