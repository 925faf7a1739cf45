//! The contract. Each function runs once per backend.

use std::process::Stdio;
use std::time::{Duration, Instant};

use flota_broadcast::{Bytes, ErrorKind, Message, Options, Outcome};
use flota_test_support::assert_timing;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};

use crate::proxy::Link;
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, assert_error, eventually, open, open_with, short_timeout, soon, unique_name};

/// Declares the suite's tests for a [`Rig`]. `in_process` leaves out those that need a network or a second process.
macro_rules! contract {
    ($rig:ty) => {
        contract!(in_process $rig);
        contract!($rig:
            a_killed_subscriber_leaves_nothing
            a_silent_connection_is_detected
        );
    };
    (in_process $rig:ty) => {
        contract!($rig:
            every_subscriber_gets_every_message_in_order
            a_subscription_is_live_at_once_and_gets_nothing_older
            a_failed_handler_discards_only_its_message
            defer_retries_in_place
            stopping_or_dropping_leaves_nothing
            an_outage_is_a_gap_and_not_a_stop
            a_broker_that_restarts_empty_is_a_gap
            a_short_stall_loses_nothing
            #[ignore = "takes 70 s; `.ci/run stall` runs it"]
            a_long_stall_loses_nothing
            a_stalled_subscriber_buffers_little_and_learns_of_its_loss
            an_oversized_message_is_a_clear_error
            the_example_runs
        );
    };
    ($rig:ty: $($(#[$attribute:meta])* $test:ident)+) => {$(
        $(#[$attribute])*
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            crate::suite::$test::<$rig>().await;
        }
    )+};
}

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string())
}

/// The URL for a publisher that is not counted as a subscriber's traffic.
fn publisher_url(rig: &impl Rig) -> String {
    rig.direct_url().unwrap_or_else(|| rig.url())
}

pub(crate) async fn every_subscriber_gets_every_message_in_order<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    let (first, second) = (open(&rig.url(), &name).await, open(&rig.url(), &name).await);
    let other = open(&rig.url(), &format!("{name}.other")).await;
    let recorders =
        [Recorder::subscribe(&first).await, Recorder::subscribe(&first).await, Recorder::subscribe(&second).await];
    let mut bystander = Recorder::subscribe(&other).await;

    let odd = [Bytes::new(), Bytes::from_static(b"\xff\0\xfe\r\n"), vec![7; 1_000_000].into()];
    let bodies: Vec<Bytes> = odd.into_iter().chain(numbers(1_200).map(Bytes::from)).collect();
    for body in &bodies {
        first.publish(body.clone()).await.unwrap();
    }
    other.publish("other").await.unwrap();

    bystander.expect(["other"]).await;
    for mut recorder in recorders {
        recorder.expect(bodies.clone()).await;
        let stats = recorder.subscription.stop().await;
        assert_eq!((stats.handled, stats.failed, stats.gaps), (1_203, 0, 0));
    }
}

pub(crate) async fn a_subscription_is_live_at_once_and_gets_nothing_older<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    let publisher = open(&publisher_url(&rig), &name).await;
    // This subscriber makes the broker keep the old messages.
    let _stalled = Recorder::stalled(&publisher).await;
    for round in numbers(5) {
        publisher.publish("old").await.unwrap();
        let mut recorder = Recorder::subscribe(&open(&rig.url(), &name).await).await;
        publisher.publish(round.clone()).await.unwrap();
        recorder.expect([round]).await;
    }
}

pub(crate) async fn a_failed_handler_discards_only_its_message<R: Rig>() {
    let rig = R::start().await;
    let channel =
        open_with(&rig.url(), &unique_name(), Options::new().handler_timeout(Duration::from_millis(200))).await;
    let (called, mut calls) = mpsc::unbounded_channel();
    let handler = move |message: Message| {
        called.send(message.text().unwrap().to_owned()).unwrap();
        async move {
            match message.text()? {
                "error" => Err("no such key".into()),
                "panic" => panic!("a bug in the handler"),
                "hang" => std::future::pending().await,
                _ => Ok(Outcome::Done),
            }
        }
    };
    let subscription = channel.subscribe(handler).await.unwrap();
    let bodies = ["error", "a", "panic", "b", "hang", "c"];
    for body in bodies {
        channel.publish(body).await.unwrap();
    }
    soon("three messages are handled", subscription.until(|stats| stats.handled == 3)).await;
    let stats = subscription.stop().await;
    assert_eq!((stats.handled, stats.failed, stats.gaps), (3, 3, 0));
    assert_eq!(std::iter::from_fn(|| calls.try_recv().ok()).collect::<Vec<_>>(), bodies);
}

