//! A namespace keeps every key under its prefix, and separates clients that share a server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::{ConnectError, Error, LeftKind, Position};
use flota_core::op::{Order, Retention, Start};
use flota_tokio::config::Credentials;
use flota_tokio::topic::When;
use flota_tokio::{Client, Config, Letters, Message, Options, Request, connect_with};

use super::refused;
use crate::support::{Redis, eventually, has_run, require_redis, within};

const SOON: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_secs(3_600);

/// Awaits a call that must succeed.
async fn ok<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
    within(call).await.unwrap()
}

fn config(servers: &[Redis]) -> Config {
    Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap()
}

async fn client(config: Config, namespace: Option<&str>) -> Client {
    let brokers = config.brokers.len();
    let client = ok(connect_with(namespace.into_iter().fold(Options::from(config), Options::namespace))).await;
    ok(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == brokers)).await;
    client
}

/// Two servers, and a client in the namespace `shop` whose user has no other keys.
async fn limited(rules: &[&str]) -> (Vec<Redis>, Client) {
    let servers = Redis::several(2, &["--notify-keyspace-events", "Ex"]);
    for server in &servers {
        let user = ["ACL", "SETUSER", "shop", "on", ">secret", "~shop:*", "allchannels", "+@all"];
        assert_eq!(server.ask(&[&user, rules].concat()), ["OK"]);
    }
    let credentials = Some(Arc::new(Credentials { user: "shop".into(), password: "secret".into() }));
    let client = client(Config { credentials, ..config(&servers) }, Some("shop")).await;
    (servers, client)
}

fn keys(servers: &[Redis], pattern: &str) -> BTreeSet<String> {
    servers.iter().flat_map(|server| server.ask(&["KEYS", pattern])).collect()
}

fn assert_confined(servers: &[Redis]) {
    assert_eq!(refused(servers), [""; 0]);
    // One listing, because a key can expire or appear between two.
    assert_eq!(Vec::from_iter(keys(servers, "*").into_iter().filter(|key| !key.starts_with("shop:"))), [""; 0]);
}

async fn use_every_pattern(client: &Client) {
    let mut news = ok(client.subscribe("news")).await;
    ok(client.publish("news", "hi")).await;
    assert_eq!(within(news.next()).await.unwrap().body(), b"hi");

    let orders = client.topic("orders").partitions(2);
    for message in [Message::new("again").key("k"), Message::new("never"), Message::new("late").delay(SOON)] {
        ok(orders.send(message)).await;
    }
    for group in [
        orders.group("shared").dedupe(HOUR),
        orders.group("ordered").order(Order::Key).claim_after(Duration::from_secs(3)),
    ] {
        let mut jobs = ok(group.retry(SOON, SOON).subscribe()).await;
        for _ in 0..4 {
            let job = within(jobs.next()).await.unwrap();
            ok(match job.body() {
                b"again" if job.attempt() == 1 => job.retry("again"),
                b"never" => job.reject("never"),
                _ => job.done(),
            })
            .await;
        }
        ok(jobs.close(Duration::ZERO)).await;
    }

    for list in [client.list("mail"), client.list("plain").at_most_once()] {
        let mut mails = ok(list.subscribe()).await;
        ok(list.push("now")).await;
        ok(list.push_when("later", When::After(SOON))).await;
        let mut bodies = BTreeSet::new();
        for _ in 0..2 {
            let mail = within(mails.next()).await.unwrap();
            bodies.insert(mail.json::<String>().unwrap());
            ok(mail.done()).await;
        }
        assert_eq!(bodies, ["later".into(), "now".into()].into());
        ok(mails.close(Duration::ZERO)).await;
    }

    let serving = client.service("capitals").serve(|request: Request| async move { request.body().to_uppercase() });
    let stopper = serving.stopper();
    let serving = tokio::spawn(serving);
    for service in [client.service("capitals"), client.service("capitals").compatible()] {
        assert_eq!(ok(service.call("hi")).await.content.body, "HI");
    }
    stopper.stop();
    ok(serving).await.unwrap();
}

