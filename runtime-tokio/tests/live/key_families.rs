//! Every stored key is declared in the core's table, and deletions and drains treat it as declared.

#[path = "../../../core/src/key/families.rs"]
mod families;

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::Duration;

use flota_tokio::{Client, Letters, Limit, Message, MessageId, Request, Schedule, Start, TrackedState, When};

use self::families::{FAMILIES, Fate, Owner};
use crate::support::{PATIENCE, Redis, client_of, eventually, require_redis, within};

const HOUR: Duration = Duration::from_secs(3_600);

/// Examples of the families that need a large group, many retries, an older client, an announcer, a fault or a drain, or that vanish too
/// quickly to be seen reliably.
const RARE: &[&str] = &[
    "streaming:mq:lease:t:g:turn",
    "streaming:mq:lease:t:g:wake",
    "streaming:mq:topic:t:index:g:0:retry",
    "streaming:mq:list:imq:q:worker:1",
    "streaming:mq:list:imq:q:sweep",
    "streaming:mq:draining",
    "streaming:mq:drain-notes",
    "streaming:mq:moved",
    "streaming:mq:roster",
    "streaming:mq:counted",
    "streaming:mq:overdraft",
    "streaming:mq:probe:client:1",
    "streaming:mq:reordering:stream:topic:t:p:0",
    "req:s:1",
    "chan:1",
];

#[test]
fn the_wire_format_describes_every_family() {
    let wire = include_str!("../../../docs/wire.md");
    for (pattern, ..) in FAMILIES {
        assert!(wire.contains(&format!("`{pattern}`")), "docs/wire.md lacks {pattern}");
    }
}

#[tokio::test]
async fn every_key_is_declared_and_is_deleted_with_its_owner() {
    require_redis!();
    let server = Redis::start();
    let mut all = use_every_feature(&server).await;
    all.extend(RARE.iter().map(ToString::to_string));
    let seen: BTreeSet<&str> = all.iter().map(|key| family(key).0).collect();
    let unseen: Vec<_> = FAMILIES.iter().filter(|(pattern, ..)| !seen.contains(pattern)).collect();
    assert!(unseen.is_empty(), "`use_every_feature` wrote no key of {unseen:?}");

    // Stand-ins replace the keys that have gone, so that only a deletion can remove a key.
    all.retain(|key| family(key).1 != Owner::Broker);
    for key in &all {
        server.ask(&["PERSIST", key]);
        server.ask(&["SET", key, "", "NX"]);
    }
    let admin = client_of(from_ref(&server)).await.admin();
    let assert_deleted = |is_deleted: fn(&str, Owner) -> bool| {
        let left = keys(&server);
        all.iter().for_each(|key| assert_eq!(!left.contains(key), is_deleted(key, family(key).1), "{key}"));
    };
    within(admin.delete_group("t", "g", true)).await.unwrap();
    assert_deleted(|key, owner| owner == Owner::Group && !key.contains(":g2"));
    within(admin.delete_topic("t", true)).await.unwrap();
    assert_deleted(|_, owner| owner != Owner::Fleet);
}

#[tokio::test]
async fn a_drain_moves_copies_or_leaves_each_key_as_declared() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    use_every_feature(&servers[0]).await;
    let mut before = keys(&servers[0]);
    before.retain(|key| family(key).1 != Owner::Broker);
    // Only a handled id is copied. Until then, the key is a lock that names its broker.
    before.retain(|key| !key.contains(":once:") || key.ends_with(&MessageId::of(b"done").to_string()));
    let drain = within(client_of(&servers).await.admin().drain(&servers[0].address.into())).await.unwrap();
    while within(drain.move_all()).await.unwrap() > 0 {}
    assert_eq!(within(drain.look()).await.unwrap().left, []);
    within(drain.copy_topic_settings()).await.unwrap();

    let [source, target] = [0, 1].map(|index| keys(&servers[index]));
    source.union(&target).for_each(|key| _ = family(key));
    let fate = |key: &str| match servers[0].ask(&["TYPE", key])[0].as_str() {
        _ if !target.contains(key) => Fate::Left,
        // A drained stream keeps its key, and `look` has found nothing unfinished in it.
        "none" | "stream" => Fate::Moved,
        _ => Fate::Copied,
    };
    let wrong: Vec<_> =
        before.iter().map(|key| (key, fate(key))).filter(|(key, fate)| *fate != family(key).2).collect();
    assert!(wrong.is_empty(), "these fates differ from the table: {wrong:?}");
}

