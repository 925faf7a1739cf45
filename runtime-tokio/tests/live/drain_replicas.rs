//! Drains whose source or target has replicas.

use std::time::{Duration, Instant};

use flota_tokio::{Client, Config, Drain, Error, connect};

use crate::support::{Redis, client_of, eventually, require_redis, stream, within};

fn server() -> Redis {
    Redis::with(&["--repl-diskless-sync-delay", "0"])
}

async fn replica_of(primary: &Redis) -> Redis {
    let replica = server();
    replica.ask(&["REPLICAOF", "127.0.0.1", &primary.address.port().to_string()]);
    eventually(|| replica.text(&["INFO", "replication"]), |info| info.contains("master_link_status:up")).await;
    // The primary sends no writes before the replica's first acknowledgement.
    let token = replica.address();
    primary.ask(&["SET", "token", &token]);
    eventually(|| replica.text(&["GET", "token"]), |value| *value == token).await;
    replica
}

/// Stores 250 messages on the first server, and starts to drain it.
async fn drain_first(servers: &[&Redis], primaries: usize) -> (Client, Drain) {
    let fill = "for i = 1, 250 do redis.call('XADD', KEYS[1], '*', 'payload', i) end return 0";
    servers[0].ask(&["EVAL", fill, "1", &stream("t", 0)]);
    let client = connect(Config::brokers(servers.iter().map(|server| server.address())).unwrap()).await.unwrap();
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() >= primaries)).await.unwrap();
    let drain = within(client.admin().drain(&servers[0].address.into())).await.unwrap();
    (client, drain)
}

fn length(server: &Redis) -> u64 {
    server.count(&["XLEN", &stream("t", 0)])
}

/// Repeats moves, as the command does, until the source is empty.
async fn empty(drain: &Drain) {
    within(async {
        while !drain.look().await.is_ok_and(|now| now.left.is_empty()) {
            let _ = drain.move_idle().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_originals_stay_until_the_replicas_of_the_target_confirm_the_copies() {
    require_redis!();
    for may_read_info in [true, false] {
        let (source, target) = (server(), server());
        let replica = replica_of(&target).await;
        if !may_read_info {
            target.ask(&["ACL", "SETUSER", "default", "-info"]);
        }
        let (_client, drain) = drain_first(&[&source, &target], 2).await;
        replica.signal("STOP");
        for _ in 0..2 {
            assert_eq!(within(drain.move_idle()).await, Err(Error::NoSuchBroker(target.address.into())));
        }
        assert!(length(&source) == 250 && length(&target) <= 100);
        replica.signal("CONT");
        empty(&drain).await;
        assert!(length(&replica) >= 250);
    }
}

#[tokio::test]
async fn a_primary_whose_replica_was_promoted_out_of_sight_gets_no_messages() {
    require_redis!();
    let (source, old) = (server(), server());
    let new = replica_of(&old).await;
    old.ask(&["CONFIG", "RESETSTAT"]);
    new.ask(&["REPLICAOF", "NO", "ONE"]);
    eventually(|| old.info("replication", "connected_slaves"), |replicas| *replicas == 0).await;
    let (client, drain) = drain_first(&[&source, &old], 2).await;
    let mut diagnostics = client.diagnostics();
    assert_eq!(within(drain.move_idle()).await, Err(Error::NoSuchBroker(old.address.into())));
    assert_eq!([&source, &old].map(length), [250, 0]);
    while !within(diagnostics.next()).await.unwrap().message().contains("has lost its replicas") {}
}

#[tokio::test]
async fn an_old_primary_that_still_has_a_replica_gets_no_messages() {
    require_redis!();
    // Before its first client, a broker has no store id, and the two primaries get different ones.
    for has_store_id in [true, false] {
        let (source, old) = (server(), server());
        if has_store_id {
            old.ask(&["SET", "streaming:mq:store", "00000000-0000-0000-0000-000000000001"]);
        }
        let (new, _third) = (replica_of(&old).await, replica_of(&old).await);
        new.ask(&["REPLICAOF", "NO", "ONE"]);
        eventually(|| old.info("replication", "connected_slaves"), |replicas| *replicas == 1).await;
        let (_client, drain) = drain_first(&[&source, &old, &new], 2).await;
        empty(&drain).await;
        assert_eq!([&old, &new].map(length), [0, 250]);
    }
}

#[tokio::test]
async fn a_drain_for_shutdown_gives_a_new_primary_time_to_appear_if_the_target_refuses_info() {
    require_redis!();
    let servers = [server(), server()];
    servers[0].ask(&["XADD", &stream("t", 0), "*", "payload", "x"]);
    servers[1].ask(&["ACL", "SETUSER", "default", "-info"]);
    let (admin, begun) = (client_of(&servers).await.admin(), Instant::now());
    let drain = within(admin.drain_for_shutdown(&servers[0].address.into(), Duration::MAX)).await.unwrap();
    empty(&drain).await;
    assert!(begun.elapsed() > Duration::from_secs(2) && length(&servers[1]) == 1);
}

#[tokio::test]
async fn a_backup_is_not_a_lost_replica() {
    require_redis!();
    let (source, target) = (server(), server());
    let mut backup = std::net::TcpStream::connect(target.address).unwrap();
    std::io::Write::write_all(&mut backup, b"SYNC\r\n").unwrap();
    eventually(|| target.info("stats", "sync_full"), |syncs| *syncs == 1).await;
    drop(backup);
    eventually(|| target.info("replication", "connected_slaves"), |replicas| *replicas == 0).await;
    let (_client, drain) = drain_first(&[&source, &target], 2).await;
    assert_eq!(within(drain.move_idle()).await, Ok(250));
}

/// Asks for a copy as `redis-cli --rdb` does. The server lists the connection as a replica until it is dropped.
async fn start_backup(server: &Redis) -> std::net::TcpStream {
    let mut backup = std::net::TcpStream::connect(server.address).unwrap();
    std::io::Write::write_all(&mut backup, b"SYNC\r\n").unwrap();
    eventually(|| server.text(&["INFO", "replication"]), |info| info.contains(",port=0,")).await;
    backup
}

#[tokio::test]
async fn a_drain_waits_for_no_running_backup() {
    require_redis!();
    for has_replica in [false, true] {
        let (source, target) = (server(), server());
        let replica = if has_replica { Some(replica_of(&target).await) } else { None };
        let _backup = start_backup(&target).await;
        let (_client, drain) = drain_first(&[&source, &target], 2).await;
        empty(&drain).await;
        assert!(length(replica.as_ref().unwrap_or(&target)) >= 250);
        assert!(target.text(&["INFO", "replication"]).contains(",port=0,"), "the backup has ended");
    }
}

#[tokio::test]
async fn a_running_backup_does_not_hide_a_lost_replica_from_the_doctor() {
    require_redis!();
    for had_replica in [false, true] {
        let servers = [server()];
        if had_replica {
            drop(replica_of(&servers[0]).await);
            eventually(|| servers[0].info("replication", "connected_slaves"), |replicas| *replicas == 0).await;
        }
        let _backup = start_backup(&servers[0]).await;
        let admin = client_of(&servers).await.admin();
        let snapshot = within(admin.snapshot()).await.unwrap();
        let findings = within(admin.doctor().examine(&snapshot)).await;
        assert_eq!(findings.iter().any(|finding| finding.code() == "replica_missing"), had_replica, "{findings:#?}");
    }
}

#[tokio::test]
async fn a_key_waits_for_its_new_broker_to_fail_over() {
    require_redis!();
    let (source, mut target, other) = (server(), server(), server());
    let replica = replica_of(&target).await;
    let keyed = "for i = 1, 50 do redis.call('XADD', KEYS[1], '*', 'payload', i, 'key', i) end return 0";
    source.ask(&["EVAL", keyed, "1", &stream("keyed", 0)]);
    let (client, drain) = drain_first(&[&source, &target, &replica, &other], 3).await;
    eventually(|| replica.count(&["EXISTS", "streaming:mq:store"]), |has_store_id| *has_store_id == 1).await;
    target.kill();
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2)).await.unwrap();
    assert!(within(drain.move_idle()).await.unwrap() < 300);

    replica.ask(&["REPLICAOF", "NO", "ONE"]);
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 3)).await.unwrap();
    empty(&drain).await;
    assert!(replica.count(&["XLEN", &stream("keyed", 0)]) > 0);
}

