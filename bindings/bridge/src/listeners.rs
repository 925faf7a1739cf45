//! Broadcast listeners. The host asks for each batch, so a slow one leaves its messages on the brokers.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt;

use crate::events::{Events, Kind};
use crate::options::Fields;
use crate::runners::text_headers;
use crate::{Bridge, Destination, Failure, Token, lock};

/// The most messages that one read moves from the listener's buffer to the host.
const BATCH: usize = 64;

/// A subscription to a channel. Create it empty, and pass it to [`Bridge::subscribe`].
#[derive(Clone, Default)]
pub struct Listener(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    listener: Option<flota_tokio::Listener>,
    reader: Option<Waker>,
    /// The counters at the time of closing.
    closed_with: Option<[u64; 3]>,
}

impl Listener {
    /// Returns the lag, the gaps and the dropped messages.
    pub fn counters(&self) -> [u64; 3] {
        let state = lock(&self.0);
        let open = state.listener.as_ref().map(|listener| [listener.lag(), listener.gaps(), listener.dropped()]);
        open.or(state.closed_with).unwrap_or_default()
    }

    /// Unsubscribes, and ends a read that waits.
    pub fn close(&self) {
        let closed = State { closed_with: Some(self.counters()), ..State::default() };
        let state = std::mem::replace(&mut *lock(&self.0), closed);
        state.reader.into_iter().for_each(Waker::wake);
    }

    /// Resolves to `false` if the subscription has ended.
    fn poll_batch(&self, cx: &mut Context<'_>, events: &Events, token: Token) -> Poll<bool> {
        let state = &mut *lock(&self.0);
        let Some(listener) = &mut state.listener else { return Poll::Ready(false) };
        state.reader = Some(cx.waker().clone());
        for taken in 0..BATCH {
            let message = match listener.poll_next_unpin(cx) {
                Poll::Ready(Some(message)) => message,
                Poll::Pending if taken == 0 => return Poll::Pending,
                _ => return Poll::Ready(taken > 0),
            };
            let details = (message.id(), message.key().map(String::from_utf8_lossy), text_headers(message.headers()));
            events.push(Kind::Item, token, details, message.body());
        }
        Poll::Ready(true)
    }
}

impl Bridge {
    /// Subscribes `listener`, which receives every message that is published after this has resolved.
    pub fn subscribe(&self, channel: &Destination, listener: &Listener, options: &str) -> Result<Token, Failure> {
        Fields::read(self.shared.dialect, options, |fields| {
            fields.of_host("signal");
            Ok(())
        })?;
        let (channel, listener) = (channel.channel()?.clone(), listener.clone());
        self.request(async move |shared| {
            let subscribed = channel.subscribe().await.map_err(|error| shared.failure(&error))?;
            let mut state = lock(&listener.0);
            state.listener = state.closed_with.is_none().then_some(subscribed);
            Ok(())
        })
    }

    /// Waits for messages, which come as [`Kind::Item`] with `[id, key, headers]`. Resolves to `false` if no more will come.
    /// A listener can have one read at a time.
    pub fn read(&self, listener: &Listener) -> Result<Token, Failure> {
        let (shared, token, listener) = (Arc::clone(&self.shared), self.shared.token(), listener.clone());
        self.request_as(token, poll_fn(move |cx| listener.poll_batch(cx, &shared.events, token).map(Ok)))
    }
}
