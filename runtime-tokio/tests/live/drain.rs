//! Taking a broker out for good, while messages flow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flota_core::config::Endpoint;
use flota_core::driver::{Drained, LeftKind};
use flota_tokio::{Client, Message};

use crate::support::{
    Announcer, Deadline, PATIENCE, Redis, assert_timing, client_of, client_with, discovery, eventually, free_udp_port,
    require_redis, stream, within,
};

/// Everything that a group has handled, and how often.
type Handled = Arc<Mutex<BTreeMap<String, u32>>>;

fn consume(client: &Client, group: &str) -> (Handled, flota_tokio::Stopper, tokio::task::JoinHandle<()>) {
    let handled = Handled::default();
    let seen = Arc::clone(&handled);
    let run = client.topic("orders").group(group).run(move |job: flota_tokio::Job| {
        let seen = Arc::clone(&seen);
        async move {
            *seen.lock().unwrap().entry(job.id().to_string()).or_default() += 1;
            Ok::<_, std::io::Error>(())
        }
    });
    let stopper = run.stopper();
    (handled, stopper, tokio::spawn(async move { drop(run.await) }))
}

fn count(now: &Drained, kind: LeftKind) -> u64 {
    now.left.iter().filter(|left| left.kind == kind).map(|left| left.messages).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_is_emptied_while_messages_flow_and_nothing_is_lost_or_handled_twice() {
    require_redis!();
    let mut servers = Redis::several(3, &[]);
    let port = free_udp_port();
    let second = Duration::from_secs(1);
    let announcers: Vec<Announcer> =
        servers.iter().zip(0..).map(|(server, n)| Announcer::start(server.address, port, n, second)).collect();
    let client = client_with(discovery(port)).await;
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 3)).await.unwrap();
    let orders = client.topic("orders");

    // A group that has consumers only later, and one that has them all the time.
    within(within(orders.group("audit").subscribe()).await.unwrap().close(second)).await.unwrap();
    let (billing, stopper, billing_ends) = consume(&client, "billing");

    // What does not go by itself: scheduled messages and dead letters.
    for n in 0..30 {
        orders.send(Message::new(format!("later {n}")).delay(Duration::from_secs(3_600))).await.unwrap();
    }
    let doomed = client.topic("doomed");
    let mut jobs = within(doomed.group("g").subscribe()).await.unwrap();
    for n in 0..30 {
        doomed.send(Message::new(n.to_string())).await.unwrap();
        within(within(jobs.next()).await.unwrap().reject("no")).await.unwrap();
    }
    within(jobs.close(second)).await.unwrap();

    let flows = Arc::new(AtomicBool::new(true));
    let sender = {
        let (orders, flows) = (orders.clone(), Arc::clone(&flows));
        tokio::spawn(async move {
            let mut sent = Vec::new();
            while flows.load(Ordering::Relaxed) {
                let burst = orders.send_all((0..20).map(|n| Message::new(format!("order {n}")))).await;
                sent.extend(burst.into_iter().map(|stored| stored.unwrap().id.to_string()));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            sent
        })
    };
    eventually(|| servers[0].count(&["XLEN", &stream("orders", 0)]), |length| *length > 300).await;

    let leaves: Endpoint = servers[0].address.to_string().parse().unwrap();
    let admin = client.admin();
    let begun = Instant::now();
    // Whoever drains is killed, and comes again.
    within(within(admin.drain(&leaves)).await.unwrap().move_idle()).await.unwrap();
    let drain = within(admin.drain(&leaves)).await.unwrap();
    assert_eq!(within(admin.draining()).await.unwrap(), std::slice::from_ref(&leaves));
    let first = within(drain.look()).await.unwrap();
    assert!(first.unheard.is_zero() || !first.is_empty(), "{first:?}");
    assert_timing!(first.unheard > Duration::from_secs(5), "{first:?}");
    let (mut moved, mut deadline) = (0, Deadline::after(2 * PATIENCE));
    let last = loop {
        moved += within(drain.move_idle()).await.unwrap();
        let now = within(drain.look()).await.unwrap();
        if now.is_empty() {
            break now;
        }
        deadline.observe(&now);
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    assert_eq!(count(&last, LeftKind::Backlog), 0);
    eprintln!("empty after {:?}, {moved} messages moved", begun.elapsed());

    // The server goes, and its announcer with it. Messages flow on.
    let mut announcers = announcers.into_iter();
    announcers.next().unwrap().down();
    servers[0].kill();
    tokio::time::sleep(second).await;
    flows.store(false, Ordering::Relaxed);
    let sent = within(sender).await.unwrap();

    let (audit, audit_stopper, audit_ends) = consume(&client, "audit");
    for (name, handled) in [("billing", &billing), ("audit", &audit)] {
        let all = |handled: &BTreeMap<String, u32>| sent.iter().filter(|id| handled.contains_key(*id)).count();
        eventually(|| all(&handled.lock().unwrap()), |count| *count == sent.len()).await;
        let twice = handled.lock().unwrap().values().filter(|times| **times > 1).count();
        assert_eq!(twice, 0, "group {name} handled some of {} messages twice", sent.len());
    }
    let reports = within(admin.topics(None)).await.unwrap();
    let of = |topic: &str| reports.iter().find(|report| report.topic == topic).unwrap();
    assert_eq!((of("orders").scheduled, of("doomed").dead), (30, 30));
    eprintln!("{} messages sent, each handled once by each group", sent.len());

    stopper.stop();
    audit_stopper.stop();
    within(async { (billing_ends.await.unwrap(), audit_ends.await.unwrap()) }).await;
}

#[tokio::test]
async fn a_drain_can_be_cancelled_and_the_last_broker_cannot_be_drained() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    within(client.until(|fleet| fleet.iter().all(|broker| broker.ready))).await.unwrap();
    let [one, other] = [0, 1].map(|n: usize| -> Endpoint { servers[n].address.to_string().parse().unwrap() });
    let admin = client.admin();
    within(admin.drain(&one)).await.unwrap();
    let refused = within(admin.drain(&other)).await.unwrap_err();
    assert!(refused.to_string().contains("last broker"), "{refused}");
    let orders = client.topic("orders");
    for _ in 0..10 {
        orders.send(Message::new("x")).await.unwrap();
    }
    assert_eq!(servers[0].count(&["XLEN", &stream("orders", 0)]), 0);
    assert!(within(admin.cancel_drain(&one)).await.unwrap());
    assert!(!within(admin.cancel_drain(&one)).await.unwrap());
    // Within ten seconds it gets messages again.
    within(async {
        while servers[0].count(&["XLEN", &stream("orders", 0)]) == 0 {
            orders.send(Message::new("x")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

fn endpoint(server: &Redis) -> Endpoint {
    server.address.into()
}

/// Stores `messages` messages with one key on the first server, and returns a client of all the servers.
async fn fleet_with_one_key(servers: &[Redis], messages: u64) -> Client {
    let orders = client_of(&servers[..1]).await.topic("orders");
    let sent = within(orders.send_all((0..messages).map(|n| Message::new(n.to_string()).key_str("k")))).await;
    assert!(sent.iter().all(Result::is_ok));
    let client = client_of(servers).await;
    within(client.until(|fleet| fleet.iter().all(|broker| broker.ready))).await.unwrap();
    client
}

#[tokio::test]
async fn the_rest_of_a_key_goes_elsewhere_when_its_target_starts_to_drain() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let length = |index: usize| servers[index].count(&["XLEN", &stream("orders", 0)]);
    let admin = fleet_with_one_key(&servers, 8_000).await.admin();
    let drain = within(admin.drain(&endpoint(&servers[0]))).await.unwrap();
    let moved = within(drain.move_idle()).await.unwrap();
    assert!(moved < 8_000, "the key must be only partly moved");

    let (first, second) = if length(1) > 0 { (1, 2) } else { (2, 1) };
    within(admin.drain(&endpoint(&servers[first]))).await.unwrap();
    while within(drain.move_idle()).await.unwrap() > 0 {}
    assert_eq!([0, first, second].map(length), [0, moved, 8_000 - moved]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_stays_if_its_copy_reached_a_broker_that_may_have_been_found_empty() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    servers[0].ask(&["LPUSH", "imq:mail", "a", "b"]);
    let client = client_of(&servers).await;
    within(client.until(|fleet| fleet.iter().all(|broker| broker.ready))).await.unwrap();
    let admin = client.admin();
    let drain = within(admin.drain_for_shutdown(&endpoint(&servers[0]), Duration::from_secs(600))).await.unwrap();

    // The move finds its target unmarked, and then waits at the copy.
    servers[1].ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let moving = tokio::spawn(async move { drain.move_idle().await });
    eventually(|| servers[1].text(&["CLIENT", "LIST"]), |clients| clients.contains("cmd=lpush")).await;
    // A mark from long ago: the target's own drain may have ended. In one packet, it is set before the copy.
    let mut operator = std::net::TcpStream::connect(servers[1].address()).unwrap();
    std::io::Write::write_all(&mut operator, b"CLIENT UNPAUSE\r\nSET streaming:mq:draining 1\r\n").unwrap();

    assert!(within(moving).await.unwrap().is_err());
    assert_eq!([0, 1].map(|index| servers[index].count(&["LLEN", "imq:mail"])), [2, 2]);
}

/// What waits in list queues counts, and is moved when nobody takes it.
#[cfg(feature = "lists")]
#[tokio::test]
async fn drain_counts_and_moves_list_queues_without_consumers() {
    use flota_tokio::topic::When;
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers[..1]).await;
    let letters = client.list("letters");
    for n in 0..25 {
        within(letters.push(&n)).await.unwrap();
    }
    within(letters.push_when(&99, When::After(Duration::from_secs(3_600)))).await.unwrap();
    drop(client);

    let client = client_of(&servers).await;
    let source: Endpoint = servers[0].address.to_string().parse().unwrap();
    let drain = within(client.admin().drain(&source)).await.unwrap();
    let now = within(drain.look()).await.unwrap();
    assert_eq!((count(&now, LeftKind::Queue), count(&now, LeftKind::Scheduled)), (25, 1));
    assert!(!now.left.iter().any(|left| left.consumed));
    assert_eq!(within(drain.move_idle()).await.unwrap(), 26);
    assert_eq!(within(drain.look()).await.unwrap().left, []);

    assert_eq!(servers[1].count(&["ZCARD", "imq:letters:delayed"]), 1);
    // In the order in which they were pushed.
    let mut mails = within(client.list("letters").in_flight(1).subscribe()).await.unwrap();
    for n in 0..25 {
        let mail = within(mails.next()).await.unwrap();
        assert_eq!(mail.json::<u32>().unwrap(), n);
        mail.done();
    }
}
