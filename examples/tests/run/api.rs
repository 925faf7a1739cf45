//! The convenience API, end to end: borrowed strings, JSON helpers, and rejections through `anyhow`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use flota_sim::embedded::client;
use flota_tokio::{
    Batch, BrokerId, CallError, CallJsonError, Client, Command, Content, DeadLetter, Error, Fence, HandlerResult, Job,
    Letters, Mail, Message, Order, Reject, Request, Stats,
};
use serde::{Deserialize, Serialize};

const NOT_UTF8: &[u8] = b"\xff";
const SOON: Duration = Duration::from_millis(10);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Price {
    cents: u32,
}

/// A value that JSON cannot represent: its keys are not strings.
fn unencodable() -> BTreeMap<(u8, u8), u8> {
    BTreeMap::from([((1, 2), 3)])
}

/// Waits until `topic` has at least `count` dead letters.
pub(crate) async fn dead_letters(client: &Client, topic: &str, count: usize) -> Vec<DeadLetter> {
    for _ in 0..10_000 {
        let letters = client.admin().dead_letters(topic, Letters::all()).await.unwrap();
        if letters.len() >= count {
            return letters;
        }
        tokio::time::sleep(SOON).await;
    }
    panic!("topic {topic} never had {count} dead letters");
}

/// The error text that the server sent to the caller.
fn server_error(error: CallJsonError) -> String {
    match error {
        CallJsonError::Call(Error::Call(CallError::Failed(failed))) => failed.error,
        other => panic!("expected a server error, got {other:?}"),
    }
}

#[tokio::test]
async fn borrowed_strings_are_sent_and_read_back() {
    let client = client().await.unwrap();
    let line = String::from("customer-42 äpfel shop");
    let [key, body, source] = line.split(' ').collect::<Vec<_>>()[..] else { unreachable!() };
    let orders = client.topic("orders");
    orders.send_text(body).await.unwrap();
    orders.send(Message::text(body).key_str(key).header_str("source", source)).await.unwrap();

    let mut jobs = orders.group("billing").subscribe().await.unwrap();
    let job = jobs.next().await.unwrap();
    assert_eq!((job.text(), job.key_str()), (Ok("äpfel"), None));
    let job = jobs.next().await.unwrap();
    assert_eq!((job.text(), job.key_str(), job.header_str("source")), (Ok("äpfel"), Some("customer-42"), Some("shop")));
}

#[tokio::test]
async fn a_channel_carries_text_and_json() {
    let client = client().await.unwrap();
    let prices = client.broadcast("prices");
    let mut listener = prices.subscribe().await.unwrap();
    prices.publish_text(&String::from("closed")).await.unwrap();
    prices.publish_json(&Price { cents: 499 }).await.unwrap();
    prices.publish(Message::new(NOT_UTF8).key_str("apple").header_str("source", "shop")).await.unwrap();
    assert!(matches!(prices.publish_json(&unencodable()).await, Err(Error::Encode(_))));

    let message = listener.next().await.unwrap();
    assert_eq!(message.text(), Ok("closed"));
    assert!(message.json::<Price>().unwrap_err().to_string().contains("line 1 column 1"));
    assert_eq!(listener.next().await.unwrap().json(), Ok(Price { cents: 499 }));
    let message = listener.next().await.unwrap();
    assert!(message.text().unwrap_err().to_string().starts_with("the body is not UTF-8"));
    assert_eq!((message.key_str(), message.header_str("source")), (Some("apple"), Some("shop")));
}

