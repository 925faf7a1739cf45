//! Values as JSON: sent as bodies, and handed to handlers. With the feature `serde`.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};

use serde::de::{Deserialize, DeserializeOwned};
use serde::ser::Serialize;

use super::Error;
use super::group::Group;
use super::job::Job;
use super::run::{Each, Run};
use super::topic::Topic;
use super::verdict::{IntoVerdict, Reject};
use crate::op::{Stored, Verdict};
use crate::topic::Message;

impl Message {
    /// A message whose body is this value as JSON. It has no header that says so: the readers of a topic know what is in
    /// it, and each header costs room on the broker. Add one with [`header`](Self::header) where they do not.
    ///
    /// # Errors
    ///
    /// What the value's `Serialize` says, such as a map whose keys are no texts.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        serde_json::to_vec(value).map(Self::new)
    }
}

impl Topic {
    /// Sends a value as JSON; [`Message::json`] is for a message that has more than a body.
    ///
    /// # Errors
    ///
    /// Why it is not known to be stored; [`Error::Encode`] if the value has no JSON.
    pub async fn send_json<T: Serialize + ?Sized>(&self, value: &T) -> Result<Stored, Error> {
        let message = Message::json(value).map_err(|error| Error::Encode(error.to_string()))?;
        self.send(message).await
    }
}

impl Job {
    /// The body's value, read as JSON.
    ///
    /// # Errors
    ///
    /// A [`Reject`] with the decoder's words: returned from a handler by `?` it makes the message a dead letter, with its
    /// body as it is, because no retry would help.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job};
    /// #[derive(serde::Deserialize)]
    /// struct Order { apples: u32 }
    /// # async fn ship(_: u32) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let shipping = client.topic("orders").group("shipping");
    /// shipping.run(|job: Job| async move {
    ///     let order: Order = job.json()?;
    ///     ship(order.apples).await?; // a retry
    ///     Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Reject> {
        serde_json::from_slice(self.body())
            .map_err(|error| Reject(format!("the body is not the JSON expected: {error}")))
    }
}

impl Group {
    /// As [`run`](Self::run), with the body's value read as JSON. A message whose body is something else becomes a dead
    /// letter, with its bytes and the decoder's words, and no handler sees it. So the handler may have any type of error.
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
}

/// A handler of [`Group::run_json`], or the reason why it was not called.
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
