//! The counters of the feature `metrics`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use flota_broadcast::{Message, Outcome};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use crate::delivery::setup;

/// Keeps counters by their name and labels.
#[derive(Default)]
struct Counters(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Counters {
    fn series(&self) -> Vec<String> {
        let counters = self.0.lock().unwrap();
        counters.iter().map(|(name, value)| format!("{name} {}", value.load(Ordering::Relaxed))).collect()
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let labels: String = key.labels().map(|label| format!(" {}={}", label.key(), label.value())).collect();
        Counter::from_arc(self.0.lock().unwrap().entry(format!("{}{labels}", key.name())).or_default().clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test(start_paused = true)]
async fn discarded_messages_and_gaps_add_up_per_channel() {
    let counters = Counters::default();
    let _recorder = metrics::set_default_local_recorder(&counters);
    let expected = |discarded: u32, gaps: u32| {
        [
            format!("flota_broadcast_discarded_total channel=prices {discarded}"),
            format!("flota_broadcast_gaps_total channel=prices {gaps}"),
        ]
    };
    let (memory, channel, _log, _guard) = setup().await;
    let handler = |message: Message| async move {
        match message.text()? {
            "error" => Err("no such product".into()),
            "panic" => panic!("a bug in the handler"),
            "hang" => std::future::pending().await,
            _ => Ok(Outcome::Done),
        }
    };
    let subscriptions = [channel.subscribe(handler).await.unwrap(), channel.subscribe(handler).await.unwrap()];
    assert_eq!(counters.series(), expected(0, 0));

    for body in ["error", "panic", "hang", "fine"] {
        channel.publish(body).await.unwrap();
    }
    for subscription in &subscriptions {
        subscription.until(|stats| stats.handled == 1).await;
    }
    assert_eq!(counters.series(), expected(6, 0));

    for online in [false, true] {
        memory.set_available(online);
        for subscription in &subscriptions {
            subscription.until(|stats| stats.connected == online).await;
        }
    }
    assert_eq!(counters.series(), expected(6, 2));
}
