//! The announcer beside a replica, and beside a server whose role changes.

use super::{Network, STORE_ID, follow, promote, replica_of, replicate, server, wait_for_info};
use crate::support::{Redis, eventually, require_redis, run};

/// Waits for enough redials that a stall would have been reported, which takes 5 s.
pub(super) fn wait_for_redials(replica: &Redis) {
    let handshakes = || {
        let stats = replica.text(&["INFO", "commandstats"]);
        let calls = stats.split_once("cmdstat_time:calls=").and_then(|(_, rest)| rest.split_once(','));
        calls.map_or(0, |(calls, _)| calls.parse::<u32>().unwrap())
    };
    let (begun, before) = (std::time::Instant::now(), handshakes());
    eventually(handshakes, |now| *now >= before + 10 && begun.elapsed().as_secs() >= 6);
}

#[test]
fn a_replica_is_explained_once_and_announced_when_it_is_promoted() {
    require_redis!();
    let (network, primary) = (Network::new(), server(&[]));
    let replica = replica_of(primary.address);
    let announcer = network.announce_replica(&replica, &[]);
    run(&["send", "t", "m", "--broker", &primary.address()], b"").succeeded();
    wait_for_redials(&replica);
    assert!(!network.has_heard_of(&replica));

    let store_id = primary.text(&["GET", STORE_ID]);
    drop(primary);
    promote(&replica);
    network.wait_for("ready", &replica);
    assert_eq!(replica.text(&["GET", STORE_ID]), store_id);
    announcer.signal("TERM");
    let log = announcer.ended().succeeded().err;
    let (before, _) = log.split_once("\nannouncing").unwrap();
    let before: Vec<_> = before.lines().filter(|line| !line.contains("risky_setting")).collect();
    assert_eq!(before, [format!("not announcing {}: it is a replica; waiting for its promotion", replica.address)]);
}

#[test]
fn a_primary_that_is_demoted_without_closing_connections_is_withdrawn() {
    require_redis!();
    let (network, old, new) = (Network::new(), server(&[]), server(&[]));
    let _announcer = network.announce(&old, &[]);
    network.wait_for("ready", &old);
    follow(&old, new.address);
    network.wait_for("withdrawn", &old);
}

#[test]
fn a_demotion_is_not_reported_as_stranded_messages() {
    require_redis!();
    let (network, old) = (Network::new(), server(&[]));
    let new = replica_of(old.address);
    run(&["send", "t", "m", "--broker", &old.address()], b"").succeeded();
    let announcer = network.announce(&old, &["-vv"]);
    announcer.until_said("counted 1 message");
    promote(&new);
    // Sentinel sends these two commands.
    follow(&old, new.address);
    old.text(&["CLIENT", "KILL", "TYPE", "normal"]);
    assert!(announcer.until_said("when last counted").contains("has become a replica"));
    announcer.signal("TERM");
    let log = announcer.ended().succeeded().err;
    assert!(!log.contains("messages_stranded") && !log.contains("cannot count"), "{log}");
}

#[test]
fn drain_on_stop_leaves_a_replica_alone_and_fails_only_without_its_primary() {
    require_redis!();
    let (network, primary, other) = (Network::new(), server(&[]), server(&[]));
    let replica = replica_of(primary.address);
    run(&["send", "t", "m", "--broker", &primary.address()], b"").succeeded();
    replicate(&primary, &replica);
    let stop = || {
        let announcer = network.announce_replica(&replica, &["--drain-on-stop", "60s", "--broker", &other.address()]);
        announcer.signal("TERM");
        announcer.ended()
    };
    assert!(stop().succeeded().err.contains("nothing to drain"));

    // The replica takes a minute to notice that its primary is silent.
    primary.signal("STOP");
    let failed = stop();
    assert!(failed.code() == 1 && failed.err.contains("does not answer"), "{failed:?}");

    drop(primary);
    wait_for_info(&replica, "master_link_status:down");
    let failed = stop();
    assert!(failed.code() == 1 && failed.err.contains("keep the replica's data"), "{failed:?}");
    assert_eq!(other.text(&["KEYS", "stream:*"]), "");
}

#[test]
fn a_drain_on_stop_names_the_failover_that_ends_it() {
    require_redis!();
    let (network, old, other) = (Network::new(), server(&[]), server(&[]));
    let new = replica_of(old.address);
    let announcer = network.announce(&old, &["--drain-on-stop", "600s", "--broker", &other.address()]);
    network.wait_for("ready", &old);
    // Without a target the drain cannot finish first.
    run(&["send", "t", "m", "--broker", &old.address()], b"").succeeded();
    other.text(&["CONFIG", "SET", "maxmemory", "1"]);
    announcer.signal("TERM");
    eventually(|| new.text(&["EXISTS", flota_core::key::DRAINING]), |exists| exists == "1");
    promote(&new);
    follow(&old, new.address);
    old.text(&["CLIENT", "KILL", "TYPE", "normal"]);
    let said = announcer.ended();
    assert!(said.code() == 1 && said.err.contains("a failover ended the drain"), "{said:?}");
}

#[test]
fn every_promotion_ends_a_drain_that_the_old_primary_began() {
    require_redis!();
    const MARK: &str = "streaming:mq:draining";
    let (network, first, other) = (Network::new(), server(&[]), server(&[]));
    let announcer = network.announce(&first, &["-vv"]);
    announcer.until_said("counted no messages");
    let second = replica_of(first.address);
    promote(&second);
    follow(&first, second.address);
    announcer.until_said("it is a replica");

    let draining = network.announce(&second, &["--drain-on-stop", "60s", "--broker", &other.address()]);
    network.wait_for("ready", &second);
    draining.signal("TERM");
    eventually(|| first.text(&["EXISTS", MARK]), |exists| exists == "1");
    drop((draining, second));
    promote(&first);
    announcer.until_said("back in service");
    assert_eq!(first.text(&["EXISTS", MARK]), "0");
}

#[test]
fn an_empty_server_is_not_announced_until_it_has_the_replicas_that_it_requires() {
    require_redis!();
    let (network, primary) = (Network::new(), server(&["--min-replicas-to-write", "1"]));
    let announcer = network.announce(&primary, &[]);
    announcer.until_said("fewer replicas than min-replicas-to-write");
    assert!(!network.has_heard_of(&primary));
    let _replica = replica_of(primary.address);
    network.wait_for("ready", &primary);
    assert_eq!(primary.text(&["EXISTS", STORE_ID]), "1");
}
