//! Retries and scheduled messages against real servers.

use std::time::{Duration, Instant, SystemTime};

use flota_tokio::op::Settled;
use flota_tokio::topic::MessageId;
use flota_tokio::{Client, Message};

use crate::support::{Redis, client_of, require_redis, within};

async fn fleet() -> (Redis, Client) {
    let server = Redis::start();
    let client = client_of(std::slice::from_ref(&server)).await;
    (server, client)
}

#[tokio::test]
async fn a_retry_reaches_only_its_group_and_carries_its_attempt_number() {
    require_redis!();
    let (server, client) = fleet().await;
    let orders = client.topic("orders");
    let (base, cap) = (Duration::from_millis(100), Duration::from_millis(200));
    let mut failing = within(orders.group("failing").retry(base, cap).max_deliveries(3).subscribe()).await.unwrap();
    let mut other = within(orders.group("other").subscribe()).await.unwrap();
    orders.send(Message::new("x").header("a", "b")).await.unwrap();

    let mut last = Instant::now();
    for attempt in 1..=3 {
        let job = within(failing.next()).await.unwrap();
        assert_eq!((job.attempt(), job.is_retry(), job.body()), (attempt, attempt > 1, &b"x"[..]));
        assert_eq!(job.header("a"), Some(&b"b"[..]));
        if attempt > 1 {
            // Half of the backoff at least, which doubles.
            let least = base * 2u32.pow(attempt - 2) / 2;
            assert!(last.elapsed() >= least, "attempt {attempt} came after {:?}", last.elapsed());
        }
        last = Instant::now();
        assert_eq!(within(job.retry("no")).await, Ok(Settled::Ok));
    }
    let dead = within(client.admin().dead_letters("orders", flota_tokio::Letters::all())).await.unwrap();
    assert_eq!((dead.len(), dead[0].attempts, dead[0].deliveries), (1, 3, 1));
    let job = within(other.next()).await.unwrap();
    assert_eq!(job.attempt(), 1);
    within(job.done()).await.unwrap();
    let nothing = tokio::time::timeout(Duration::from_millis(300), other.next()).await;
    assert!(nothing.is_err(), "the other group saw a retry: {nothing:?}");
    assert_eq!(
        server.count(&["EXISTS", "streaming:mq:retry:orders:failing:0", "streaming:mq:retry:orders:failing"]),
        0
    );
}

#[tokio::test]
async fn scheduled_messages_come_when_they_are_due_to_every_group_and_can_be_cancelled() {
    require_redis!();
    let (server, client) = fleet().await;
    let orders = client.topic("orders");
    let mut one = within(orders.group("one").subscribe()).await.unwrap();
    let mut two = within(orders.group("two").subscribe()).await.unwrap();
    let far = SystemTime::now() + Duration::from_secs(3_600);
    let sent = within(orders.send_all((0..3).map(|n| Message::new(n.to_string()).at(far)))).await;
    let later: Vec<MessageId> = sent.iter().map(|stored| stored.as_ref().unwrap().id).collect();
    // An id is scheduled only once.
    let again = within(orders.send(Message::new("x").id(later[0]).delay(Duration::from_secs(9)))).await.unwrap();
    assert_eq!(again.due, sent[0].as_ref().unwrap().due);
    let scheduled = async || within(client.admin().topics(Some("orders"))).await.unwrap()[0].scheduled;
    assert_eq!(scheduled().await, 3);
    assert_eq!(within(client.admin().cancel("orders", &later[..2])).await.unwrap(), 2);
    assert_eq!(within(client.admin().cancel("orders", &later[..2])).await.unwrap(), 0);
    assert_eq!(scheduled().await, 1);

    let began = Instant::now();
    let stored = within(orders.send(Message::new("x").delay(Duration::from_secs(2)))).await.unwrap();
    assert!(stored.due.is_some());
    for jobs in [&mut one, &mut two] {
        let job = within(jobs.next()).await.unwrap();
        assert_eq!((job.body(), job.id(), job.attempt()), (&b"x"[..], stored.id.to_string().as_str(), 1));
        assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
        within(job.done()).await.unwrap();
    }
    assert_eq!(scheduled().await, 1);
    assert_eq!(server.count(&["ZCARD", "streaming:mq:delay:orders:0"]), 1);
}