/// Leaves messages of every kind that a drain moves.
async fn leave_backlog(client: &Client, servers: &[Redis], body: &'static str) {
    let (topic, list) = (client.topic("jobs"), client.list("todo"));
    let mut jobs = ok(topic.group("g").subscribe()).await;
    let mut mails = ok(list.subscribe()).await;
    for _ in 0..2 {
        ok(topic.send(body)).await;
        ok(within(jobs.next()).await.unwrap().reject("never")).await;
        ok(topic.send(body)).await;
        ok(within(jobs.next()).await.unwrap().retry_after("later", HOUR)).await;
        ok(list.push(body)).await;
        ok(within(mails.next()).await.unwrap().reject()).await;
    }
    ok(jobs.close(Duration::ZERO)).await;
    ok(mails.close(Duration::ZERO)).await;
    // A drain moves nothing while the server still lists the read connection of a consumer.
    let has_reader =
        |server: &Redis| [":jobs:g", ":todo:reader:"].map(|name| server.ask(&["CLIENT", "LIST"])[0].contains(name));
    eventually(|| servers.iter().flat_map(has_reader).any(|listed| listed), |listed| !listed).await;
    for message in [Message::new(body), Message::new(body).delay(HOUR)] {
        assert!(within(topic.send_all([message.clone(), message])).await.iter().all(Result::is_ok));
    }
    for when in [When::Now, When::After(HOUR)] {
        assert!(within(list.push_all([body; 2], when)).await.iter().all(Result::is_ok));
    }
}

