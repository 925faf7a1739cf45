//! Pipelined sends from one task: the window behind `send_all`, and its streaming form.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};

use futures_core::Stream;

use super::{Client, Error, stored};
use crate::driver::inbox::Pipeline;
use crate::driver::message::{Completion, ToDriver};
use crate::driver::telemetry::BatchSpan;
use crate::op::{Op, Stored};

/// The unconfirmed messages that keep one nearby broker busy between replies.
const STREAM_PER_BROKER: usize = 256;
/// Enough for a broker that is a few milliseconds away. A stream takes fewer, because its caller may stop at a failure. So does
/// a channel, whose broker could otherwise trim messages before any subscriber has had a chance to read them.
const BULK_PER_BROKER: usize = 1024;

/// The results of a stream of messages, in the order in which they complete. Created by
/// [`Topic::send_stream`](super::topic::Topic::send_stream) and its equivalents for channels and list queues.
///
/// Each result comes with the tag `T` of its message. Messages are taken from the input only while you poll for results.
/// If you drop this value, the messages already submitted are still sent.
#[must_use = "nothing is sent until you poll for results"]
pub struct Sends<'a, T> {
    /// `None` after the input has ended or was stopped.
    input: Option<Box<Input<'a, T>>>,
    window: Window<T>,
}

type Input<'a, T> = dyn FnMut(&mut Context<'_>) -> Poll<Option<(T, Result<Op, Error>)>> + Send + 'a;

impl<'a, T> Sends<'a, T> {
    /// Sends the operation that `to_op` makes of each message.
    pub(super) fn new<M>(
        client: &Client,
        messages: impl Stream<Item = (T, M)> + Send + 'a,
        to_op: impl Fn(M) -> Result<Op, Error> + Send + 'a,
    ) -> Self {
        let mut messages = Box::pin(messages);
        let spans = client.spans.clone();
        let input = move |cx: &mut Context<'_>| {
            let mut next = messages.as_mut().poll_next(cx).map(|next| next.map(|(tag, message)| (tag, to_op(message))));
            if let (Some(spans), Poll::Ready(Some((_, Ok(op))))) = (&spans, &mut next) {
                spans.create(op);
            }
            next
        };
        Self { input: Some(Box::new(input)), window: Window::new(client, STREAM_PER_BROKER) }
    }

    /// Waits for the next result. Returns `None` once the input has ended and every message has its result. Cancel safe.
    pub async fn next(&mut self) -> Option<(T, Result<Stored, Error>)> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Drops the input, for example after a failure. The messages already taken from it still get their results.
    pub fn stop(&mut self) {
        self.input = None;
    }

    /// Returns the tags of the messages that were taken from the input and have no result yet, in no particular order.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &T> {
        self.window.tags()
    }
}

impl<T> Stream for Sends<'_, T> {
    type Item = (T, Result<Stored, Error>);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { input, window } = self.get_mut();
        window.poll_next(cx, |cx| {
            let next = input.as_mut().map_or(Poll::Ready(None), |input| input(cx));
            if matches!(next, Poll::Ready(None)) {
                *input = None;
            }
            next
        })
    }
}

// Tags are only moved, never pinned.
impl<T> Unpin for Sends<'_, T> {}

impl<T> fmt::Debug for Sends<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sends").field("unconfirmed", &self.unconfirmed().count()).finish_non_exhaustive()
    }
}

impl Client {
    /// Submits the operations in order, and returns their results in the same order.
    pub(super) async fn store_all(
        &self,
        ops: impl Iterator<Item = Result<Op, Error>>,
        is_channel: bool,
    ) -> Vec<Result<Stored, Error>> {
        let per_broker = if is_channel { STREAM_PER_BROKER } else { BULK_PER_BROKER };
        let Some(spans) = &self.spans else { return self.store_in_order(ops, per_broker).await };
        let mut span = BatchSpan::new(spans);
        let traced = |mut op: Result<Op, Error>| {
            op.iter_mut().for_each(|op| span.add(op));
            op
        };
        let results = self.store_in_order(ops.map(traced), per_broker).await;
        span.finish(&results);
        results
    }

    async fn store_in_order(
        &self,
        ops: impl Iterator<Item = Result<Op, Error>>,
        per_broker: usize,
    ) -> Vec<Result<Stored, Error>> {
        let (mut ops, mut window, mut results) = (ops.enumerate().fuse(), Window::new(self, per_broker), Vec::new());
        let mut delays_close = None;
        let mut poll_next = |cx: &mut Context<'_>| {
            let next = window.poll_next(cx, |_| Poll::Ready(ops.next()));
            if window.is_full || window.next.is_some() {
                delays_close.get_or_insert_with(|| self.inbox().push_with_ticket(ToDriver::Batch));
            }
            next
        };
        while let Some((index, result)) = poll_fn(&mut poll_next).await {
            if let Some(placeholder) = results.get_mut(index) {
                *placeholder = result;
            } else {
                results.resize(index, Err(Error::Stopped));
                results.push(result);
            }
        }
        results
    }
}

