//! The application's side of a subscription.

use std::fmt;
use std::str::Utf8Error;
use std::time::Duration;

use bytes::Bytes;

/// The result of a [`Handler`]. An error discards the message, which is counted and logged.
pub type HandlerResult = Result<Outcome, Box<dyn std::error::Error + Send + Sync>>;

/// The successful result of a [`Handler`].
///
/// Broadcast has no retry queues and no dead letters, so a handler cannot ask for them:
///
/// ```compile_fail,E0599
/// let outcome = flota_broadcast::Outcome::Retry;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// Continue with the next message.
    Done,
    /// Call the handler with the same message again after this delay. Later messages wait; other subscribers do not.
    Defer(Duration),
}

/// Receives the messages and gaps of one subscription. Calls never overlap.
///
/// A closure such as `|message: Message| async move { Ok(Outcome::Done) }` is a handler too. Its gaps are only logged and
/// [counted](crate::Stats::gaps), so implement this trait if you keep state that depends on every message.
pub trait Handler: Send + 'static {
    /// Handles one message. After an error, a panic or a [timeout](crate::Options::handler_timeout), the message is
    /// discarded and the subscription continues.
    fn on_message(&mut self, message: Message) -> impl Future<Output = HandlerResult> + Send;

    /// Handles the notice that messages may have been missed: clear or reload the state that depends on them.
    ///
    /// After an outage, this is called once the subscription is live again, so nothing is missed during the reload. A gap is
    /// never discarded: after a failure, this is called again every second, and messages wait until it succeeds.
    fn on_gap(&mut self, gap: Gap) -> impl Future<Output = HandlerResult> + Send;
}

impl<F, R> Handler for F
where
    F: FnMut(Message) -> R + Send + 'static,
    R: Future<Output = HandlerResult> + Send,
{
    fn on_message(&mut self, message: Message) -> impl Future<Output = HandlerResult> + Send {
        self(message)
    }

    async fn on_gap(&mut self, _: Gap) -> HandlerResult {
        Ok(Outcome::Done)
    }
}

/// A received message. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Message {
    body: Bytes,
    deferrals: u32,
}

impl Message {
    pub(crate) fn new(body: Bytes, deferrals: u32) -> Self {
        Self { body, deferrals }
    }

    /// Returns the body exactly as it was published.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Returns the body as a string.
    ///
    /// # Errors
    ///
    /// If the body is not UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        str::from_utf8(&self.body)
    }

    /// Returns how often the handler has [deferred](Outcome::Defer) this message. Use it to back off or to give up.
    #[must_use]
    pub fn deferrals(&self) -> u32 {
        self.deferrals
    }
}

/// The notice that a subscriber may have missed messages. `Display` gives the cause; its wording may change.
#[derive(Clone, Debug)]
pub struct Gap {
    cause: String,
}

impl Gap {
    pub(crate) fn new(cause: String) -> Self {
        Self { cause }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}