/// However much is due at once, no command keeps the server busy for long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_thousand_messages_due_at_once_do_not_block_the_server() {
    const COUNT: usize = 100_000;
    require_redis!();
    let (server, client) = fleet().await;
    let orders = client.topic("orders");
    let due = SystemTime::now() + Duration::from_secs(3_600);
    let sent = orders.send_all((0..COUNT).map(|n| Message::new(n.to_string()).at(due))).await;
    assert!(sent.iter().all(Result::is_ok));
    assert_eq!(server.count(&["ZCARD", "streaming:mq:delay:orders:0"]), COUNT as u64);
    // Their time comes for all of them in the same moment.
    let all_due = "local due = redis.call('ZRANGE', KEYS[1], 0, -1)
        for _, item in ipairs(due) do redis.call('ZADD', KEYS[1], 1, item) end
        redis.call('ZADD', KEYS[2], 1, '0')
        return #due";
    server.ask(&["CONFIG", "RESETSTAT"]);
    server.ask(&["EVAL", all_due, "2", "streaming:mq:delay:orders:0", "streaming:mq:delay:orders"]);
    let slow_us = crate::support::watch_for_slow(&server, crate::support::calls(&server, "eval").mean_us);

    let mut jobs = within(orders.group("g").in_flight(1_000).subscribe()).await.unwrap();
    for _ in 0..COUNT {
        within(jobs.next()).await.unwrap().done();
    }
    let calls = crate::support::calls(&server, "evalsha");
    assert!(calls.count >= COUNT as u64 / 100, "{calls:?}");
    crate::support::assert_all_short(&server, &calls, slow_us);
}

#[tokio::test]
async fn messages_of_one_key_with_the_same_delay_or_due_time_keep_their_order() {
    require_redis!();
    let (_server, client) = fleet().await;
    let now = SystemTime::now();
    // One millisecond has 4,096 distinct scores.
    for (name, count) in [("delay", 500), ("at", 4_200)] {
        let messages = (0..count).map(|n| Message::new(n.to_string()).key("k"));
        let timed = messages.map(|it| if name == "at" { it.at(now) } else { it.delay(Duration::from_millis(50)) });
        assert!(within(client.topic(name).send_all(timed)).await.iter().all(Result::is_ok));
        let mut jobs = within(client.topic(name).group("g").subscribe()).await.unwrap();
        for n in 0..count {
            let job = within(jobs.next()).await.unwrap();
            assert_eq!(job.body(), n.to_string().as_bytes(), "{name}");
            job.done();
        }
    }
}

#[cfg(feature = "lists")]
#[tokio::test]
async fn list_messages_with_the_same_delay_keep_their_order() {
    require_redis!();
    let (_server, client) = fleet().await;
    let when = flota_tokio::topic::When::After(Duration::from_millis(50));
    assert!(within(client.list("Q").push_all(0..300, when)).await.iter().all(Result::is_ok));
    let mut mails = within(client.list("Q").subscribe()).await.unwrap();
    for n in 0..300 {
        let mail = within(mails.next()).await.unwrap();
        assert_eq!(mail.json::<u32>().unwrap(), n);
        mail.done();
    }
}

#[tokio::test]
async fn scheduling_an_id_again_warns_the_sender() {
    require_redis!();
    let (_server, client) = fleet().await;
    let (topic, mut diagnostics) = (client.topic("t"), client.diagnostics());
    let first = within(topic.send(Message::new("old").delay(Duration::from_secs(3_600)))).await.unwrap();
    within(topic.send(Message::new("new").id(first.id).delay(Duration::from_secs(1)))).await.unwrap();
    while within(diagnostics.next()).await.unwrap().code() != "already_scheduled" {}
}
