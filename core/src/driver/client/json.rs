//! JSON helpers for topics, channels and services (feature `serde`).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::{self, Display};
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};

use serde::de::{Deserialize, DeserializeOwned};
use serde::ser::Serialize;

use super::Error;
use super::broadcast::{Broadcast, Published};
use super::group::Group;
use super::job::Job;
use super::run::capacity::Handlers;
use super::run::{Each, Run, Spawned};
use super::service::{Request, Service};
use super::topic::Topic;
use super::verdict::{IntoVerdict, Reject, failed};
use crate::call::{Answer, Content};
use crate::op::{Stored, Verdict};
use crate::topic::Message;

impl Message {
    /// Creates a message whose body is `value` serialized as JSON.
    ///
    /// No content type header is added, because consumers usually know a topic's format and each header uses broker
    /// memory. Add one with [`header`](Self::header) if you need it.
    ///
    /// # Errors
    ///
    /// If `value` cannot be serialized, for example a map whose keys are not strings.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        serde_json::to_vec(value).map(Self::new)
    }
}

impl Topic {
    /// Sends `value` as JSON, without a [key](Self::send_json_with_key). To add headers, pass [`Message::json`] to
    /// [`send`](Self::send).
    ///
    /// # Errors
    ///
    /// [`Error::Encode`] if `value` cannot be serialized; otherwise as for [`send`](Self::send).
    pub async fn send_json<T: Serialize + ?Sized>(&self, value: &T) -> Result<Stored, Error> {
        self.send(Message::json(value).map_err(encode_error)?).await
    }

    /// Sends `value` as JSON with a [key](Message::key), which ordering and [`debounce`](Self::debounce) need.
    ///
    /// # Errors
    ///
    /// As for [`send_json`](Self::send_json).
    pub async fn send_json_with_key<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<Stored, Error> {
        self.send(Message::json(value).map_err(encode_error)?.key_str(key)).await
    }
}

impl Job {
    /// Deserializes the body from JSON.
    ///
    /// ```
    /// # use flota_core::driver::{HandlerResult, Job};
    /// #[derive(serde::Deserialize)]
    /// struct Purchase { apples: u32 }
    ///
    /// # async fn ship(_: u32) -> Result<(), std::io::Error> { Ok(()) }
    /// async fn handle(job: Job) -> HandlerResult {
    ///     let purchase: Purchase = job.json()?; // invalid JSON: dead-lettered
    ///     ship(purchase.apples).await?; // any other error: retried
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's message. A handler that returns it with `?` dead-letters the message with its
    /// body unchanged, because a retry would decode the same bytes.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        decode("body", self.body())
    }
}

impl Group {
    /// Like [`run`](Self::run), but deserializes each body from JSON first.
    ///
    /// If a body is not a valid `T`, the handler is not called, and the message is dead-lettered with its body and the
    /// decoder's message. This works with any handler error type.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job};
    /// #[derive(serde::Deserialize)]
    /// struct Order { apples: u32 }
    /// # async fn ship(_: u32) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let shipping = client.topic("orders").group("shipping");
    /// shipping.run_json(|order: Order, _: Job| ship(order.apples)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run_json<T, H, F>(&self, mut handler: H) -> Run<Each<impl FnMut(Job) -> Typed<F> + use<T, H, F>>, Typed<F>>
    where
        T: DeserializeOwned,
        H: FnMut(T, Job) -> F,
        F: Future<Output: IntoVerdict>,
    {
        Run::new(
            self.run_plan(),
            Each(move |job: Job| match job.json() {
                Ok(value) => Typed(Ok(Box::pin(handler(value, job)))),
                Err(reject) => Typed(Err(reject)),
            }),
        )
    }

    /// Like [`run_blocking`](Self::run_blocking), but deserializes each body first, as [`run_json`](Self::run_json) does.
    pub fn run_blocking_json<T, H, R>(
        &self,
        handler: H,
    ) -> Run<Each<impl FnMut(Job) -> Spawned + use<T, H, R>>, Spawned>
    where
        T: DeserializeOwned,
        H: Fn(T, Job) -> R + Send + Sync + 'static,
        R: IntoVerdict,
    {
        self.run_blocking(move |job: Job| match job.json() {
            Ok(value) => handler(value, job).into_verdict(),
            Err(reject) => failed(&reject),
        })
    }
}

/// The future of one [`Group::run_json`] handler. It appears only in that method's return type.
#[derive(Debug)]
pub struct Typed<F>(Result<Pin<Box<F>>, Reject>);

impl<F: Future<Output: IntoVerdict>> Future for Typed<F> {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        match &mut self.0 {
            Ok(handler) => handler.as_mut().poll(cx).map(IntoVerdict::into_verdict),
            Err(Reject(why)) => Poll::Ready(Verdict::Reject { reason: why.as_str().into() }),
        }
    }
}