/// Drains the first broker until no message is left there, and returns the other namespaces that the drain found.
async fn drain_first(client: &Client, servers: &[Redis]) -> Vec<String> {
    let drain = ok(client.admin().drain(&servers[0].address.into())).await;
    let left = ok(drain.look()).await.left;
    assert!([LeftKind::Backlog, LeftKind::Queue].iter().all(|kind| left.iter().any(|left| left.kind == *kind)));
    assert!(left.iter().all(|left| ["jobs", "todo"].contains(&left.topic.as_str())), "{left:?}");
    while ok(drain.move_idle()).await > 0 {}
    assert_eq!(ok(drain.look()).await.left, []);
    assert_eq!(drain.unrecognized_keys(), [""; 0]);
    drain.other_namespaces()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_pattern_stays_inside_the_namespace() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    use_every_pattern(&client).await;
    for pattern in ["shop:streaming:mq:store", "shop:streaming:mq:once:*", "shop:stream:topic:orders:dlq"] {
        assert!(!keys(&servers, pattern).is_empty(), "{pattern}");
    }
    // Scripts are sent again as text, with one prefix.
    servers.iter().for_each(|server| drop(server.ask(&["SCRIPT", "FLUSH"])));
    ok(client.topic("orders").send(Message::new("x").delay(HOUR))).await;
    assert_eq!(keys(&servers, "shop:streaming:mq:delay:orders").len(), 1);
    assert_eq!(keys(&servers, "shop:shop:*").len(), 0);
    assert_confined(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_stay_inside_the_namespace_where_info_is_forbidden() {
    require_redis!();
    let (servers, client) = limited(&["-info"]).await;
    let mut news = ok(client.subscribe("news")).await;
    ok(client.publish("news", "hi")).await;
    within(news.next()).await.unwrap();
    assert!(!keys(&servers, "shop:streaming:mq:probe:*").is_empty());
    assert!(!refused(&servers).contains(&"key".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_admin_call_stays_inside_the_namespace() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    leave_backlog(&client, &servers, "x").await;
    ok(client.publish("news", "hi")).await;
    let admin = client.admin();
    let topics = ok(admin.topics(None)).await;
    assert_eq!((topics.len(), topics[0].length, topics[0].dead, topics[0].scheduled), (1, 6, 2, 2));
    assert_eq!(ok(admin.channels(None)).await[0].length, 1);
    let queues = ok(admin.queues("imq", None)).await;
    assert_eq!((queues.len(), queues[0].length, queues[0].dead, queues[0].scheduled), (1, 2, 2, 2));
    assert_eq!(ok(admin.peek("jobs", 10)).await.len(), 6);
    assert!(!ok(ok(admin.tail("jobs", Start::Oldest)).await.next()).await.is_empty());

    assert_eq!(drain_first(&client, &servers).await, [""; 0]);
    assert_eq!(keys(&servers, "*:draining"), ["shop:streaming:mq:draining".into()].into());
    assert!(ok(admin.cancel_drain(&servers[0].address.into())).await);

    assert_eq!(ok(admin.groups("jobs")).await[0].retrying, 2);
    assert_eq!(ok(admin.dead_letters("jobs", Letters::all())).await.len(), 2);
    assert_eq!(ok(admin.replay("jobs", Letters::all())).await.done, 2);
    assert_eq!(ok(admin.drop("jobs", Letters::all())).await.done, 0);
    let scheduled = ok(client.topic("jobs").send(Message::new("x").delay(HOUR))).await;
    assert_eq!(ok(admin.cancel("jobs", &[scheduled.id])).await, 1);
    assert!(ok(admin.pause_group("jobs", "g")).await && ok(admin.resume_group("jobs", "g")).await);
    ok(admin.grow("jobs", 3)).await;
    ok(admin.retain("jobs", Retention::max_len(5))).await;
    assert_eq!(ok(admin.retention("jobs")).await[0].1, Some(Retention::max_len(5)));
    ok(admin.reset_group("jobs", "g", Position::Now, true)).await;
    ok(admin.delete_group("jobs", "g", true)).await;
    ok(admin.delete_topic("jobs", true)).await;
    assert_eq!(ok(client.list("todo").length()).await, 2);
    ok(client.list("todo").clear()).await;
    assert_eq!(keys(&servers, "*:jobs*").len() + keys(&servers, "shop:imq:todo").len(), 0);
    assert_confined(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_is_charged_and_trimmed_inside_the_namespace() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    let topic = client.topic("jobs");
    let mut jobs = ok(topic.group("g").subscribe()).await;
    ok(topic.send("x")).await;
    let job = within(jobs.next()).await.unwrap();
    servers.iter().for_each(|server| drop(server.ask(&["CONFIG", "SET", "maxmemory", "1"])));
    ok(job.retry_after("later", HOUR)).await;
    assert_eq!(keys(&servers, "*:overdraft"), ["shop:streaming:mq:overdraft".into()].into());
    let sending = tokio::spawn(async move { topic.wait(HOUR).send("y").await });
    eventually(|| servers.iter().all(|server| has_run(server, "scan")), |scanned| *scanned).await;
    servers.iter().for_each(|server| drop(server.ask(&["CONFIG", "SET", "maxmemory", "0"])));
    ok(sending).await.unwrap();
    assert_confined(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_leases_are_recovered_only_inside_the_namespace() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    let foreign = "imq:mail:worker:1:pid:1:host:a:5";
    for (lease, body) in [(format!("shop:{foreign}"), "ours"), (foreign.into(), "theirs")] {
        servers[0].ask(&["LPUSH", &lease, &format!(r#"{{"id":"1","message":"{body}","from":"a"}}"#)]);
    }
    let mut mails = ok(client.list("mail").subscribe()).await;
    let mail = within(mails.next()).await.unwrap();
    assert_eq!(mail.json::<String>().unwrap(), "ours");
    // @imqueue/core would return a lease under `shop:imq:` to the wrong list, and deletes queues without this name.
    assert_eq!(keys(&servers, "shop:imq:*:worker:*").len(), 0);
    assert_eq!(keys(&servers, "shop:streaming:mq:list:imq:mail:worker:*").len(), 1);
    assert!(servers[0].ask(&["CLIENT", "LIST"])[0].contains(" name=shop:imq:mail:reader:pid:"));
    assert_eq!(servers[0].count(&["LLEN", foreign]), 1);
    assert_eq!(refused(&servers), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_on_one_server_do_not_list_move_or_delete_each_others_messages() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let mut clients = Vec::new();
    for name in [None, Some("shop"), Some("shop:prod"), Some("shopping")] {
        let client = client(config(&servers), name).await;
        leave_backlog(&client, &servers, name.unwrap_or("none")).await;
        clients.push((client, name));
    }
    assert_eq!(
        ok(clients[0].0.admin().queues("shop", None)).await.iter().filter(|q| q.topic.starts_with("prod")).count(),
        0
    );
    let nested: [&[&str]; 4] = [&["shop", "shop:prod", "shopping"], &["prod"], &[], &[]];
    for ((client, name), nested) in clients.iter().zip(nested) {
        // Each client finds its messages intact after the ones before it drained and deleted theirs.
        let admin = client.admin();
        assert_eq!(ok(admin.draining()).await, []);
        let seen = ok(admin.peek("jobs", 100)).await;
        assert_eq!(seen.len(), 6, "{name:?}");
        let queues = ok(admin.queues("imq", None)).await;
        assert_eq!((queues.len(), queues[0].length, queues[0].dead, queues[0].scheduled), (1, 2, 2, 2));
        let prefix = name.map_or(String::new(), |name| format!("{name}:"));
        assert_eq!(servers[0].count(&["LLEN", &format!("{prefix}imq:todo")]), 1);
        assert_eq!(drain_first(client, &servers).await, nested);
        assert_eq!(servers[1].count(&["LLEN", &format!("{prefix}imq:todo")]), 2);
        ok(admin.delete_topic("jobs", true)).await;
        ok(client.list("todo").clear()).await;
        assert_eq!(ok(admin.topics(None)).await, []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_mark_stops_only_the_sends_of_its_namespace() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    servers[0].ask(&["SET", "shop:streaming:mq:draining", "1"]);
    servers[1].ask(&["SET", "streaming:mq:draining", "1"]);
    for (name, prefix, lengths) in [(None, "", [4, 0]), (Some("shop"), "shop:", [0, 4])] {
        let client = client(config(&servers), name).await;
        for _ in 0..4 {
            ok(client.topic("jobs").send("x")).await;
            ok(client.list("todo").push("x")).await;
        }
        for (command, key) in [("XLEN", "stream:topic:jobs:p:0"), ("LLEN", "imq:todo")] {
            assert_eq!([0, 1].map(|at| servers[at].count(&[command, &format!("{prefix}{key}")])), lengths);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_counts_only_in_its_own_namespace() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let (plain, shop) = (client(config(&servers), None).await, client(config(&servers), Some("shop")).await);
    for (topic, consumer, other) in [("a", &plain, &shop), ("b", &shop, &plain)] {
        let mut jobs = ok(consumer.topic(topic).group("g").subscribe()).await;
        ok(other.topic(topic).send("other")).await;
        ok(consumer.topic(topic).send("own")).await;
        assert_eq!(within(jobs.next()).await.unwrap().body(), b"own");
        assert!(matches!(within(consumer.admin().delete_topic(topic, false)).await, Err(Error::InUse { .. })));
        assert_eq!(ok(consumer.admin().groups(topic)).await[0].consumers[0].connected, 1);
        ok(other.admin().delete_topic(topic, false)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_names_a_key_of_the_wrong_type_with_its_prefix() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    servers[0].ask(&["SET", "shop:stream:topic:jobs:p:0", "text"]);
    let mut diagnostics = client.diagnostics();
    let _jobs = ok(client.topic("jobs").group("g").subscribe()).await;
    loop {
        let text = within(diagnostics.next()).await.unwrap().to_string();
        if text.contains("is not a stream") {
            return assert!(text.contains("shop:stream:topic:jobs:p:0 is not a stream"), "{text}");
        }
    }
}

/// The server's own command table is the oracle: the ACL log names any key that the client left without its prefix.
#[tokio::test(flavor = "multi_thread")]
async fn raw_commands_have_every_key_prefixed() {
    require_redis!();
    let (servers, client) = limited(&[]).await;
    let broker = client.fleet().iter().find(|broker| broker.address == servers[0].address.into()).unwrap().id;
    let raw = |words: &[&str]| Command::Raw(words.iter().map(|word| word.to_string().into()).collect());
    let table = ok(client.command(broker, raw(&["COMMAND"]))).await;
    let mut checked = 0;
    for row in table.view().items().unwrap() {
        let cells: Vec<_> = row.items().unwrap().collect();
        let (name, arity) = (cells[0].as_str().unwrap(), cells[1].as_int().unwrap());
        let is_blocking = name.starts_with('b') && !name.starts_with("bit");
        let has_channels = ["spublish", "ssubscribe", "sunsubscribe"].contains(&name);
        let is_of_module = name.contains('.');
        if cells[3].as_int() == Some(0) || is_of_module || is_blocking || has_channels || name == "migrate" {
            continue;
        }
        let mut words = vec!["1"; arity.unsigned_abs() as usize + if arity < 0 { 2 } else { 0 }];
        words[0] = name;
        // Most of these fail, but only after the server has checked their keys.
        drop(within(client.command(broker, raw(&words))).await);
        assert_eq!(refused(&servers[..1]), [""; 0], "{name}");
        checked += 1;
    }
    assert!(checked > 100, "{checked}");
    assert_confined(&servers);
}

#[tokio::test]
async fn an_invalid_name_is_a_configuration_error() {
    let options = Options::from(Config::brokers(["127.0.0.1:1"]).unwrap()).namespace("shop:*");
    let Err(ConnectError::Config(error)) = connect_with(options).await else { panic!("it was accepted") };
    assert_eq!((error.field, error.value.as_str()), ("namespace", "shop:*"));
}
