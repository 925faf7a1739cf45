//! The delivery loop, on a paused clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_broadcast::backend::{Broadcast, Fanout, Limits, Memory, Source, async_trait};
use flota_broadcast::{
    Broker, Bytes, Channel, Error, ErrorKind, Gap, Handler, HandlerResult, Message, Options, Outcome,
};
use tokio::time::{Instant, sleep};
use tracing::subscriber::DefaultGuard;

/// Collects this thread's warnings.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn capture() -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber =
            tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(move || writer.clone());
        (log, tracing::subscriber::set_default(subscriber.finish()))
    }

    pub(crate) fn count(&self, text: &str) -> usize {
        String::from_utf8_lossy(&self.0.lock().unwrap()).matches(text).count()
    }
}

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Every test captures its log: tracing caches a call site as disabled if a thread without a subscriber reaches it first.
pub(crate) async fn setup() -> (Memory, Channel, Log, DefaultGuard) {
    let (log, guard) = Log::capture();
    let memory = Memory::new();
    (memory.clone(), Broker::new(memory, Options::new()).channel("prices").await.unwrap(), log, guard)
}

#[tokio::test(start_paused = true)]
async fn each_failure_is_logged_on_one_line() {
    let (_, channel, log, _guard) = setup().await;
    let handler = |message: Message| {
        // This panic happens before the handler returns its future.
        assert_ne!(message.body(), b"panic", "unknown product");
        async move {
            if message.body() == b"hang" {
                std::future::pending::<()>().await;
            }
            Err(format!("no product {}", message.text()?).into())
        }
    };
    let subscription = channel.subscribe(handler).await.unwrap();
    for body in ["a\n\x1b[2Jb", "panic", "hang"] {
        channel.publish(body).await.unwrap();
    }
    subscription.until(|stats| stats.failed == 3).await;
    assert_eq!((log.count("handler failed; message discarded channel=prices"), log.count("\n")), (3, 3));
    for cause in [r"no product a\n\u{1b}[2Jb", "unknown product", "timed out after 30s"] {
        assert_eq!(log.count(cause), 1, "{cause}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_endless_deferral_is_logged_and_can_be_stopped() {
    let (memory, channel, log, _guard) = setup().await;
    let subscription = channel.subscribe(|_: Message| async { Ok(Outcome::Defer(Duration::ZERO)) }).await.unwrap();
    channel.publish("a").await.unwrap();
    sleep(Duration::from_secs(25)).await;
    assert_eq!(log.count("holding up the subscription"), 2);
    let stats = subscription.stop().await;
    assert!((1_000..=25_001).contains(&stats.deferred), "{stats:?}");
    assert_eq!((stats.handled, stats.connected, memory.subscribers("prices")), (0, false, 0));
}

#[tokio::test(start_paused = true)]
async fn stop_lets_the_running_call_finish() {
    let (_, channel, _, _guard) = setup().await;
    let slow = |_: Message| async {
        sleep(Duration::from_secs(5)).await;
        Ok(Outcome::Done)
    };
    let subscription = channel.subscribe(slow).await.unwrap();
    channel.publish("running").await.unwrap();
    channel.publish("buffered").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(subscription.stop().await.handled, 1);
}

/// Fails its first two reloads.
struct Reloading(Arc<Mutex<Vec<&'static str>>>);

impl Handler for Reloading {
    async fn on_message(&mut self, _: Message) -> HandlerResult {
        self.0.lock().unwrap().push("message");
        Ok(Outcome::Done)
    }

    async fn on_gap(&mut self, _: Gap) -> HandlerResult {
        let mut calls = self.0.lock().unwrap();
        calls.push("gap");
        if calls.len() <= 2 { Err("the database is down".into()) } else { Ok(Outcome::Done) }
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_repeated_until_it_is_handled_and_nothing_is_missed_meanwhile() {
    let (memory, channel, log, _guard) = setup().await;
    let calls = Arc::<Mutex<Vec<_>>>::default();
    let subscription = channel.subscribe(Reloading(Arc::clone(&calls))).await.unwrap();
    memory.set_available(false);
    memory.set_available(true);
    sleep(Duration::from_millis(500)).await;
    assert_eq!((calls.lock().unwrap().len(), subscription.stats().connected), (1, false));

    channel.publish("during the reload").await.unwrap();
    let stats = subscription.until(|stats| stats.handled == 1).await;
    assert_eq!(*calls.lock().unwrap(), ["gap", "gap", "gap", "message"]);
    assert_eq!((stats.gaps, stats.failed, stats.connected, log.count("the database is down")), (1, 0, true, 2));
}

#[tokio::test(start_paused = true)]
async fn a_publish_waits_for_a_short_outage() {
    let (memory, channel, _, _guard) = setup().await;
    memory.set_available(false);
    let began = Instant::now();
    assert_eq!(channel.publish("a").await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(began.elapsed().as_secs(), 10);

    let recover = async {
        sleep(Duration::from_secs(5)).await;
        memory.set_available(true);
    };
    tokio::join!(channel.publish("b"), recover).0.unwrap();
}

/// A backend from outside the crate. It records when the loop subscribes.
#[derive(Clone)]
struct Observed(Memory, Arc<Mutex<Vec<Instant>>>);

struct ObservedFanout(Arc<dyn Fanout>, Arc<Mutex<Vec<Instant>>>);

#[async_trait]
impl Broadcast for Observed {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        Ok(Arc::new(ObservedFanout(self.0.declare(name, limits).await?, Arc::clone(&self.1))))
    }
}

#[async_trait]
impl Fanout for ObservedFanout {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        self.0.publish(body).await
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        self.1.lock().unwrap().push(Instant::now());
        self.0.subscribe().await
    }
}

#[tokio::test(start_paused = true)]
async fn reconnection_backs_off_and_a_lasting_outage_is_logged() {
    let (memory, _, log, _guard) = setup().await;
    let backend = Observed(memory.clone(), Arc::default());
    let channel = Broker::new(backend.clone(), Options::new()).channel("prices").await.unwrap();
    let subscription = channel.subscribe(|_: Message| async { Ok(Outcome::Done) }).await.unwrap();
    memory.set_available(false);
    sleep(Duration::from_secs(60)).await;

    let delays: Vec<u128> = backend.1.lock().unwrap().windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).collect();
    assert!(delays[0] <= 51 && delays[6..].iter().all(|delay| (1_000..=2_001).contains(delay)), "{delays:?}");
    assert_eq!(log.count("subscription lost"), 1);
    assert!((4..=6).contains(&log.count("subscription is still down")));
    // An outage does not delay a stop.
    let began = Instant::now();
    assert_eq!((subscription.stop().await.gaps, began.elapsed()), (0, Duration::ZERO));
}
