//! The client's metrics, as the Prometheus exporter renders them.
//!
//! Each test has a recorder for its own thread, on which its clients' drivers run too.

use std::future::pending;
use std::time::Duration;

use flota_test_support::is_own_process;
use flota_tokio::{Batch, Config, Job, Message, Options, Order, Reject, Request, Retry, Verdict, connect};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, LocalRecorderGuard, Metadata, SharedString, Unit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

use crate::support::{
    Announcer, Proxy, Redis, client_of, client_with, config_of, discovery, eventually, free_udp_port, has_redis,
    require_redis, stream, within,
};

const GRACE: Duration = Duration::from_secs(10);
const MILLISECOND: Duration = Duration::from_millis(1);
const ORDERS: &str = r#"{topic="orders"}"#;
const BILLING: &str = r#"{topic="orders",group="billing"}"#;

#[tokio::test]
async fn counters_of_several_clients_equal_the_outcomes() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(2, &[]);
    // Otherwise a client without a success may release a last attempt, which the other then claims.
    let client = || client_with(Options::new(config_of(&servers)).slow_when_failing(false));
    let clients = [client().await, client().await];
    for client in &clients {
        let orders = client.topic("orders");
        assert!(orders.send_all(vec!["ok"; 50]).await.iter().all(Result::is_ok));
        for body in ["flaky", "flaky", "invalid", "poison"] {
            orders.send(body).await.unwrap();
        }
        orders.send(Message::new("x").header("", "no name")).await.unwrap_err();
        let billing = orders.group("billing").retry(MILLISECOND, MILLISECOND).max_deliveries(3);
        tokio::spawn(billing.run(|job: Job| async move {
            match (job.text().unwrap(), job.attempt()) {
                ("flaky", 1) | ("poison", _) => Verdict::Retry { reason: "failed".into(), after: None },
                ("invalid", _) => Verdict::Reject { reason: "invalid".into() },
                _ => Verdict::Done,
            }
        }));
    }
    // The clients are idle but open, so only the flush timer can bring the last counts.
    recorded.outcomes(BILLING, Outcomes { consumed: 116, acknowledged: 104, retried: 8, dead: 4, claimed: 0 }).await;
    recorded.until("flota_messages_produced_total", ORDERS, 108).await;
    recorded.until("flota_messages_send_failed_total", ORDERS, 2).await;
    recorded.until("flota_send_duration_seconds_count", ORDERS, 110).await;
    recorded.until("flota_handler_duration_seconds_count", BILLING, 116).await;
    recorded.until("flota_messages_in_flight", BILLING, 0).await;
    assert_eq!(servers.iter().map(|server| server.count(&["XLEN", "stream:topic:orders:dlq"])).sum::<u64>(), 4);
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn each_task_counts_its_outcomes_from_zero() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let tasks = client_of(&servers).await.tasks("shop").with_group(|group| group.retry(MILLISECOND, MILLISECOND));
    let task = |name| flota_tokio::Task::<serde_json::Value, ()>::new(name).max_deliveries(3);
    let handler = |arguments: serde_json::Value, _: Job| async move {
        if arguments["fails"] == true { Err(std::io::Error::other("declined")) } else { Ok(()) }
    };
    tokio::spawn(tasks.clone().handler(task("charge"), handler).handler(task("idle"), handler).run());
    for fails in [false, false, false, true] {
        tasks.send(task("charge"), &serde_json::json!({ "fails": fails })).await.unwrap();
    }
    for (task, state, count) in
        [("charge", "done", 3), ("charge", "retrying", 2), ("charge", "dead", 1), ("idle", "dead", 0)]
    {
        let labels = format!(r#"{{topic="shop",task="{task}",state="{state}"}}"#);
        recorded.until("flota_task_outcomes_total", &labels, count).await;
    }
}

#[tokio::test]
async fn a_busy_series_samples_its_histogram_but_not_its_counters() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let orders = client_of(&servers).await.topic("orders");
    assert!(orders.send_all(vec!["x"; 5_000]).await.iter().all(Result::is_ok));
    tokio::spawn(orders.group("billing").run(|_: Job| async {}));
    recorded.outcomes(BILLING, Outcomes { consumed: 5_000, acknowledged: 5_000, ..Outcomes::default() }).await;
    recorded.until("flota_messages_produced_total", ORDERS, 5_000).await;
    for (histogram, labels) in [("send", ORDERS), ("handler", BILLING)] {
        let samples = recorded.value(&format!("flota_{histogram}_duration_seconds_count"), labels).unwrap();
        assert!((1.0..5_000.0).contains(&samples), "{histogram}: {samples}");
    }
}

