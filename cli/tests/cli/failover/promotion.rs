//! Two primaries: a replica is promoted while its primary still accepts writes.

use std::time::Duration;

use flota_tokio::{Config, connect};

use super::delayed_link::DelayedLink;
use super::feed::{Feed, assert_consumed};
use super::sentinel::Sentinel;
use super::{Network, STORE_ID, follow, promote, replica_of, replicate, server, wait_for_info};
use crate::support::wait::within;
use crate::support::{Folder, Redis, Running, Said, eventually, repeating, require_redis, run, stream_of};

#[test]
fn a_sentinel_failover_loses_no_send_of_any_kind() {
    require_redis!();
    let (network, old) = (Network::new(), server(&[]));
    let new = replica_of(old.address);
    let sentinel = Sentinel::monitor(&old);
    let _announcers = [network.announce(&old, &[]), network.announce_replica(&new, &[])];
    let both = list(&[&old, &new]);
    let feeds = [
        Feed::start(&["send", "plain", "--broker", &both]),
        Feed::start(&["send", "discovered", "--discover", &network.to]),
        Feed::start(&["send", "keyed", "--key", "k", "--broker", &both]),
        Feed::start(&["send", "scheduled", "--delay", "1s", "--broker", &both]),
        Feed::start(&["push", "queue", "--broker", &both]),
    ];
    let feeds = std::sync::Mutex::new(feeds);
    let write = || feeds.lock().unwrap().iter_mut().for_each(|feed| feed.write(1));
    repeating(write, || {
        eventually(|| length(&old, "discovered"), |length| *length > 0);
        sentinel.fail_over();
        network.wait_for("ready", &new);
    });
    let [plain, discovered, keyed, scheduled, queue] = feeds.into_inner().unwrap().map(Feed::end);
    for (topic, (lines, said)) in [("plain", plain), ("discovered", discovered), ("scheduled", scheduled)] {
        assert_quiet(&said.succeeded());
        assert_consumed(&["consume", topic, "--group", "g", "--broker", &new.address()], lines);
    }
    assert_quiet(&keyed.1.succeeded());
    assert_in_order(&new, "keyed", keyed.0);
    assert_quiet(&queue.1.succeeded());
    assert_consumed(&["pop", "queue", "--broker", &new.address()], queue.0);
}

#[test]
fn keyed_sends_that_the_successor_lacks_are_sent_again_in_order() {
    require_redis!();
    let old = server(&[]);
    let link = DelayedLink::to(old.address, Duration::ZERO);
    let new = online_replica(&old, &link);
    let mut feed = Feed::start(&["send", "t", "--key", "k", "--broker", &list(&[&old, &new])]);
    feed.write(10);
    eventually(|| length(&new, "t"), |length| *length == 10);
    link.hold();
    feed.write(20);
    eventually(|| length(&old, "t"), |length| *length == 30);
    promote(&new);
    eventually(|| length(&new, "t"), |length| *length >= 30);
    feed.write(5);
    let (lines, said) = feed.end();
    let said = said.succeeded();
    assert_quiet(&said);
    assert!(said.json()[0]["resent"].as_u64() >= Some(20) && said.err.contains("sends_repeated"), "{said:?}");
    assert_in_order(&new, "t", lines);
}

#[test]
fn new_commands_use_only_the_successor() {
    require_redis!();
    let (network, old) = (Network::new(), server(&[]));
    let new = replica_of(old.address);
    run(&["send", "t", "before", "--broker", &old.address()], b"").succeeded();
    crate::support::create_group(&[&old], "t", "g");
    replicate(&old, &new);
    promote(&new);
    let _announcers = [network.announce(&old, &[]), network.announce(&new, &[])];
    network.wait_for("ready", &new);
    let both = list(&[&old, &new]);
    for fleet in [["--broker", &both], ["--discover", &network.to]] {
        assert_quiet(&run(&[&["send", "t", "after"], &fleet[..]].concat(), b"").succeeded());
    }
    assert_eq!((length(&old, "t"), length(&new, "t")), (1, 3));
    let topic = run(&["topics", "t", "--json", "--broker", &both], b"").succeeded().json().remove(0);
    assert!(topic["length"] == 3 && topic["partial"].is_null(), "{topic}");
    // No client has used this namespace, so the servers have no common store id for it yet.
    for _ in 0..2 {
        run(&["send", "t", "m", "--namespace", "n", "--broker", &both], b"").succeeded();
    }
    assert_eq!(new.count(&["XLEN", &format!("n:{}", stream_of("t"))]), 2);

    old.text(&["DEL", STORE_ID]);
    let topic = run(&["topics", "t", "--json", "--broker", &both], b"").succeeded().json().remove(0);
    assert_eq!(topic["length"], 4, "a new store id makes it a separate broker");
}

