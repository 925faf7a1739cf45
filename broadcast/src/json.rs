//! Typed JSON messages (feature `serde`).

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, DeserializeOwned};
use serde::ser::Serialize;

use crate::delivery::Undecodable;
use crate::{Channel, Error, ErrorKind, Gap, Handler, HandlerResult, Message, Outcome, Subscription};

impl Channel {
    /// Returns a handle of this channel that publishes and receives values of `T` as JSON. Needs the feature `serde`.
    #[must_use]
    pub fn json<T>(&self) -> JsonChannel<T> {
        JsonChannel { channel: self.clone(), values: PhantomData }
    }

    /// Publishes `value` as JSON. Needs the feature `serde`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Encode`] if `value` cannot be serialized; otherwise as for [`publish`](Self::publish).
    pub async fn publish_json<T: Serialize + ?Sized>(&self, value: &T) -> Result<(), Error> {
        let body = serde_json::to_vec(value).map_err(|error| {
            Error::new(
                ErrorKind::Encode,
                format_args!("cannot encode a message for {:?} as JSON: {error}", self.name()),
            )
        })?;
        self.publish(body).await
    }
}

impl Message {
    /// Deserializes the body from JSON. Needs the feature `serde`.
    ///
    /// # Errors
    ///
    /// If the body is not a valid `T`.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(self.body())
    }
}

/// A channel whose messages are values of `T`. Created by [`Channel::json`], and cheap to clone.
///
/// A body is plain JSON, so untyped handles and other languages can share the channel.
///
/// ```
/// use flota_broadcast::{Message, Outcome};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Price { product: String, cents: u32 }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), flota_broadcast::Error> {
/// let broker = flota_broadcast::connect("memory://").await?;
/// let prices = broker.channel("prices").await?.json::<Price>();
/// let print = |price: Price, _: Message| async move {
///     println!("{} costs {}", price.product, price.cents);
///     Ok(Outcome::Done)
/// };
/// let subscription = prices.subscribe(print).await?;
/// prices.publish(&Price { product: "apples".into(), cents: 40 }).await?;
/// subscription.until(|stats| stats.handled == 1).await;
/// # Ok(())
/// # }
/// ```
pub struct JsonChannel<T> {
    channel: Channel,
    values: PhantomData<fn(T) -> T>,
}

impl<T> JsonChannel<T> {
    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.channel.name()
    }

    /// Like [`Channel::publish`], but serializes `value` first.
    ///
    /// # Errors
    ///
    /// As for [`Channel::publish_json`].
    pub async fn publish(&self, value: &T) -> Result<(), Error>
    where
        T: Serialize,
    {
        self.channel.publish_json(value).await
    }

    /// Like [`Channel::subscribe`], but deserializes each body first.
    ///
    /// A body that is not a valid `T` is logged, discarded and counted as [failed](crate::Stats::failed). The handler has
    /// then missed a message, so it gets a gap. To skip such bodies instead, use a [`Handler`] with [`Message::json`].
    ///
    /// # Errors
    ///
    /// As for [`Channel::subscribe`].
    pub async fn subscribe(&self, handler: impl JsonHandler<T>) -> Result<Subscription, Error>
    where
        T: DeserializeOwned + 'static,
    {
        self.channel.subscribe(Decoder { handler, values: PhantomData }).await
    }
}

impl<T> Clone for JsonChannel<T> {
    fn clone(&self) -> Self {
        self.channel.json()
    }
}

impl<T> fmt::Debug for JsonChannel<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JsonChannel").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// Receives the values and gaps of a [`JsonChannel`], under the same rules as a [`Handler`].
///
/// A closure such as `|value: T, message: Message| async move { Ok(Outcome::Done) }` is a handler too. Its gaps are only
/// logged and counted.
pub trait JsonHandler<T>: Send + 'static {
    /// Handles one value, as [`Handler::on_message`] does. A deferred message is deserialized again.
    fn on_message(&mut self, value: T, message: Message) -> impl Future<Output = HandlerResult> + Send;

    /// Handles the notice that messages may have been missed, as [`Handler::on_gap`] does.
    fn on_gap(&mut self, gap: Gap) -> impl Future<Output = HandlerResult> + Send;
}

impl<T, F, R> JsonHandler<T> for F
where
    F: FnMut(T, Message) -> R + Send + 'static,
    R: Future<Output = HandlerResult> + Send,
{
    fn on_message(&mut self, value: T, message: Message) -> impl Future<Output = HandlerResult> + Send {
        self(value, message)
    }

    fn on_gap(&mut self, _: Gap) -> impl Future<Output = HandlerResult> + Send {
        std::future::ready(Ok(Outcome::Done))
    }
}

struct Decoder<T, H> {
    handler: H,
    values: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned + 'static, H: JsonHandler<T>> Handler for Decoder<T, H> {
    fn on_message(&mut self, message: Message) -> impl Future<Output = HandlerResult> + Send {
        let call = message.json().map(|value| self.handler.on_message(value, message));
        async { call.map_err(|error| Undecodable(format!("the body is not the expected JSON: {error}")))?.await }
    }

    fn on_gap(&mut self, gap: Gap) -> impl Future<Output = HandlerResult> + Send {
        self.handler.on_gap(gap)
    }
}
