//! Replicated sends against a real primary and replica.

use std::time::Duration;

use flota_tokio::op::{NotSent, OpError, Policy};
use flota_tokio::{Config, Diagnostic, Diagnostics, Error, Message, Options, connect_with};

use crate::support::{Redis, calls, client_of, eventually, require_redis, stream, within};

fn primary() -> Redis {
    Redis::with(&["--repl-diskless-sync-delay", "0"])
}

/// Starts a replica, and waits until it acknowledges writes.
async fn replica_of(primary: &Redis) -> Redis {
    let replica = Redis::with(&["--replicaof", "127.0.0.1", &primary.address.port().to_string()]);
    let confirmed = || {
        let mut wire = primary.connect();
        wire.ask(&["INCR", "replica-check"]);
        wire.ask(&["WAIT", "1", "100"])
    };
    eventually(confirmed, |count| count == &["1"]).await;
    replica
}

fn length(server: &Redis, topic: &str) -> u64 {
    server.count(&["XLEN", &stream(topic, 0)])
}

async fn next_with_code(diagnostics: &mut Diagnostics, code: &str) -> Diagnostic {
    loop {
        let next = within(diagnostics.next()).await.unwrap();
        if next.code() == code {
            return next;
        }
    }
}

#[tokio::test]
async fn confirmed_messages_are_on_the_replica_and_share_a_wait() {
    require_redis!();
    let servers = [primary()];
    let replica = replica_of(&servers[0]).await;
    let client = client_of(&servers).await;
    servers[0].ask(&["CONFIG", "RESETSTAT"]);
    // `partitions` rebuilds the topic's settings, and must keep the replica count.
    let topic = client.topic("t").replicas(1).partitions(1);
    let results = within(topic.send_all((0..2_000).map(|n| n.to_string()))).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(length(&replica, "t"), 2_000);
    let waits = calls(&servers[0], "wait").count;
    assert!((2..=200).contains(&waits), "{waits} WAITs for 2,000 messages");

    within(topic.send(Message::new("later").delay(Duration::from_secs(600)))).await.unwrap();
    assert_eq!(replica.count(&["ZCARD", "streaming:mq:delay:t:0"]), 1);
}

#[tokio::test]
async fn a_frozen_replica_delays_only_replicated_sends() {
    require_redis!();
    let server = primary();
    let replica = replica_of(&server).await;
    let options = Options::from(Config::brokers([server.address.to_string()]).unwrap());
    let client = connect_with(options.stall_after(Duration::from_millis(200))).await.unwrap();
    let mut diagnostics = client.diagnostics();
    let topic = client.topic("t").replicas(1).wait(Duration::from_secs(120));
    within(topic.send("first")).await.unwrap();

    replica.signal("STOP");
    let (patient, once) = (topic.clone(), topic.clone().policy(Policy::AtMostOnce));
    let patient = tokio::spawn(async move { patient.send("patient").await });
    let once = tokio::spawn(async move { once.send("once").await });
    assert!(matches!(within(once).await.unwrap(), Err(Error::Op(OpError::Ambiguous(_)))));
    let warning = next_with_code(&mut diagnostics, "replicas_missing").await;
    assert_eq!(warning.broker().unwrap().to_string(), server.address.to_string());
    assert!(warning.message().contains("0 of 1") && warning.remedy().is_some(), "{warning}");

    let plain = client.topic("plain");
    let mut consumer = plain.group("g").subscribe().await.unwrap();
    for _ in 0..50 {
        within(plain.send("x")).await.unwrap();
        within(consumer.next()).await.unwrap().done();
    }
    eventually(|| server.count(&["XPENDING", &stream("plain", 0), "g"]), |pending| *pending == 0).await;
    let unwritten = within(topic.clone().wait(Duration::from_millis(100)).send("unwritten")).await;
    assert_eq!(unwritten, Err(Error::Op(OpError::NotSent(NotSent::NoBroker))));
    assert!(!patient.is_finished());

    replica.signal("CONT");
    within(patient).await.unwrap().unwrap();
    assert_eq!(length(&replica, "t"), 3, "no message was written twice");
    assert!(next_with_code(&mut diagnostics, "recovered").await.message().contains("replicated sends"));
}

#[tokio::test]
async fn a_broker_without_a_replica_gets_messages_only_after_it_has_one() {
    require_redis!();
    let servers = [primary(), primary()];
    let first_replica = replica_of(&servers[0]).await;
    let client = client_of(&servers).await;
    let topic = client.topic("t").replicas(1);
    let results = within(topic.send_all((0..1_000).map(|n| n.to_string()))).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!([length(&first_replica, "t"), length(&servers[1], "t")], [1_000, 0]);
    let names = (0..40).map(|n| Message::new("x").unique(n.to_string()).delay(Duration::from_secs(600)));
    assert!(within(topic.send_all(names)).await.iter().all(Result::is_ok));
    assert_eq!(first_replica.count(&["ZCARD", "streaming:mq:delay:t:0"]), 40);

    let second_replica = replica_of(&servers[1]).await;
    within(async {
        while length(&second_replica, "t") == 0 {
            topic.send("x").await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn a_new_connection_does_not_confirm_an_earlier_write() {
    require_redis!();
    let servers = [primary()];
    let replica = replica_of(&servers[0]).await;
    let client = client_of(&servers).await;
    let topic = client.topic("t").replicas(1).wait(Duration::from_secs(3));
    within(topic.send("first")).await.unwrap();

    replica.signal("STOP");
    let send = tokio::spawn(async move { topic.send("second").await });
    eventually(|| length(&servers[0], "t"), |length| *length == 2).await;
    servers[0].ask(&["CLIENT", "KILL", "TYPE", "normal"]);
    assert!(matches!(within(send).await.unwrap(), Err(Error::Op(OpError::Ambiguous(_)))));
    assert_eq!(length(&servers[0], "t"), 2, "the check on the new connection prevents a duplicate");
}

#[tokio::test]
async fn a_restricted_user_in_a_namespace_needs_the_wait_command() {
    require_redis!();
    let server = primary();
    let replica = replica_of(&server).await;
    server.ask(&["ACL", "SETUSER", "shop", "on", ">pw", "~shop:*", "+@all", "-@dangerous", "-wait"]);
    let config = Config::brokers([server.address.to_string()]).unwrap();
    let credentials = flota_tokio::config::Credentials { user: "shop".into(), password: "pw".into() };
    let options = Options::from(Config { credentials: Some(credentials.into()), ..config }).namespace("shop");
    let topic = connect_with(options).await.unwrap().topic("t").replicas(1);
    let key = format!("shop:{}", stream("t", 0));

    let refused = within(topic.send("x")).await.unwrap_err();
    assert!(matches!(refused, Error::Op(OpError::Refused(_))) && refused.to_string().contains("'wait'"), "{refused}");
    assert_eq!(server.count(&["XLEN", &key]), 0);

    server.ask(&["ACL", "SETUSER", "shop", "+wait"]);
    within(topic.send("x")).await.unwrap();
    assert_eq!(replica.count(&["XLEN", &key]), 1);
}