#[test]
fn a_running_handler_is_acknowledged_on_the_successor_and_the_backlog_is_handled_once() {
    require_redis!();
    let (network, old, folder) = (Network::new(), server(&[]), Folder::new());
    let _announcer = network.announce(&old, &[]);
    let (handled, gate) = (folder.path().join("handled"), folder.path().join("gate"));
    let handler =
        format!("echo \"$(cat)\" >>'{}'; until [ -e '{}' ]; do sleep 0.05; done", handled.display(), gate.display());
    let handled = || std::fs::read_to_string(&handled).unwrap_or_default();
    let limits = ["--in-flight", "1", "--claim-after", "5m", "--handler-timeout", "4m", "--discover", &network.to];
    let consumer = Running::start(&[&["consume", "t", "--group", "g", "-v", "--exec", &handler], &limits[..]].concat());
    run(&["send", "t", "--broker", &old.address()], b"1\n2\n3\n").succeeded();
    eventually(handled, |handled| handled == "1\n");
    // The first replica gives the primary a new replication id, after the consumer's handshake.
    let new = replica_of(old.address);
    replicate(&old, &new);
    promote(&new);
    let _announcer = network.announce(&new, &[]);
    consumer.until_said("replaced by");
    std::fs::write(&gate, "").unwrap();
    run(&["send", "t", "4", "--broker", &new.address()], b"").succeeded();
    assert_eq!(eventually(handled, |handled| handled.contains('4')), "1\n2\n3\n4\n");
    eventually(|| new.pending("t", "g"), |pending| *pending == 0);
    consumer.signal("TERM");
    assert_quiet(&consumer.ended());
}

#[test]
fn a_server_started_from_a_copied_snapshot_is_a_clone_and_both_are_read() {
    require_redis!();
    let (original, disk) = (server(&[]), Folder::new());
    let _replica = replica_of(original.address);
    run(&["send", "t", "copied", "--broker", &original.address()], b"").succeeded();
    // The replica can be in sync before the original has reaped the process that wrote the snapshot.
    eventually(|| original.info("persistence", "rdb_bgsave_in_progress"), |saving| *saving == 0);
    assert_eq!(original.text(&["SAVE"]), "OK");
    std::fs::copy(original.folder().join("dump.rdb"), disk.path().join("dump.rdb")).unwrap();
    let clone = server(&["--dir", disk.path().to_str().unwrap()]);
    run(&["send", "t", "original", "--broker", &original.address()], b"").succeeded();
    run(&["send", "t", "clone", "--broker", &clone.address()], b"").succeeded();
    let consumer = Running::start(&["consume", "t", "--group", "g", "--json", "--broker", &list(&[&original, &clone])]);
    consumer.until_said("duplicate_store");
    for body in ["original", "clone"] {
        consumer.until(|message| message["body"] == body);
    }
}

#[test]
fn a_replica_that_answers_masterdown_is_a_replica() {
    require_redis!();
    let (primary, replica) = (server(&[]), server(&["--replica-serve-stale-data", "no"]));
    follow(&replica, primary.address);
    drop(primary);
    wait_for_info(&replica, "master_link_status:down");
    let consumer = Running::start(&["consume", "t", "--group", "g", "-v", "--broker", &replica.address()]);
    assert!(consumer.until_said("broker_unready").contains("the server is a replica"));
}

#[test]
fn a_producer_that_sees_only_the_demotion_or_the_death_sends_to_another_broker() {
    require_redis!();
    for dies in [false, true] {
        let (mut old, other) = (server(&[]), server(&[]));
        let link = DelayedLink::to(old.address, Duration::ZERO);
        let new = online_replica(&old, &link);
        let mut feed = Feed::start(&["send", "t", "--broker", &list(&[&old, &other])]);
        link.hold();
        feed.write(20);
        eventually(|| (length(&old, "t"), length(&other, "t")), |(old, other)| *old > 0 && old + other == 20);
        promote(&new);
        if dies {
            old.kill();
        } else {
            follow(&old, new.address);
            old.text(&["CLIENT", "KILL", "TYPE", "normal"]);
        }
        // Without waiting for the resend, the end of the input could overtake the loss of the connection.
        eventually(|| length(&other, "t"), |length| *length == 20);
        feed.end().1.succeeded();
    }
}

#[test]
fn a_producer_that_has_never_seen_the_promoted_replica_sends_to_another_broker() {
    require_redis!();
    let (mut old, other) = (server(&[]), server(&[]));
    let new = replica_of(old.address);
    replicate(&old, &new);
    promote(&new);
    wait_for_info(&old, "connected_slaves:0");
    let mut feed = Feed::start(&["send", "t", "--broker", &list(&[&old, &other])]);
    feed.write(20);
    eventually(|| (length(&old, "t"), length(&other, "t")), |(old, other)| *old > 0 && old + other == 20);
    old.kill();
    eventually(|| length(&other, "t"), |length| *length == 20);
    feed.end().1.succeeded();
}