/// Limits the unconfirmed messages of one sender. Any result makes room, so a slow broker delays only its own messages.
struct Window<T> {
    client: Client,
    /// Each tag is paired with its message's size in bytes.
    pipeline: Pipeline<ToDriver, Completion, (T, usize)>,
    /// The message that waits for room in the client's backlog. Later messages wait behind it, to keep their order.
    next: Option<((T, usize), Op)>,
    /// The total size of the messages in `pipeline` and `next`.
    bytes: usize,
    max_bytes: usize,
    per_broker: usize,
    /// The limit on the number of messages, for the fleet as it was when the window last filled up.
    max_messages: usize,
    /// Set when a limit is reached, and cleared when a quarter of the window is free. Refilling in bursts lets many
    /// messages share a write.
    is_full: bool,
}

impl<T> Window<T> {
    fn new(client: &Client, per_broker: usize) -> Self {
        Self {
            client: client.clone(),
            pipeline: Pipeline::new(client.inbox()),
            next: None,
            bytes: 0,
            // The other half of the backlog is left to other senders.
            max_bytes: (client.inbox().limits().bytes / 2).max(1),
            per_broker,
            max_messages: max_messages(client, per_broker),
            is_full: false,
        }
    }

    fn tags(&self) -> impl Iterator<Item = &T> {
        self.pipeline.tags().chain(self.next.iter().map(|(tag, _)| tag)).map(|(tag, _)| tag)
    }

    /// Returns the next result, and fills the window from `input`, which is polled again after it has ended.
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        mut input: impl FnMut(&mut Context<'_>) -> Poll<Option<(T, Result<Op, Error>)>>,
    ) -> Poll<Option<(T, Result<Stored, Error>)>> {
        // Collected results come first, so that the caller can stop at a failure before more messages are sent.
        if let Some((tag, completion)) = self.pipeline.pop_collected() {
            return self.finish(tag, stored(Some(completion)));
        }
        // Each pass adds a message to the window, so `max_messages` bounds the loop.
        loop {
            if let Some(((_, bytes), _)) = self.next {
                let make = |op, ticket| ToDriver::Submit { op, ticket };
                if self.pipeline.poll_submit(cx, bytes, &mut self.next, make).is_pending() {
                    break;
                }
                if let Some((tag, _)) = self.next.take() {
                    return self.finish(tag, Err(Error::Stopped));
                }
            }
            if !self.has_room() {
                break;
            }
            match input(cx) {
                Poll::Ready(Some((tag, Ok(op)))) => {
                    self.bytes += op.weight();
                    self.next = Some(((tag, op.weight()), op));
                }
                Poll::Ready(Some((tag, Err(error)))) => return Poll::Ready(Some((tag, Err(error)))),
                Poll::Ready(None) if self.pipeline.len() == 0 => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        let (tag, completion) = core::task::ready!(self.pipeline.poll_result(cx));
        self.finish(tag, stored(Some(completion)))
    }

    fn has_room(&mut self) -> bool {
        let messages = self.pipeline.len();
        if self.is_full {
            let has_quarter_free = |used: usize, max: usize| used <= max - max.div_ceil(4);
            self.is_full =
                !has_quarter_free(messages, self.max_messages) || !has_quarter_free(self.bytes, self.max_bytes);
        } else if messages >= self.max_messages || self.bytes >= self.max_bytes {
            self.max_messages = max_messages(&self.client, self.per_broker);
            self.is_full = messages >= self.max_messages || self.bytes >= self.max_bytes;
        }
        !self.is_full
    }

    fn finish(
        &mut self,
        (tag, bytes): (T, usize),
        result: Result<Stored, Error>,
    ) -> Poll<Option<(T, Result<Stored, Error>)>> {
        self.bytes -= bytes;
        Poll::Ready(Some((tag, result)))
    }
}

/// `per_broker` for each ready broker, and at most half of the client's backlog.
fn max_messages(client: &Client, per_broker: usize) -> usize {
    let ready = client.fleet().iter().filter(|broker| broker.ready).count();
    (per_broker * ready.max(1)).min(client.inbox().limits().ops / 2).max(1)
}