pub(crate) async fn defer_retries_in_place<R: Rig>() {
    let rig = R::start().await;
    let channel = open(&rig.url(), &unique_name()).await;
    let (called, mut calls) = mpsc::unbounded_channel();
    let (release, released) = watch::channel(false);
    let handler = move |message: Message| {
        called.send((message.text().unwrap().to_owned(), message.deferrals())).unwrap();
        let outcome = if *released.borrow() { Outcome::Done } else { Outcome::Defer(Duration::from_millis(10)) };
        async move { Ok(outcome) }
    };
    let subscription = channel.subscribe(handler).await.unwrap();
    let mut other = Recorder::subscribe(&channel).await;
    channel.publish("first").await.unwrap();
    channel.publish("second").await.unwrap();
    other.expect(["first", "second"]).await;
    soon("the message is deferred three times", subscription.until(|stats| stats.deferred >= 3)).await;

    release.send_replace(true);
    let stats = soon("both messages are handled", subscription.until(|stats| stats.handled == 2)).await;
    let retries = (0..=u32::try_from(stats.deferred).unwrap()).map(|deferrals| ("first".to_owned(), deferrals));
    let expected: Vec<_> = retries.chain([("second".to_owned(), 0)]).collect();
    assert_eq!(std::iter::from_fn(|| calls.try_recv().ok()).collect::<Vec<_>>(), expected);
    // The retries did not go through the broker.
    channel.publish("third").await.unwrap();
    other.expect(["third"]).await;
}

pub(crate) async fn stopping_or_dropping_leaves_nothing<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    for stop in [true, false] {
        let mut recorder = Recorder::subscribe(&channel).await;
        channel.publish("live").await.unwrap();
        recorder.expect(["live"]).await;
        assert!(rig.subscriber_state(&name).await > 0);
        if stop {
            recorder.subscription.stop().await;
        } else {
            drop(recorder);
        }
        channel.publish("unheard").await.unwrap();
        let began = Instant::now();
        eventually("the subscription is gone", async || rig.subscriber_state(&name).await == 0).await;
        // Shorter than the expiry of a NATS consumer, which would hide a missing deletion.
        assert_timing!(began.elapsed() < Duration::from_secs(20), "gone after {:?}", began.elapsed());
    }
}

pub(crate) async fn a_killed_subscriber_leaves_nothing<R: Rig>() {
    const CHILD: &str = "FLOTA_TEST_SUBSCRIBER";
    if let Ok(target) = std::env::var(CHILD) {
        let (url, name) = target.split_once(' ').unwrap();
        let mut recorder = Recorder::stalled(&open(url, name).await).await;
        println!("\nsubscribed");
        recorder.expect(["live"]).await;
        println!("received");
        // Ends with the parent, if the parent fails before it kills this process.
        tokio::io::stdin().read_u8().await.unwrap_err();
        return;
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let (rig, name) = (R::start().await, unique_name());
    let publisher = open(&publisher_url(&rig), &name).await;
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &test, "--nocapture"]).env(CHILD, format!("{} {name}", rig.url()));
    let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    while soon("the child subscribes", lines.next_line()).await.unwrap().unwrap() != "subscribed" {}
    publisher.publish("live").await.unwrap();
    assert_eq!(soon("the child receives", lines.next_line()).await.unwrap().unwrap(), "received");
    assert!(rig.subscriber_state(&name).await > 0);

    child.kill().await.unwrap();
    for body in numbers(20) {
        publisher.publish(body).await.unwrap();
    }
    eventually("the subscription is gone", async || rig.subscriber_state(&name).await == 0).await;
}

pub(crate) async fn an_outage_is_a_gap_and_not_a_stop<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    // A fleet reports a gap if the outage outlasts the timeout, which the default allows on a busy machine.
    let options = if R::KEEPS_POSITION { Options::new().timeout(PATIENCE) } else { Options::new() };
    let channel = open_with(&rig.url(), &name, options).await;
    let impatient = open_with(&rig.url(), &name, short_timeout(3)).await;
    let publisher = open(&publisher_url(&rig), &name).await;
    // The subscriber has received nothing yet, so it has no message to resume from.
    let mut recorder = Recorder::subscribe(&channel).await;

    rig.set_link(Link::Cut);
    recorder.until_connected(false).await;
    if rig.direct_url().is_some() {
        publisher.publish("during").await.unwrap();
    }
    assert_error(&impatient.publish("refused").await.unwrap_err(), ErrorKind::Unavailable, &["cannot publish", &name]);

    rig.set_link(Link::Up);
    recorder.until_connected(true).await;
    // A fleet is connected once any broker is back, so a message published now could overtake this one.
    if R::KEEPS_POSITION {
        recorder.expect(["during"]).await;
    } else {
        assert_eq!(recorder.next().await, Seen::Gap);
    }
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;

    // The subscription from before the outage is gone too.
    recorder.subscription.stop().await;
    eventually("the subscriptions are gone", async || rig.subscriber_state(&name).await == 0).await;
}

pub(crate) async fn a_silent_connection_is_detected<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    recorder.expect(["before"]).await;

    rig.set_link(Link::Frozen);
    let (published, ()) = tokio::join!(channel.publish("lost"), recorder.until_connected(false));
    assert_eq!(published.unwrap_err().kind(), ErrorKind::Unavailable);

    rig.set_link(Link::Up);
    recorder.until_connected(true).await;
    channel.publish("after").await.unwrap();
    // A publish that failed with `Unavailable` may still arrive.
    let mut seen = Vec::new();
    while seen.last() != Some(&Seen::Message("after".into())) {
        seen.push(recorder.next().await);
    }
    assert!(R::KEEPS_POSITION || seen.contains(&Seen::Gap), "{seen:?}");
}