#[tokio::test]
async fn json_calls_return_values_and_name_each_failure() {
    async fn double(price: Price, _: Request) -> HandlerResult<Price> {
        Ok(Price { cents: price.cents.checked_mul(2).ok_or("too expensive")? })
    }
    let client = client().await.unwrap();
    let service = client.service("double");
    tokio::spawn(service.serve_json(double));

    assert_eq!(service.call_json(&Price { cents: 2 }).await, Ok(Price { cents: 4 }));
    let answer = service.call(r#"{"cents":3}"#).await.unwrap();
    assert_eq!(
        answer.content,
        Content { body: r#"{"cents":6}"#.into(), content_type: Some("application/json".into()) }
    );

    let error = service.call_json::<_, Price>(&Price { cents: u32::MAX }).await.unwrap_err();
    assert_eq!(server_error(error), "too expensive");
    let error = server_error(service.call_json::<_, Price>(&BTreeMap::from([("euros", 1)])).await.unwrap_err());
    assert!(error.starts_with("the request is not") && error.contains("missing field `cents`"), "{error}");
    let error = service.call_json::<_, Price>(&unencodable()).await.unwrap_err();
    assert!(matches!(error, CallJsonError::Call(Error::Encode(_))), "{error:?}");

    let error = service.call_json::<_, String>(&Price { cents: 2 }).await.unwrap_err();
    assert!(error.to_string().starts_with("the reply is not the expected JSON: invalid type"), "{error}");
    assert!(matches!(error, CallJsonError::Decode { answer, .. } if answer.content.body == r#"{"cents":4}"#));
}

#[tokio::test]
async fn a_reply_that_cannot_be_encoded_fails_the_call() {
    let client = client().await.unwrap();
    let service = client.service("grid");
    tokio::spawn(service.serve_json(|(): (), _| async { anyhow::Ok(unencodable()) }));
    let error = server_error(service.call_json::<_, ()>(&()).await.unwrap_err());
    assert_eq!(error, "cannot encode the reply as JSON: key must be a string");
}

#[tokio::test]
async fn a_plain_server_reads_json_requests() {
    let client = client().await.unwrap();
    let service = client.service("describe");
    tokio::spawn(service.serve(|request: Request| async move {
        let price: Price = request.json().context("reading the price")?;
        anyhow::Ok(Content::json(&(price.cents, request.content_type()))?)
    }));
    assert_eq!(service.call_json(&Price { cents: 7 }).await, Ok((7, String::from("application/json"))));
    let error = server_error(service.call_json::<_, ()>("seven").await.unwrap_err());
    assert!(error.starts_with("reading the price: the request is not"), "{error}");
}

fn check(job: &Job) -> anyhow::Result<()> {
    job.text()?;
    match job.json::<Price>().context("reading the price")?.cents {
        0 => bail!(Reject::new("free of charge")),
        _ => bail!("the database is down"),
    }
}

#[tokio::test]
async fn every_group_runner_honours_rejections_through_anyhow() {
    let client = client().await.unwrap();
    let prices = client.topic("prices");
    let cases: [(&[u8], u32, &str); 4] = [
        (NOT_UTF8, 1, "the body is not UTF-8"),
        (b"seven", 1, "reading the price: the body is not"),
        (br#"{"cents":0}"#, 1, "free of charge"),
        (br#"{"cents":7}"#, 2, "the database is down"),
    ];
    for (body, ..) in cases {
        prices.send(body).await.unwrap();
    }
    let group = |name| prices.group(name).max_deliveries(2).retry(SOON, SOON);
    tokio::spawn(group("run").run(|job| async move { check(&job) }));
    tokio::spawn(group("run_on").run_on(|task| drop(tokio::spawn(task)), |job| async move { check(&job) }));
    tokio::spawn(group("batch").run_batch(1, SOON, |batch: Batch| async move { check(&batch[0]) }));
    tokio::spawn(group("boxed").run(|job| async move { HandlerResult::Ok(check(&job)?) }));

    let letters = dead_letters(&client, "prices", 4 * cases.len()).await;
    for group in ["run", "run_on", "batch", "boxed"] {
        for (body, attempts, reason) in cases {
            let letter = letters.iter().find(|letter| letter.group == group && letter.body == body).unwrap();
            assert!(letter.attempts == attempts && letter.reason.contains(reason), "{letter:?}");
        }
    }
}

#[tokio::test]
async fn a_list_runner_honours_rejections_through_anyhow() {
    let client = client().await.unwrap();
    let prices = client.list("prices").retry_after(SOON);
    let broker = prices.push("seven").await.unwrap().broker;
    let (calls, mut called) = tokio::sync::mpsc::unbounded_channel();
    let runner = prices.run(move |mail: Mail| {
        calls.send(()).unwrap();
        async move { mail.json::<Price>().map(drop).context("reading the price") }
    });
    let stopper = runner.stopper();
    let runner = tokio::spawn(runner);
    called.recv().await.unwrap();
    stopper.stop();
    runner.await.unwrap().unwrap();

    let key = prices.rejected().unwrap().as_str().to_owned();
    let length = Command::Raw(["LLEN".into(), key.into()].into());
    assert_eq!(client.command(broker, length).await, Ok(flota_tokio::reply::Reply::Int(1)));
}

#[tokio::test]
async fn the_runtime_crates_export_the_types_of_the_client_api() {
    let client = client().await.unwrap();
    let orders = client.topic("orders");
    let broker: BrokerId = orders.send(Message::text("4 apples").key_str("customer-42")).await.unwrap().broker;
    let mut jobs = orders.group("billing").order(Order::Key).subscribe().await.unwrap();
    let job = jobs.next().await.unwrap();
    let fence: &Fence = job.fence().unwrap();
    assert_eq!((job.broker(), &*fence.scope.group), (broker, "billing"));
    let stats: Stats = client.inspect().await.unwrap().stats;
    assert_eq!(stats.stored, 1);

    // These compile only if both crates export the same types.
    use flota_async_std::{BrokerId as SmolBrokerId, Fence as SmolFence, Order as SmolOrder, Stats as SmolStats};
    let _: (SmolOrder, SmolBrokerId, &SmolFence, SmolStats) = (Order::Key, broker, fence, stats);
}
