//! What goes with a message: its trace, its value, its name, and how long it is of use.

mod foreign;

use std::time::Duration;

use flota_tokio::topic::Trace;
use flota_tokio::{Letters, Message, Reject};

use crate::support::{Proxy, Redis, client_of, eventually, require_redis, within};

const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[tokio::test]
async fn a_trace_goes_with_its_message_through_retry_dead_letter_and_replay() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let orders = client.topic("orders");
    let trace = TRACE.parse::<Trace>().unwrap().with_state("congo=t61rcWkgMzE");
    within(orders.send(Message::new("apples").trace(&trace))).await.unwrap();
    let shipping = orders.group("shipping").retry(Duration::from_millis(10), Duration::from_millis(10));
    let mut jobs = within(shipping.subscribe()).await.unwrap();

    let first = within(jobs.next()).await.unwrap();
    assert_eq!(first.trace().as_ref(), Some(&trace));
    first.retry("not yet");
    let second = within(jobs.next()).await.unwrap();
    assert_eq!((second.attempt(), second.trace().as_ref()), (2, Some(&trace)));
    within(second.reject("never")).await.unwrap();
    assert_eq!(within(client.admin().replay("orders", Letters::all())).await.unwrap().done, 1);
    let again = within(jobs.next()).await.unwrap();
    assert_eq!(again.trace().as_ref(), Some(&trace));
    assert_eq!(again.header_str("tracestate"), Some("congo=t61rcWkgMzE"));

    // What is sent while it is handled goes on in the same trace.
    let parcels = client.topic("parcels");
    within(parcels.send(Message::new("a parcel").trace(again.trace().as_ref()))).await.unwrap();
    again.done();
    let mut parcels = within(parcels.group("vans").subscribe()).await.unwrap();
    let parcel = within(parcels.next()).await.unwrap();
    assert_eq!(parcel.trace(), Some(trace));
    parcel.done();
}

#[tokio::test]
async fn a_message_that_is_stored_on_two_brokers_is_handled_once_by_all_consumers_of_a_group() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (one, other) = (client_of(&servers).await, client_of(&servers).await);
    let payments = one.topic("payments");
    for server in servers.chunks(1).cycle().take(4) {
        let copy = Message::new("request 17").unique("17");
        within(client_of(server).await.topic("payments").send(copy)).await.unwrap();
    }
    let stored = servers.iter().map(|server| server.count(&["XLEN", &crate::support::stream("payments", 0)]));
    assert_eq!(stored.collect::<Vec<_>>(), [2, 2]);
    let group = |client: &flota_tokio::Client| {
        client.topic("payments").group("booking").dedupe(Duration::from_secs(60)).claim_after(Duration::from_secs(1))
    };
    // Who had it in hand has died with it: it comes again, and nobody takes its copies for handled.
    let doomed = tokio::runtime::Runtime::new().unwrap();
    let config = flota_tokio::Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap();
    let task = doomed.spawn(async move {
        let client = flota_tokio::connect(config).await.unwrap();
        let mut jobs = group(&client).subscribe().await.unwrap();
        let job = jobs.next().await.unwrap();
        let body = job.body().to_vec();
        std::mem::forget((job, jobs, client));
        body
    });
    assert_eq!(within(task).await.unwrap(), b"request 17");
    doomed.shutdown_background();
    let mut jobs = within(group(&one).subscribe()).await.unwrap();
    let ours = within(jobs.next()).await.unwrap();
    assert_eq!(ours.body(), b"request 17");
    within(ours.done()).await.unwrap();

    // A message after them, on each broker, is all that anybody sees of that stream from now on.
    let mut others = within(group(&other).subscribe()).await.unwrap();
    let last = payments.send_all(["last", "last"]).await;
    assert!(last.iter().all(Result::is_ok));
    for _ in 0..2 {
        let job = within(async {
            tokio::select! { job = jobs.next() => job, job = others.next() => job }
        })
        .await
        .unwrap();
        assert_eq!(job.body(), b"last");
        within(job.done()).await.unwrap();
    }
    let pending =
        |server: &Redis| server.ask(&["XPENDING", &crate::support::stream("payments", 0), "booking"])[0].clone();
    eventually(|| servers.iter().map(pending).collect::<Vec<_>>(), |all| all.iter().all(|n| n == "0")).await;
}

