//! List queues on real servers, with what other clients put there by hand.

use std::time::{Duration, Instant};

use flota_tokio::topic::When;

use crate::support::{Redis, assert_timing, client_of, require_redis, within};

/// Puts a message aside as other clients do, and says when it is due.
fn put_aside(server: &Redis, queue: &str, n: usize, delay: Duration) -> Instant {
    let mut wire = server.connect();
    let time: Vec<u128> = wire.ask(&["TIME"]).iter().map(|part| part.parse().unwrap()).collect();
    let (ms, due) = (delay.as_millis(), Instant::now() + delay);
    let score = time[0] * 1_000 + time[1] / 1_000 + ms;
    let message = format!(r#"{{"id":"{n}","message":{n},"from":"A"}}"#);
    wire.ask(&["ZADD", &format!("imq:{queue}:delayed"), &score.to_string(), &message]);
    wire.ask(&["SET", &format!("imq:{queue}:{n}:ttl"), "", "PX", &ms.to_string(), "NX"]);
    due
}

/// Each is asked for at once, not with the next look.
#[tokio::test(flavor = "multi_thread")]
async fn keyspace_notifications_speed_up_delayed_messages() {
    require_redis!();
    const TIMES: usize = 15;
    let mut typical = Vec::new();
    for options in [&["--notify-keyspace-events", "Ex"][..], &[]] {
        let servers = Redis::several(1, options);
        let client = client_of(&servers).await;
        let mut mails = within(client.list("Later").subscribe()).await.unwrap();
        let mut late = Vec::new();
        for n in 0..TIMES {
            let due = put_aside(&servers[0], "Later", n, Duration::from_millis(100));
            let mail = within(mails.next()).await.unwrap();
            late.push(due.elapsed());
            assert_eq!(mail.json::<usize>().unwrap(), n);
            mail.done();
        }
        late.sort();
        println!("{options:?}: {late:?}");
        typical.push(late[TIMES / 2]);
        assert_timing!(late[TIMES - 1] < Duration::from_secs(3), "{late:?}");
    }
    // The server itself looks for expired keys ten times a second; others are looked for once.
    assert_timing!(typical[0] < Duration::from_millis(300), "{typical:?}");
    assert_timing!(typical[1] > typical[0], "{typical:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_counted_and_cleared_on_all_brokers() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let (mail, other) = (client.list("Mail"), client.list("Mail:other"));
    for n in 0..6 {
        within(mail.push(&n)).await.unwrap();
        within(other.push(&n)).await.unwrap();
        within(mail.push_when(&n, When::After(Duration::from_secs(60)))).await.unwrap();
    }
    assert_eq!((within(mail.length()).await.unwrap(), within(other.length()).await.unwrap()), (6, 6));
    within(mail.clear()).await.unwrap();
    assert_eq!((within(mail.length()).await.unwrap(), within(other.length()).await.unwrap()), (0, 6));
    for server in &servers {
        assert_eq!(server.ask(&["EXISTS", "imq:Mail:delayed"]), ["0"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_settings_of_other_clients_are_left_unchanged() {
    require_redis!();
    let servers = Redis::several(1, &["--notify-keyspace-events", "KEA"]);
    let server = &servers[0];
    // Who watches for others, a queue beside ours, and what somebody has in hand of it.
    let theirs = ["imq:watch:lock", "imq:Mailbox", "imq:Mailbox:worker:3f0c2a52:1"];
    server.ask(&["SET", theirs[0], ""]);
    server.ask(&["LPUSH", theirs[1], "a"]);
    server.ask(&["LPUSH", theirs[2], "b"]);
    let client = client_of(&servers).await;
    let mail = client.list("Mail");
    let mut mails = within(mail.subscribe()).await.unwrap();
    for when in [When::Now, When::After(Duration::from_millis(1))] {
        within(mail.push_when(&1, when)).await.unwrap();
        within(within(mails.next()).await.unwrap().done()).await.unwrap();
    }
    // The dead are looked for as soon as somebody consumes; this one is dead, and not of this queue.
    crate::support::eventually(|| crate::support::has_run(server, "scan"), |has| *has).await;
    within(mail.clear()).await.unwrap();
    within(mails.close(Duration::from_secs(1))).await.unwrap();
    within(client.close(Duration::from_secs(1))).await.unwrap();
    assert_eq!(server.ask(&["EXISTS", theirs[0], theirs[1], theirs[2]]), ["3"]);
    // Its configuration is read, and not written.
    assert!(!crate::support::has_run(server, "config|set"));
    assert_eq!(server.ask(&["CONFIG", "GET", "notify-keyspace-events"])[1], "AKE");
    let mut keys = server.ask(&["KEYS", "imq:*"]);
    keys.sort();
    assert_eq!(keys, [theirs[1], theirs[2], theirs[0]]);
}