pub(crate) async fn a_broker_that_restarts_empty_is_a_gap<R: Rig>() {
    let mut rig = R::start_unshared().await;
    let channel = open(&rig.url(), &unique_name()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    for body in numbers(20) {
        channel.publish(body).await.unwrap();
    }
    recorder.expect(numbers(20)).await;

    rig.set_link(Link::Cut);
    recorder.until_connected(false).await;
    rig.restart().await;
    rig.set_link(Link::Up);
    recorder.until_connected(true).await;
    // The gap is reported without waiting for another message.
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect_after_gaps("after").await;
}

pub(crate) async fn a_short_stall_loses_nothing<R: Rig>() {
    stall_without_loss::<R>(Duration::ZERO).await;
}

/// Outlasts every heartbeat and the expiry of a NATS consumer: the client repeats its pull twice in 30 s, and the server then
/// waits another 30 s.
pub(crate) async fn a_long_stall_loses_nothing<R: Rig>() {
    stall_without_loss::<R>(Duration::from_secs(70)).await;
}

/// A subscriber stalls while 5,000 messages are published, and then for `stall`.
async fn stall_without_loss<R: Rig>(stall: Duration) {
    let rig = R::start().await;
    let channel = open_with(&rig.url(), &unique_name(), Options::new().handler_timeout(Duration::MAX)).await;
    let (mut stalled, mut other) = (Recorder::stalled(&channel).await, Recorder::subscribe(&channel).await);
    for body in numbers(5_000) {
        channel.publish(body).await.unwrap();
    }
    other.expect(numbers(5_000)).await;
    tokio::time::sleep(stall).await;
    channel.publish("last").await.unwrap();
    stalled.expect(numbers(5_000).chain(["last".into()])).await;
    other.expect(["last"]).await;
}

pub(crate) async fn a_stalled_subscriber_buffers_little_and_learns_of_its_loss<R: Rig>() {
    const COUNT: usize = 6_000;
    let (rig, name) = (R::start().await, unique_name());
    let options = Options::new().backlog(1_500).handler_timeout(Duration::MAX);
    let mut recorder = Recorder::stalled(&open_with(&rig.url(), &name, options.clone()).await).await;
    let publisher = open_with(&publisher_url(&rig), &name, options).await;
    let body = Bytes::from(vec![b'x'; 8_000]);
    let publishes = stream::iter(0..COUNT).map(|_| publisher.publish(body.clone()));
    publishes.buffer_unordered(16).try_collect::<()>().await.unwrap();
    assert!(rig.received_bytes() < COUNT * body.len() / 3, "{} bytes", rig.received_bytes());

    let mut received = 0;
    while received < COUNT && recorder.next().await != Seen::Gap {
        received += 1;
    }
    assert_eq!(received < COUNT, rig.limits_backlog(), "{received} messages arrived");
    // A subscriber that was dropped early in the burst has stalled again. A message then arrives, or a gap follows it.
    publisher.publish("after").await.unwrap();
    loop {
        match recorder.next().await {
            Seen::Message(body) if body == "after" => break,
            Seen::Message(_) => {}
            Seen::Gap => publisher.publish("after").await.unwrap(),
        }
    }
}

pub(crate) async fn an_oversized_message_is_a_clear_error<R: Rig>() {
    let (rig, name) = (R::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let error = channel.publish(vec![0; 1_000_001]).await.unwrap_err();
    assert_error(&error, ErrorKind::TooLarge, &["1000001 bytes", "limit is 1000000 bytes", "max_message_bytes"]);

    let unlimited = open_with(&rig.url(), &name, Options::new().max_message_bytes(usize::MAX)).await;
    if rig.limits_size() {
        assert_error(
            &unlimited.publish(vec![0; 17_000_000]).await.unwrap_err(),
            ErrorKind::TooLarge,
            &["17000000 bytes"],
        );
    }
    unlimited.publish("small").await.unwrap();
    recorder.expect(["small"]).await;
}

pub(crate) async fn the_example_runs<R: Rig>() {
    let rig = R::start().await;
    run_example(&rig.url(), &[]).await;
}

pub(crate) async fn run_example(url: &str, environment: &[(&str, String)]) {
    // Cargo does not promise how deep in the profile's folder it puts a test.
    let test = std::env::current_exe().unwrap();
    let path = test.ancestors().map(|folder| folder.join("examples/cache_invalidation")).find(|path| path.is_file());
    let mut example = Command::new(path.expect("the example is built by `cargo test`, but not by `cargo test --test`"));
    example.arg(url).env_clear().envs(environment.iter().cloned()).kill_on_drop(true);
    let output = soon("the example ends", example.output()).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let expected = "b caches apples at 3\na changes apples to 4\nb reads apples at 4\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    // The clients may log advice about the test servers.
    assert!(!String::from_utf8_lossy(&output.stderr).contains("flota_broadcast"), "{output:?}");
}