#[tokio::test]
async fn a_new_consumer_skips_a_duplicate_whose_records_are_on_brokers_that_connect_later() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let group =
        |client: &flota_tokio::Client| client.topic("payments").group("booking").dedupe(Duration::from_secs(600));
    let copy = || Message::new("request 17").unique("17");
    let first = client_of(&servers).await;
    within(first.topic("payments").send(copy())).await.unwrap();
    let mut jobs = within(group(&first).subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    within(jobs.close(Duration::ZERO)).await.unwrap();
    let has_record = |server: &&Redis| !server.ask(&["KEYS", "*:once:*"]).is_empty();
    let (recording, other): (Vec<&Redis>, Vec<&Redis>) = servers.iter().partition(has_record);
    assert_eq!(recording.len(), 2);
    let payments = client_of(std::slice::from_ref(other[0])).await.topic("payments");
    within(payments.send(copy())).await.unwrap();
    within(payments.send("last")).await.unwrap();

    let far: Vec<Proxy> = recording.iter().map(|server| Proxy::to(server.address)).collect();
    far.iter().for_each(|proxy| proxy.delay_replies(Duration::from_millis(200)));
    let addresses = far.iter().map(|proxy| proxy.address).chain([other[0].address]);
    let mut config = flota_tokio::Config::brokers(addresses.map(|address| address.to_string())).unwrap();
    // On a busy machine, the slow brokers must not count as failed.
    config.timing.connect = Duration::from_secs(30);
    let second = flota_tokio::connect(config).await.unwrap();
    let mut jobs = within(group(&second).subscribe()).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"last");
}

#[tokio::test]
async fn an_expired_message_is_not_handled_unless_it_is_a_replayed_dead_letter() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let offers = client.topic("offers");
    within(offers.send(Message::new("old").expires(Duration::from_secs(1)))).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let mut jobs = within(offers.group("all").subscribe()).await.unwrap();
    within(offers.send(Message::new("new").expires(Duration::from_secs(5)))).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    assert_eq!(job.body(), b"new");
    within(job.reject("too dear")).await.unwrap();
    assert_eq!(within(client.inspect()).await.unwrap().stats.expired, 1);
    tokio::time::sleep(Duration::from_millis(5_100)).await;
    within(client.admin().replay("offers", Letters::all())).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    assert_eq!(job.body(), b"new");
    job.done();
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn a_body_that_is_not_the_value_expected_becomes_a_dead_letter_as_it_is() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Order {
        apples: u32,
    }
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let orders = client.topic("orders");
    within(orders.send_json(&Order { apples: 4 })).await.unwrap();
    within(orders.send(r#"{"apples":"many"}"#)).await.unwrap();
    within(orders.send("no JSON")).await.unwrap();
    within(orders.send_json(&Order { apples: 5 })).await.unwrap();

    // By the error of a handler, and before there is one.
    let (seen, mut orders_seen) = tokio::sync::mpsc::unbounded_channel();
    let by_error = orders.group("by-error").run({
        let seen = seen.clone();
        move |job: flota_tokio::Job| {
            let seen = seen.clone();
            async move {
                let order: Order = job.json()?;
                seen.send(order.apples).unwrap();
                Ok::<_, Reject>(())
            }
        }
    });
    let typed = orders.group("typed").run_json(move |order: Order, _| {
        seen.send(order.apples).unwrap();
        std::future::ready(())
    });
    let all = async {
        let mut all = Vec::new();
        while all.len() < 4 {
            all.push(orders_seen.recv().await.unwrap());
        }
        while client.admin().dead_letters("orders", Letters::all()).await.unwrap().len() < 4 {
            tokio::task::yield_now().await;
        }
        all
    };
    let mut all = within(async {
        tokio::select! { _ = by_error => None, _ = typed => None, all = all => Some(all) }
    })
    .await
    .unwrap();
    all.sort_unstable();
    assert_eq!(all, [4, 4, 5, 5]);
    let mut dead = within(client.admin().dead_letters("orders", Letters::all())).await.unwrap();
    dead.sort_by(|one, other| (&one.group, &one.body).cmp(&(&other.group, &other.body)));
    assert_eq!(dead[2].group, "typed");
    assert_eq!(dead[2].body, "no JSON");
    assert!(dead[2].reason.contains("expected ident at line 1 column 2"), "{}", dead[2].reason);
    assert_eq!(dead[1].body, r#"{"apples":"many"}"#);
    assert!(dead[1].reason.contains("invalid type: string \"many\", expected u32"), "{}", dead[1].reason);
}
