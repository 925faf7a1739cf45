//! Spans with `tracing-opentelemetry` across a real server: the example `otel`, and each way of sending and consuming.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use flota_examples::propagator::OpenTelemetry;
use flota_test_support::wait::{eventually, within};
use flota_test_support::{Redis, has_redis, require_redis};
use flota_tokio::{Batch, Client, Config, Job, Message, Options, Reject, Request, Trace, connect_with};
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::subscriber::DefaultGuard;
use tracing::{Instrument, info_span};
use tracing_subscriber::layer::SubscriberExt;

const EXPLICIT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-03";

#[test]
fn the_example_prints_one_trace_and_its_metrics() {
    require_redis!();
    let redis = Redis::start();
    let mut example = Command::new(env!("CARGO_BIN_EXE_otel"));
    let output = example.env_clear().env("FLOTA_BROKERS", redis.address.to_string()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();

    let fields = |span| {
        // Links come last, and have ids of their own.
        let pairs = str::lines(span).take_while(|line| line.trim() != "Links:").filter_map(|line| line.split_once(':'));
        // A span's own name comes after the name of its instrumentation scope, and replaces it.
        pairs.map(|(name, value)| (name.trim(), value.trim())).collect::<BTreeMap<_, _>>()
    };
    let spans: BTreeMap<_, _> = text.split("Span #").skip(1).map(fields).map(|span| (span["Name"], span)).collect();
    assert_eq!(spans.len(), 7, "{text}");
    for (child, parent, kind) in [
        ("send orders", "checkout", "Producer"),
        ("handle orders", "send orders", "Consumer"),
        ("call prices", "handle orders", "Producer"),
        ("serve prices", "call prices", "Consumer"),
        ("settle orders", "handle orders", "Client"),
        ("send parcels", "handle orders", "Producer"),
    ] {
        assert_eq!(spans[child]["TraceId"], spans["checkout"]["TraceId"], "{child}");
        assert_eq!(spans[child]["ParentSpanId"], spans[parent]["SpanId"], "{child}");
        assert_eq!(spans[child]["Kind"], kind, "{child}");
    }
    let parcel = redis.ask(&["XRANGE", "stream:topic:parcels:p:0", "-", "+"]);
    let traceparent = format!("00-{}-{}-01", spans["checkout"]["TraceId"], spans["send parcels"]["SpanId"]);
    assert!(parcel.contains(&traceparent), "{parcel:?}");
    assert!(text.contains("\nflota_messages_acknowledged_total{topic=\"orders\",group=\"shipping\"} 1\n"), "{text}");
}

#[tokio::test]
async fn an_explicit_trace_wins_and_reaches_every_attempt() {
    let Some(test) = Traced::start(|options| options.propagator(OpenTelemetry)).await else { return };
    let trace = EXPLICIT.parse::<Trace>().unwrap().with_state("congo=t61rcWkgMzE");
    let orders = test.client.topic("orders");
    let stored = orders.send(Message::new("x").trace(&trace)).instrument(info_span!("checkout")).await.unwrap();
    let billing = orders.group("billing").retry(Duration::from_millis(1), Duration::from_millis(1));
    tokio::spawn(billing.run(|job: Job| async move { if job.attempt() == 1 { Err("try later") } else { Ok(()) } }));

    let [send] = test.ended("send orders").await;
    assert_eq!(send.links[0].span_context.span_id().to_string(), trace.parent_id());
    let [first, second] = test.ended("handle orders").await;
    for (span, attempt) in [(&first, "1"), (&second, "2")] {
        assert_eq!(span.span_context.trace_id().to_string(), trace.trace_id());
        assert_eq!(span.parent_span_id.to_string(), trace.parent_id());
        assert_eq!(span.links[0].span_context.span_id(), span.parent_span_id);
        assert_eq!(span.span_context.trace_flags().to_u8(), 3);
        assert_eq!(span.span_context.trace_state().get("congo"), Some("t61rcWkgMzE"));
        assert_eq!(attribute(span, "messaging.flota.attempt"), attempt);
        assert_eq!(attribute(span, "messaging.message.id"), stored.id.to_string());
        assert_eq!(attribute(span, "messaging.consumer.group.name"), "billing");
    }
    assert_eq!((attribute(&first, "error.type").as_str(), &first.status), ("retry", &Status::error("try later")));
    assert_eq!(second.status, Status::Unset);

    let [retry, done] = test.ended("settle orders").await;
    for (settle, handle, verdict) in [(&retry, &first, "retry"), (&done, &second, "done")] {
        assert_child(settle, handle);
        assert_eq!(attribute(settle, "messaging.flota.verdict"), verdict);
    }
    for span in [&send, &first, &done] {
        let server = format!("{}:{}", attribute(span, "server.address"), attribute(span, "server.port"));
        assert_eq!(server, test.redis.address.to_string());
    }
}

#[tokio::test]
async fn spawned_handlers_and_manual_loops_continue_the_trace() {
    let Some(test) = Traced::start(|options| options.propagator(OpenTelemetry)).await else { return };
    let (orders, parcels) = (test.client.topic("orders"), test.client.topic("parcels"));
    let mut subscription = parcels.group("delivery").subscribe().await.unwrap();
    let handler = move |_: Job| {
        let parcels = parcels.clone();
        async move { parcels.send("parcel").await.map(drop) }
    };
    let runner = orders.group("shipping").run_on(|task| drop(tokio::spawn(task)), handler);
    tokio::spawn(runner.instrument(info_span!("worker")));
    orders.send("order").await.unwrap();
    let job = within(subscription.next()).await.unwrap();
    test.client.publish("news", "delivered").instrument(job.span()).await.unwrap();
    job.reject("no such street").await.unwrap();

    let mut chain = Vec::new();
    for name in ["send orders", "handle orders", "send parcels", "handle parcels", "send news"] {
        chain.extend(test.ended::<1>(name).await);
    }
    chain.windows(2).for_each(|pair| assert_child(&pair[1], &pair[0]));
    assert_eq!(chain[3].status, Status::error("no such street"));
}

#[tokio::test]
async fn a_batch_links_to_the_senders_of_its_messages() {
    let Some(test) = Traced::start(|options| options.propagator(OpenTelemetry)).await else { return };
    let orders = test.client.topic("orders");
    assert!(orders.send_all(["a", "b"]).await.iter().all(Result::is_ok));
    let mut sends = orders.send_stream(Once(Some(((), "c"))));
    sends.next().await.unwrap().1.unwrap();
    tokio::spawn(orders.group("archive").run_batch(3, Duration::from_secs(60), |_: Batch| async {}));

    let ([send], [create]) = (test.ended("send orders").await, test.ended("create orders").await);
    let [batch] = test.ended("handle orders").await;
    assert_eq!(attribute(&send, "messaging.batch.message_count"), "2");
    assert_eq!(attribute(&batch, "messaging.batch.message_count"), "3");
    let linked: Vec<_> = batch.links.iter().map(|link| link.span_context.span_id()).collect();
    assert_eq!(linked, [&send, &send, &create].map(|span| span.span_context.span_id()));
}

#[tokio::test]
async fn failed_sends_and_calls_have_the_status_error() {
    let Some(test) = Traced::start(|options| options.propagator(OpenTelemetry)).await else { return };
    tokio::spawn(test.client.service("prices").serve(|_: Request| async { Err::<String, _>(Reject::new("sold out")) }));
    let error = test.client.call("prices", "apples").await.unwrap_err();
    let ([call], [serve]) = (test.ended("call prices").await, test.ended("serve prices").await);
    assert_child(&serve, &call);
    test.ended::<0>("settle prices").await;
    assert_eq!((&call.span_kind, &call.status), (&SpanKind::Producer, &Status::error(error.to_string())));
    assert_eq!((&serve.span_kind, &serve.status), (&SpanKind::Consumer, &Status::error("sold out")));

    test.client.topic("orders").send(Message::new("x").header("", "no name")).await.unwrap_err();
    let [send] = test.ended("send orders").await;
    assert_eq!(attribute(&send, "error.type"), "rejected");
}

#[tokio::test]
async fn a_message_at_the_header_limit_is_sent_without_a_trace() {
    let Some(test) = Traced::start(|options| options.propagator(OpenTelemetry)).await else { return };
    let limit = Config::default().limits.headers;
    let message = (0..limit).fold(Message::new("x"), |message, n| message.header(format!("h{n}"), "v"));
    test.client.topic("orders").send(message).await.unwrap();
    assert!(test.next_order().await.trace().is_none());
}

#[tokio::test]
async fn spans_without_a_propagator_add_no_header() {
    let Some(test) = Traced::start(Options::spans).await else { return };
    test.client.topic("orders").send("x").await.unwrap();
    assert_eq!(test.next_order().await.headers().count(), 0);
    test.ended::<1>("send orders").await;
    test.ended::<1>("handle orders").await;
}

#[tokio::test]
async fn by_default_there_are_no_spans_and_no_headers() {
    let Some(test) = Traced::start(|options| options).await else { return };
    test.client.topic("orders").send("x").instrument(info_span!("checkout")).await.unwrap();
    assert_eq!(test.next_order().await.headers().count(), 0);
    let names: Vec<_> = test.spans.0.lock().unwrap().iter().map(|span| span.name.clone()).collect();
    assert_eq!(names, ["checkout"]);
}

/// A client of a real server, and the spans that end on this thread.
struct Traced {
    client: Client,
    spans: Collector,
    _subscriber: DefaultGuard,
    redis: Redis,
}

impl Traced {
    async fn start(configure: impl FnOnce(Options) -> Options) -> Option<Self> {
        let redis = has_redis().then(Redis::start)?;
        let spans = Collector::default();
        let tracer = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build().tracer("test");
        let subscriber = tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer));
        let subscriber = tracing::subscriber::set_default(subscriber);
        let options = configure(Config::brokers([redis.address.to_string()]).unwrap().into());
        Some(Self { client: connect_with(options).await.unwrap(), spans, _subscriber: subscriber, redis })
    }

    /// Waits until exactly `N` spans with this name have ended, and returns them in that order.
    async fn ended<const N: usize>(&self, name: &str) -> [SpanData; N] {
        let named = || self.spans.0.lock().unwrap().iter().filter(|span| span.name == name).cloned().collect();
        eventually(named, |spans: &Vec<_>| spans.len() == N).await.try_into().unwrap()
    }

    async fn next_order(&self) -> Job {
        let mut subscription = self.client.topic("orders").group("billing").subscribe().await.unwrap();
        within(subscription.next()).await.unwrap()
    }
}

#[derive(Clone, Debug, Default)]
struct Collector(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Collector {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().unwrap().extend(batch);
        Ok(())
    }
}

/// A stream of one item.
struct Once<T>(Option<T>);

impl<T: Unpin> futures_core::Stream for Once<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<T>> {
        Poll::Ready(self.0.take())
    }
}

fn attribute(span: &SpanData, key: &str) -> String {
    let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == key);
    found.unwrap_or_else(|| panic!("{key} is missing in {span:?}")).value.to_string()
}

fn assert_child(child: &SpanData, parent: &SpanData) {
    let (actual, expected) = ((child.span_context.trace_id(), child.parent_span_id), &parent.span_context);
    assert_eq!(actual, (expected.trace_id(), expected.span_id()), "{} is not a child of {}", child.name, parent.name);
}