#[tokio::test]
async fn close_flushes_and_prefetched_messages_are_not_consumed() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let orders = client.topic("orders");
    assert!(orders.send_all(vec!["x"; 10]).await.iter().all(Result::is_ok));
    let mut jobs = orders.group("billing").in_flight(10).subscribe().await.unwrap();
    let first = within(jobs.next()).await.unwrap();
    recorded.until("flota_messages_in_flight", BILLING, 10).await;
    // Taking a prefetched job does not wake the driver.
    let second = within(jobs.next()).await.unwrap();
    recorded.until("flota_messages_consumed_total", BILLING, 2).await;
    tokio::time::sleep(50 * MILLISECOND).await;
    drop((first.done(), second.reject("invalid")));
    orders.send("last").await.unwrap();
    within(client.close(GRACE)).await.unwrap();

    assert_eq!(recorded.current(BILLING), Outcomes { consumed: 2, acknowledged: 1, dead: 1, ..Outcomes::default() });
    assert_eq!(recorded.value("flota_messages_produced_total", ORDERS), Some(11.0));
    assert_eq!(recorded.value("flota_messages_in_flight", BILLING), Some(0.0));
    assert_eq!(recorded.value("flota_client_brokers", r#"{state="ready"}"#), Some(0.0));
    assert!(recorded.value("flota_handler_duration_seconds_sum", BILLING).unwrap() >= 0.1);
}

#[tokio::test]
async fn claims_and_the_dead_letters_of_a_claim_are_counted() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let (client, redis, key) = (client_of(&servers).await, &servers[0], &stream("orders", 0));
    let stored = client.topic("orders").send_all(["a", "b", "poison"]).await;
    // A consumer died with all three messages, and the last one has used up its deliveries.
    redis.ask(&["XGROUP", "CREATE", key, "billing", "0"]);
    redis.ask(&["XREADGROUP", "GROUP", "billing", "dead", "STREAMS", key, ">"]);
    let poison = stored[2].as_ref().unwrap().entry.to_string();
    redis.ask(&["XCLAIM", key, "billing", "dead", "0", &poison, "RETRYCOUNT", "5"]);

    let billing = client.topic("orders").group("billing");
    tokio::spawn(billing.claim_after(300 * MILLISECOND).claim_period(50 * MILLISECOND).run(|_: Job| async {}));
    recorded.outcomes(BILLING, Outcomes { consumed: 2, acknowledged: 2, retried: 0, dead: 1, claimed: 2 }).await;
}

#[tokio::test]
async fn an_acknowledgement_whose_reply_is_lost_counts_once() {
    let Some(recorded) = Recorded::start() else { return };
    let redis = Redis::start();
    let proxy = Proxy::to(redis.address);
    let client = client_with(Config::brokers([proxy.address.to_string()]).unwrap()).await;
    client.topic("orders").send("x").await.unwrap();
    let mut jobs = client.topic("orders").group("billing").subscribe().await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    proxy.cut_answers(0);
    within(job.done()).await.unwrap();
    assert!(proxy.has_cut());
    recorded.outcomes(BILLING, Outcomes { consumed: 1, acknowledged: 1, ..Outcomes::default() }).await;
}

#[tokio::test]
async fn a_batch_is_one_handler_call() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let orders = client_of(&servers).await.topic("orders");
    assert!(orders.send_all(vec!["x"; 10]).await.iter().all(Result::is_ok));
    tokio::spawn(orders.group("billing").run_batch(5, Duration::from_secs(60), |batch: Batch| async {
        drop(batch.into_iter().next().unwrap().reject("invalid"));
    }));
    recorded.outcomes(BILLING, Outcomes { consumed: 10, acknowledged: 8, dead: 2, ..Outcomes::default() }).await;
    recorded.until("flota_handler_duration_seconds_count", BILLING, 2).await;
}