impl Broadcast {
    /// Publishes `value` as JSON. To add a key or headers, pass [`Message::json`] to [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// [`Error::Encode`] if `value` cannot be serialized; otherwise as for [`publish`](Self::publish).
    pub async fn publish_json<T: Serialize + ?Sized>(&self, value: &T) -> Result<Stored, Error> {
        self.publish(Message::json(value).map_err(encode_error)?).await
    }
}

impl Published {
    /// Deserializes the body from JSON.
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's message. Here it is an ordinary error: channels have no dead letters.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        decode("body", self.body())
    }
}

impl Content {
    /// Serializes `value` as JSON, with the content type `application/json`.
    ///
    /// # Errors
    ///
    /// If `value` cannot be serialized, for example a map whose keys are not strings.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        Ok(Self { body: serde_json::to_string(value)?, content_type: Some("application/json".into()) })
    }
}

impl Request {
    /// Deserializes the body from JSON. The content type is not checked, because many callers omit it.
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's message. If the handler returns it, the caller receives that message.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        decode("request", self.bytes())
    }
}

impl Service {
    /// Like [`call`](Self::call), but sends `request` as `application/json` and deserializes the reply.
    ///
    /// ```
    /// # use flota_core::driver::{CallJsonError, Client};
    /// # async fn example(client: Client) -> Result<(), CallJsonError> {
    /// let total: i64 = client.service("sum").call_json(&[1, 2, 3]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`CallJsonError::Call`] if the call fails, or [`CallJsonError::Decode`] if the reply is not a valid `R`.
    pub async fn call_json<T, R>(&self, request: &T) -> Result<R, CallJsonError>
    where
        T: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let answer = self.call(Content::json(request).map_err(encode_error)?).await?;
        serde_json::from_str(&answer.content.body)
            .map_err(|error| CallJsonError::Decode { reason: error.to_string(), answer: Box::new(answer) })
    }

    /// Like [`serve`](Self::serve), but deserializes each request and sends the handler's value as `application/json`.
    ///
    /// If a request is not a valid `T`, the handler is not called, and the caller receives the decoder's message as
    /// [`CallError::Failed`](crate::call::CallError::Failed).
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, HandlerResult, Request};
    /// async fn sum(numbers: Vec<i64>, _: Request) -> HandlerResult<i64> {
    ///     Ok(numbers.iter().sum())
    /// }
    ///
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// client.service("sum").serve_json(sum).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn serve_json<T, R, E, H, F>(
        &self,
        mut handler: H,
    ) -> Run<Each<impl FnMut(Job) -> AnsweringJson<F> + use<T, R, E, H, F>>, AnsweringJson<F>>
    where
        T: DeserializeOwned,
        R: Serialize,
        E: Display + 'static,
        H: FnMut(T, Request) -> F,
        F: Future<Output = Result<R, E>>,
    {
        Run::new(
            self.plan(Handlers::for_run),
            Each(move |job: Job| {
                let request = Request::new(job);
                AnsweringJson(request.json().map(|value| Box::pin(handler(value, request))))
            }),
        )
    }
}

/// The future of one [`Service::serve_json`] handler. It appears only in that method's return type.
#[derive(Debug)]
pub struct AnsweringJson<F>(Result<Pin<Box<F>>, Reject>);

impl<R: Serialize, E: Display + 'static, F: Future<Output = Result<R, E>>> Future for AnsweringJson<F> {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        match &mut self.0 {
            Ok(handler) => handler.as_mut().poll(cx).map(|result| match result.map(|value| Content::json(&value)) {
                Ok(Ok(content)) => Verdict::Answer(content),
                Ok(Err(error)) => failed(&format!("cannot encode the reply as JSON: {error}")),
                Err(error) => failed(&error),
            }),
            Err(reject) => Poll::Ready(failed(reject)),
        }
    }
}

/// The error of [`Service::call_json`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallJsonError {
    /// The request could not be serialized ([`Error::Encode`]), or the call failed as [`Service::call`] does.
    Call(Error),
    /// The server handled the request, but its reply is not JSON of the expected type.
    #[non_exhaustive]
    Decode {
        /// The decoder's message.
        reason: String,
        /// The reply as it was received.
        answer: Box<Answer>,
    },
}

impl Display for CallJsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(error) => error.fmt(f),
            Self::Decode { reason, .. } => write!(f, "the reply is not the expected JSON: {reason}"),
        }
    }
}

impl core::error::Error for CallJsonError {}

impl From<Error> for CallJsonError {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

fn encode_error(error: serde_json::Error) -> Error {
    Error::Encode(error.to_string())
}

fn decode<'a, T: Deserialize<'a>>(part: &str, json: &'a [u8]) -> Result<T, Reject> {
    serde_json::from_slice(json).map_err(|error| Reject(format!("the {part} is not the expected JSON: {error}")))
}