/// Returns the keys that existed during or after the use. Only the topic `t` is used, with the groups `g` and `g2`.
async fn use_every_feature(server: &Redis) -> BTreeSet<String> {
    let client = client_of(from_ref(server)).await;
    within(client.publish("c", "x")).await.unwrap();
    tokio::spawn(client.service("s").serve(async |_: Request| String::new()));
    within(client.service("s").timeout(PATIENCE).call("x")).await.unwrap();
    let mut seen = within(use_topic(&client, server)).await;
    seen.extend(within(use_controls(&client, server)).await);
    seen.extend(within(use_list(&client, server)).await);
    within(client.close(HOUR)).await.unwrap();
    &seen | &keys(server)
}

async fn use_topic(client: &Client, server: &Redis) -> BTreeSet<String> {
    let topic = client.topic("t").partitions(1);
    let group = topic.group("g").in_flight(1).partitioned().dedupe(HOUR).track(HOUR);
    let mut jobs = group.subscribe().await.unwrap();
    let mut next = async |name| {
        topic.send(Message::new("x").unique(name)).await.unwrap();
        jobs.next().await.unwrap()
    };
    next("done").await.done().await.unwrap();
    next("dead").await.reject("no").await.unwrap();
    next("replayed").await.reject("no").await.unwrap();
    next("retried").await.retry_after("later", HOUR).await.unwrap();
    assert_eq!(group.wait(MessageId::of(b"done"), PATIENCE).await.unwrap().state, TrackedState::Done);
    let unfinished = next("released").await;
    topic.send_all(["backlog"; 60]).await;
    group.status(MessageId::parse("01900000-0000-7000-8000-000000000000").unwrap()).await.unwrap();
    let seen = keys(server);
    jobs.close(Duration::ZERO).await.unwrap();
    drop(unfinished);
    client.admin().replay("t", Letters::ids([MessageId::of(b"replayed").to_string()])).await.unwrap();
    topic.cancel(topic.send(Message::new("x").unique("cancelled")).await.unwrap().id).await.unwrap();
    topic.debounce(HOUR).send_all(["replaced", "x"].map(|body| Message::new(body).key("k"))).await;
    seen
}

async fn use_controls(client: &Client, server: &Redis) -> BTreeSet<String> {
    let topic = client.topic("t");
    let (shared, keyed) =
        (Limit::new("all").rate(0.001).concurrency(1), Limit::new("each").rate(0.001).concurrency_each(1).per_key());
    let group = topic.group("g2").start(Start::Now).partitioned().limit(shared).unwrap().limit(keyed).unwrap();
    let mut jobs = group.subscribe().await.unwrap();
    topic.send(Message::new("x").key("k")).await.unwrap();
    let job = jobs.next().await.unwrap();
    let yearly = topic.recur("n", Schedule::every(365 * 24 * HOUR).unwrap()).unwrap();
    yearly
        .run_until(eventually(|| keys(server), |keys| keys.contains("streaming:mq:recur:t:n")), |_| "x")
        .await
        .unwrap();
    let seen = eventually(|| keys(server), |keys| keys.contains("streaming:mq:throttled")).await;
    job.done();
    jobs.close(HOUR).await.unwrap();
    seen
}

async fn use_list(client: &Client, server: &Redis) -> BTreeSet<String> {
    let list = client.list("q");
    let mut mails = list.subscribe().await.unwrap();
    list.push("done").await.unwrap();
    mails.next().await.unwrap().done().await.unwrap();
    list.push("rejected").await.unwrap();
    let mail = mails.next().await.unwrap();
    let seen = eventually(|| keys(server), |keys| keys.contains("streaming:mq:list:imq:q:consumers")).await;
    mail.reject();
    mails.close(HOUR).await.unwrap();
    list.push("waiting").await.unwrap();
    list.push_when("delayed", When::After(HOUR)).await.unwrap();
    seen
}

fn keys(server: &Redis) -> BTreeSet<String> {
    server.ask(&["KEYS", "*"]).into_iter().collect()
}

fn family(key: &str) -> (&'static str, Owner, Fate) {
    let found: Vec<_> = FAMILIES.iter().filter(|(pattern, ..)| matches(pattern, key)).collect();
    assert_eq!(found.len(), 1, "{key} needs exactly one row in core/src/key/families.rs: {found:?}");
    *found[0]
}

fn matches(pattern: &str, key: &str) -> bool {
    let mut parts = key.split(':');
    for expected in pattern.split(':') {
        let Some(part) = parts.next() else { return false };
        let is_match = match expected {
            // These can contain colons.
            "…" | "STREAM" | "OWNER" | "CLIENT" => return true,
            "P" => part == "imq",
            "i" | "MINUTE" => part.parse::<u64>().is_ok(),
            "ID" | "DIGEST" => MessageId::parse(part).is_some(),
            _ => part == expected || expected.starts_with(char::is_uppercase),
        };
        if !is_match {
            return false;
        }
    }
    parts.next().is_none()
}