#[test]
fn sends_that_cannot_be_stored_again_fail_the_command() {
    require_redis!();
    let old = server(&[]);
    let link = DelayedLink::to(old.address, Duration::ZERO);
    let new = online_replica(&old, &link);
    link.hold();
    let mut feed = Feed::start(&["send", "t", "-v", "--wait", "5s", "--broker", &old.address()]);
    feed.write(7);
    eventually(|| length(&old, "t"), |length| *length == 7);
    promote(&new);
    follow(&old, new.address);
    old.text(&["CLIENT", "KILL", "TYPE", "normal"]);
    feed.until_said("the server is a replica");
    let (_, said) = feed.end();
    assert!(said.code() == 1 && said.err.contains("sends_possibly_lost"), "{said:?}");
    assert_eq!(said.json()[0]["possibly_lost"], 7);
}

#[test]
fn a_send_that_is_interrupted_in_a_failover_resumes_before_the_lost_lines() {
    require_redis!();
    let mut old = server(&[]);
    let link = DelayedLink::to(old.address, Duration::ZERO);
    let _new = online_replica(&old, &link);
    link.hold();
    let mut feed = Feed::start(&["send", "t", "--broker", &old.address()]);
    feed.write(7);
    eventually(|| length(&old, "t"), |length| *length == 7);
    // The server has written its earlier replies by the time that it answers this.
    old.text(&["PING"]);
    old.kill();
    let said = feed.interrupt();
    let summary = said.json().remove(0);
    assert!(said.code() == 130 && summary["possibly_lost"] == 7 && summary["stopped_at_line"] == 1, "{said:?}");
}

#[tokio::test]
async fn a_client_that_closes_before_it_can_see_the_failover_reports_its_sends() {
    require_redis!();
    for is_promoted in [false, true] {
        let old = server(&[]);
        let new = replica_of(old.address);
        // The primary lists its replica as online only some time after the replica reports the link as up.
        replicate(&old, &new);
        let client = connect(Config::brokers([old.address()]).unwrap()).await.unwrap();
        within(client.ready()).await.unwrap();
        if is_promoted {
            promote(&new);
            wait_for_info(&old, "connected_slaves:0");
        }
        within(client.topic("t").send("m")).await.unwrap();
        let report = within(client.close(Duration::from_secs(5))).await.unwrap();
        assert_eq!(report.failed, u64::from(is_promoted));
    }
}

#[test]
fn sends_that_are_repeated_after_a_timeout_are_reported() {
    require_redis!();
    let only = server(&[]);
    let mut feed = Feed::start(&["send", "t", "--broker", &only.address()]);
    feed.write(1);
    eventually(|| length(&only, "t"), |length| *length == 1);
    only.text(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    feed.write(1);
    eventually(|| only.info("clients", "blocked_clients"), |blocked| *blocked > 0);
    only.text(&["CLIENT", "KILL", "TYPE", "normal"]);
    only.text(&["CLIENT", "UNPAUSE"]);
    let said = feed.end().1.succeeded();
    assert!(said.json()[0]["resent"] == 1 && said.err.contains("sends_repeated"), "{said:?}");
}

/// Starts a replica behind `link`. A client counts it only once the primary lists it as online, which can be later than the
/// replica reports the link as up.
fn online_replica(primary: &Redis, link: &DelayedLink) -> Redis {
    let replica = replica_of(link.address);
    wait_for_info(primary, "state=online");
    replica
}

fn list(servers: &[&Redis]) -> String {
    servers.iter().map(|server| server.address()).collect::<Vec<_>>().join(",")
}

fn length(server: &Redis, topic: &str) -> u64 {
    server.count(&["XLEN", &stream_of(topic)])
}

fn assert_quiet(said: &Said) {
    assert!(!["duplicate_store", "keys_moved", "possibly_lost"].iter().any(|code| said.err.contains(code)), "{said:?}");
}

/// Checks that no number was skipped, and that the stream ends with the last. A resend may go back.
fn assert_in_order(server: &Redis, topic: &str, lines: u64) {
    let words = server.ask(&["XRANGE", &stream_of(topic), "-", "+"]);
    let bodies: Vec<u64> = words.windows(2).filter(|w| w[0] == "payload").map(|w| w[1].parse().unwrap()).collect();
    assert!(bodies[0] == 0 && bodies.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{bodies:?}");
    assert_eq!(bodies.last(), Some(&(lines - 1)));
}
