//! A subscriber that lets a test read what its handler saw.

use flota_broadcast::{Bytes, Channel, Gap, Handler, HandlerResult, Message, Outcome, Subscription};
use tokio::sync::mpsc;

use crate::rig::soon;

#[derive(Debug, PartialEq)]
pub(crate) enum Seen {
    Message(Bytes),
    Gap,
}

pub(crate) struct Recorder {
    pub(crate) subscription: Subscription,
    seen: mpsc::Receiver<Seen>,
}

struct Forward(mpsc::Sender<Seen>);

impl Handler for Forward {
    async fn on_message(&mut self, message: Message) -> HandlerResult {
        self.0.send(Seen::Message(Bytes::copy_from_slice(message.body()))).await?;
        Ok(Outcome::Done)
    }

    async fn on_gap(&mut self, gap: Gap) -> HandlerResult {
        println!("gap: {gap}");
        self.0.send(Seen::Gap).await?;
        Ok(Outcome::Done)
    }
}

impl Recorder {
    pub(crate) async fn subscribe(channel: &Channel) -> Self {
        Self::with_capacity(channel, 100_000).await
    }

    /// Subscribes with a handler that blocks on its second message until the test reads.
    pub(crate) async fn stalled(channel: &Channel) -> Self {
        Self::with_capacity(channel, 1).await
    }

    async fn with_capacity(channel: &Channel, capacity: usize) -> Self {
        let (sender, seen) = mpsc::channel(capacity);
        Self { subscription: channel.subscribe(Forward(sender)).await.unwrap(), seen }
    }

    pub(crate) async fn next(&mut self) -> Seen {
        soon("the handler is called", self.seen.recv()).await.unwrap()
    }

    /// Requires exactly these messages next, without a gap.
    pub(crate) async fn expect(&mut self, bodies: impl IntoIterator<Item = impl Into<Bytes>>) {
        for body in bodies {
            assert_eq!(self.next().await, Seen::Message(body.into()));
        }
    }

    /// Requires a message next, after any number of gaps.
    pub(crate) async fn expect_after_gaps(&mut self, body: &'static str) {
        let mut seen = self.next().await;
        while seen == Seen::Gap {
            seen = self.next().await;
        }
        assert_eq!(seen, Seen::Message(body.into()));
    }

    pub(crate) async fn until_connected(&self, connected: bool) {
        soon(&format!("connected is {connected}"), self.subscription.until(|stats| stats.connected == connected)).await;
    }
}