#[tokio::test]
async fn a_drain_continues_on_the_replica_that_replaces_its_source() {
    require_redis!();
    let (mut source, target) = (server(), server());
    let replica = replica_of(&source).await;
    let (_client, drain) = drain_first(&[&source, &replica, &target], 2).await;
    eventually(|| replica.count(&["EXISTS", flota_core::key::DRAINING]), |marked| *marked == 1).await;
    source.kill();
    replica.ask(&["REPLICAOF", "NO", "ONE"]);
    empty(&drain).await;
    assert_eq!([&replica, &target].map(length), [0, 250]);
    assert_eq!(drain.address(), replica.address.into());
}

#[tokio::test]
async fn a_drain_does_not_finish_while_its_broker_has_a_second_primary() {
    require_redis!();
    let (source, rival, target) = (server(), server(), server());
    let _replica = replica_of(&rival).await;
    // A promoted replica that has restarted no longer names its predecessor, so only the store id connects the two.
    for server in [&source, &rival] {
        server.ask(&["SET", flota_core::key::STORE, "0123456789abcdef0123456789abcdef"]);
    }
    let (client, drain) = drain_first(&[&source, &rival, &target], 3).await;
    let mut diagnostics = client.diagnostics();
    assert!(within(drain.copy_topic_settings()).await.is_err());
    within(async { while diagnostics.next().await.unwrap().code() != "drain_two_primaries" {} }).await;
    rival.ask(&["REPLICAOF", "127.0.0.1", &source.address.port().to_string()]);
    rival.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2)).await.unwrap();
    within(drain.copy_topic_settings()).await.unwrap();
}

#[tokio::test]
async fn a_drain_of_a_promoted_replica_does_not_finish_before_the_old_primary_is_demoted() {
    require_redis!();
    let (old, target) = (server(), server());
    old.ask(&["SET", flota_core::key::STORE, "0123456789abcdef0123456789abcdef"]);
    let source = replica_of(&old).await;
    source.ask(&["REPLICAOF", "NO", "ONE"]);
    let (client, drain) = drain_first(&[&source, &old, &target], 2).await;
    let mut diagnostics = client.diagnostics();
    empty(&drain).await;
    assert_eq!(within(drain.copy_topic_settings()).await, Err(Error::NoSuchBroker(old.address.into())));
    within(async { while diagnostics.next().await.unwrap().code() != "drain_two_primaries" {} }).await;

    old.ask(&["REPLICAOF", "127.0.0.1", &source.address.port().to_string()]);
    within(async {
        while drain.copy_topic_settings().await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}