#[tokio::test]
async fn leases_and_blocking_retries_are_counted() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(2, &[]);
    let orders = client_of(&servers).await.topic("orders").partitions(3);
    orders.send(Message::new("x").key("k")).await.unwrap();
    let billing = orders.group("billing").order(Order::Key).on_retry(Retry::Block).retry(MILLISECOND, MILLISECOND);
    let runner = billing.run(|job: Job| async move { if job.attempt() < 3 { Err("failed") } else { Ok(()) } });
    let (stopper, runner) = (runner.stopper(), tokio::spawn(runner));
    recorded.outcomes(BILLING, Outcomes { consumed: 3, acknowledged: 1, retried: 2, ..Outcomes::default() }).await;
    recorded.until("flota_leases_held", BILLING, 6).await;
    stopper.stop();
    within(runner).await.unwrap().unwrap();
    assert_eq!(recorded.value("flota_leases_held", BILLING), Some(0.0));
}

#[cfg(feature = "lists")]
#[tokio::test]
async fn lists_and_channels_have_their_own_series() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let _listener = within(client.subscribe("orders")).await.unwrap();
    assert!(client.broadcast("orders").publish_all(["a", "b"]).await.iter().all(Result::is_ok));
    let list = client.list("orders");
    list.push(&1).await.unwrap();
    assert!(list.push_all([2, 3], flota_tokio::When::Now).await.iter().all(Result::is_ok));
    let mut mails = list.subscribe().await.unwrap();
    drop(within(mails.next()).await.unwrap().retry_after(MILLISECOND));
    drop(within(mails.next()).await.unwrap().reject());
    drop(within(mails.next()).await.unwrap().done());
    drop(within(mails.next()).await.unwrap().done());

    let outcomes = Outcomes { consumed: 4, acknowledged: 2, retried: 1, dead: 1, claimed: 0 };
    recorded.outcomes(r#"{topic="list:orders",group=""}"#, outcomes).await;
    recorded.until("flota_messages_produced_total", r#"{topic="list:orders"}"#, 3).await;
    recorded.until("flota_messages_produced_total", r#"{topic="channel:orders"}"#, 2).await;
    recorded.until("flota_messages_consumed_total", r#"{topic="channel:orders",group=""}"#, 2).await;
    assert_eq!(recorded.value("flota_messages_produced_total", ORDERS), None);
}

#[tokio::test]
async fn calls_are_counted_and_timed_on_both_sides() {
    let Some(recorded) = Recorded::start() else { return };
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let prices = client.service("prices").handler_timeout(200 * MILLISECOND);
    tokio::spawn(prices.serve(|request: Request| async move {
        match request.body() {
            "hang" => pending().await,
            "fail" => Err(Reject::new("sold out")),
            _ => Ok("4.90".to_string()),
        }
    }));
    for body in ["apples", "fail", "hang"] {
        assert_eq!(prices.call(body).await.is_ok(), body == "apples");
    }
    let (caller, server) = (r#"{service="prices"}"#, r#"{topic="service:prices",group=""}"#);
    recorded.until("flota_client_calls_failed_total", caller, 2).await;
    recorded.until("flota_client_calls_succeeded_total", caller, 1).await;
    recorded.until("flota_call_duration_seconds_count", caller, 3).await;
    recorded.outcomes(server, Outcomes { consumed: 3, acknowledged: 3, ..Outcomes::default() }).await;
    assert!(recorded.value("flota_call_duration_seconds_sum", caller).unwrap() >= 0.2);
    assert!(recorded.value("flota_handler_duration_seconds_sum", server).unwrap() >= 0.2);
}

#[tokio::test]
async fn a_broker_is_not_ready_while_it_is_full_or_down() {
    let Some(recorded) = Recorded::start() else { return };
    let mut servers = Redis::several(1, &[]);
    let (first, second) = (client_of(&servers).await, client_of(&servers).await);
    let broker = &format!(r#"{{broker="{}"}}"#, servers[0].address);
    recorded.until("flota_client_broker_ready", broker, 2).await;
    within(second.close(GRACE)).await.unwrap();
    assert_eq!(recorded.value("flota_client_broker_ready", broker), Some(1.0));

    servers[0].ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let orders = first.topic("orders");
    let send = tokio::spawn(async move { orders.send("x").await });
    recorded.until("flota_client_broker_ready", broker, 0).await;
    servers[0].ask(&["CONFIG", "SET", "maxmemory", "0"]);
    within(send).await.unwrap().unwrap();
    recorded.until("flota_client_broker_ready", broker, 1).await;

    servers[0].kill();
    recorded.until("flota_client_broker_ready", broker, 0).await;
    recorded.until("flota_client_brokers", r#"{state="unavailable"}"#, 1).await;
}

#[tokio::test]
async fn a_broker_that_left_is_neither_ready_nor_unavailable() {
    let Some(recorded) = Recorded::start() else { return };
    let (redis, port) = (Redis::start(), free_udp_port());
    let _client = connect(discovery(port)).await.unwrap();
    let announcer = Announcer::start(redis.address, port, 1, 200 * MILLISECOND);
    let broker = &format!(r#"{{broker="{}"}}"#, redis.address);
    recorded.until("flota_client_broker_ready", broker, 1).await;
    announcer.down();
    recorded.until("flota_client_broker_ready", broker, 0).await;
    recorded.until("flota_client_brokers", r#"{state="ready"}"#, 0).await;
    recorded.until("flota_client_brokers", r#"{state="unavailable"}"#, 0).await;
}

/// The limit and the global recorder belong to the process. This recorder is zero-sized, like the facade's substitute for
/// a missing one.
#[tokio::test]
async fn topics_beyond_the_limit_share_one_series_of_the_global_recorder() {
    require_redis!(is_own_process("metrics::topics_beyond_the_limit_share_one_series_of_the_global_recorder"));
    metrics::set_global_recorder(Forwarder).unwrap();
    let servers = Redis::several(1, &[]);
    for topics in [0..300, 200..520] {
        let client = client_of(&servers).await;
        for n in topics {
            client.topic(&format!("t{n}")).send("x").await.unwrap();
        }
        within(client.close(GRACE)).await.unwrap();
    }
    let text = GLOBAL.handle().render();
    assert_eq!(text.lines().filter(|line| line.starts_with("flota_messages_produced_total{")).count(), 501);
    for (topic, count) in [("t0", 1), ("t200", 2), ("t499", 1), ("(other)", 20)] {
        assert!(text.contains(&format!("flota_messages_produced_total{{topic=\"{topic}\"}} {count}\n")), "{topic}");
    }
}

#[derive(Debug, Default, PartialEq)]
struct Outcomes {
    consumed: u64,
    acknowledged: u64,
    retried: u64,
    dead: u64,
    claimed: u64,
}

struct Recorded {
    handle: PrometheusHandle,
    _installed: LocalRecorderGuard<'static>,
}

impl Recorded {
    fn start() -> Option<Self> {
        let recorder = has_redis().then(|| &*Box::leak(Box::new(PrometheusBuilder::new().build_recorder())))?;
        Some(Self { handle: recorder.handle(), _installed: metrics::set_default_local_recorder(recorder) })
    }

    fn value(&self, name: &str, labels: &str) -> Option<f64> {
        let series = format!("{name}{labels} ");
        self.handle.render().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
    }

    async fn until(&self, name: &str, labels: &str, expected: u32) {
        eventually(|| (name, labels, self.value(name, labels)), |(.., value)| *value == Some(expected.into())).await;
    }

    fn current(&self, labels: &str) -> Outcomes {
        let count = |name| self.value(&format!("flota_messages_{name}_total"), labels).unwrap_or(0.0) as u64;
        Outcomes {
            consumed: count("consumed"),
            acknowledged: count("acknowledged"),
            retried: count("retried"),
            dead: count("dead_lettered"),
            claimed: count("claimed"),
        }
    }

    async fn outcomes(&self, labels: &str, expected: Outcomes) {
        eventually(|| self.current(labels), |current| *current == expected).await;
    }
}

static GLOBAL: std::sync::LazyLock<PrometheusRecorder> =
    std::sync::LazyLock::new(|| PrometheusBuilder::new().build_recorder());

/// Forwards to [`GLOBAL`].
#[derive(Debug)]
struct Forwarder;

impl metrics::Recorder for Forwarder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        GLOBAL.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        GLOBAL.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        GLOBAL.register_histogram(key, metadata)
    }
}
