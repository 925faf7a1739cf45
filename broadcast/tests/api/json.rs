//! Typed JSON channels.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_broadcast::{Channel, ErrorKind, Gap, HandlerResult, JsonHandler, Message, Outcome};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::delivery::setup;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Price {
    product: String,
    cents: u32,
}

fn apples(cents: u32) -> Price {
    Price { product: "apples".into(), cents }
}

/// Forwards each value, and the text of each gap.
struct Forward(mpsc::UnboundedSender<Result<Price, String>>);

impl JsonHandler<Price> for Forward {
    async fn on_message(&mut self, price: Price, _: Message) -> HandlerResult {
        self.0.send(Ok(price))?;
        Ok(Outcome::Done)
    }

    async fn on_gap(&mut self, gap: Gap) -> HandlerResult {
        self.0.send(Err(gap.to_string()))?;
        Ok(Outcome::Done)
    }
}

async fn record(channel: &Channel) -> (flota_broadcast::Subscription, mpsc::UnboundedReceiver<Message>) {
    let (sender, messages) = mpsc::unbounded_channel();
    let handler = move |message| {
        sender.send(message).unwrap();
        async { Ok(Outcome::Done) }
    };
    (channel.subscribe(handler).await.unwrap(), messages)
}

#[tokio::test(start_paused = true)]
async fn typed_and_untyped_handles_share_plain_json() {
    let (_, channel, _log, _guard) = setup().await;
    let (prices, (sender, mut values)) = (channel.json::<Price>(), mpsc::unbounded_channel());
    let _typed = prices.subscribe(Forward(sender)).await.unwrap();
    let (_untyped, mut messages) = record(&channel).await;
    prices.clone().publish(&apples(1)).await.unwrap();
    channel.publish(r#"{"cents": 2, "product": "apples", "added": "later"}"#).await.unwrap();

    assert_eq!([values.recv().await, values.recv().await], [Some(Ok(apples(1))), Some(Ok(apples(2)))]);
    assert_eq!(messages.recv().await.unwrap().text(), Ok(r#"{"product":"apples","cents":1}"#));
    assert_eq!(messages.recv().await.unwrap().json::<Price>().unwrap(), apples(2));
}

#[tokio::test(start_paused = true)]
async fn an_invalid_body_is_discarded_and_is_a_gap() {
    let (_, channel, log, _guard) = setup().await;
    let (sender, mut values) = mpsc::unbounded_channel();
    let subscription = channel.json().subscribe(Forward(sender)).await.unwrap();
    channel.publish(r#"{"product": "apples"}"#).await.unwrap();
    channel.publish_json(&apples(3)).await.unwrap();

    let gap = values.recv().await.unwrap().unwrap_err();
    assert!(gap.contains("not the expected JSON: missing field `cents`"), "{gap}");
    assert_eq!(values.recv().await, Some(Ok(apples(3))));
    let stats = subscription.stop().await;
    assert_eq!((stats.handled, stats.failed, stats.gaps, log.count("message discarded")), (1, 1, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_closure_defers_and_fails_like_any_handler() {
    let (_, channel, _log, _guard) = setup().await;
    let handler = |number: u32, message: Message| async move {
        match (number, message.deferrals()) {
            // The handler's own JSON error is no gap.
            (0, _) => Err(message.json::<Price>().unwrap_err().into()),
            (_, 0) => Ok(Outcome::Defer(Duration::from_secs(1))),
            _ => Ok(Outcome::Done),
        }
    };
    let numbers = channel.json::<u32>();
    let subscription = numbers.subscribe(handler).await.unwrap();
    for number in [0, 1] {
        numbers.publish(&number).await.unwrap();
    }
    let stats = subscription.until(|stats| stats.handled == 1).await;
    assert_eq!((stats.failed, stats.deferred, stats.gaps), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_value_that_cannot_be_serialized_is_not_published() {
    let (_, channel, _log, _guard) = setup().await;
    let (_subscription, mut messages) = record(&channel).await;
    let error = channel.json().publish(&BTreeMap::from([((1, 2), 3)])).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Encode);
    assert_eq!(error.to_string(), r#"cannot encode a message for "prices" as JSON: key must be a string"#);
    channel.publish_json("next").await.unwrap();
    assert_eq!(messages.recv().await.unwrap().json::<&str>().unwrap(), "next");
}
