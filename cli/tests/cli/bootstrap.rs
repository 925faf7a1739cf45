//! `--bootstrap` on real servers. `sim/tests/sim/apps/bootstrap.rs` covers partitions and stale copies.

mod fleets;
mod trust;

use std::collections::BTreeSet;

use crate::support::{
    Redis, Running, Said, broadcast_address, eventually, free_udp_port, require_redis, run, stream_of,
};

const ROSTER: &str = "streaming:mq:roster";

/// Starts an announcer for `server`, and waits until `via` lists it.
pub(crate) fn join(server: &Redis, via: &Redis, flags: &[&str]) -> Running {
    let announcer = announce(server, &via.address(), flags);
    until_listed(via, server, "up");
    announcer
}

fn announce(server: &Redis, via: &str, flags: &[&str]) -> Running {
    Running::start(&[&["announce", "--redis", &server.address(), "--bootstrap", via], flags].concat())
}

fn until_listed(on: &Redis, server: &Redis, state: &str) {
    let field = format!("@{} imq-broker", server.address());
    eventually(|| on.ask(&["HGET", ROSTER, &field]).concat(), |entry| entry.split(' ').nth(1) == Some(state));
}

fn through(via: &str, args: &[&str]) -> Said {
    run(&[args, &["--bootstrap", via]].concat(), "x\n".repeat(60).as_bytes())
}

/// Sends 60 messages, and returns which of the servers got some.
pub(crate) fn used(via: &str, flags: &[&str], servers: &[Redis]) -> Vec<bool> {
    let sent = through(via, &[&["send", "orders"], flags].concat()).succeeded().text();
    servers.iter().map(|server| sent.contains(&server.address())).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn without_udp_every_broker_is_replaced_under_load_and_no_message_is_lost() {
    use std::io::Write;
    use std::sync::atomic::{AtomicUsize, Ordering};

    require_redis!();
    let rules = "table inet t { chain c { type filter hook output priority 0; meta l4proto udp counter drop; }; }";
    crate::isolation::in_namespace(&format!("ip link set lo up && nft '{rules}'"), || {
        let (mut old, new) = (Redis::several(2, &[]), Redis::several(2, &[]));
        let leaving: Vec<Running> = old.iter().map(|server| join(server, &old[0], &["--drain-on-stop=120s"])).collect();
        let first = format!("--bootstrap={}", old[0].address());
        let workers = [(); 4].map(|()| Running::start(&["consume", "orders", "-g", "g", "--namespace=shop", &first]));
        let (input, pipe) = std::io::pipe().unwrap();
        let producer = Running::reading(crate::support::flota(&["send", "orders", "--namespace=shop", &first]), input);
        run(&["send", "unread", &first], "x\n".repeat(100).as_bytes()).succeeded();

        let sent = AtomicUsize::new(0);
        let send = || (0..10).for_each(|_| writeln!(&pipe, "{}", sent.fetch_add(1, Ordering::Relaxed)).unwrap());
        let handled = || workers.iter().flat_map(Running::lines).collect::<BTreeSet<String>>().len();
        let _announcers = crate::support::repeating(send, || {
            let third = join(&new[0], &old[1], &[]);
            leaving.iter().for_each(|announcer| announcer.signal("TERM"));
            for (announcer, server) in leaving.into_iter().zip(&mut old) {
                announcer.ended_after(std::time::Duration::from_secs(130)).succeeded();
                server.kill();
            }
            let fourth = join(&new[1], &new[0], &[]);
            eventually(|| new[1].text(&["INFO", "commandstats"]).contains("cmdstat_xadd"), |is_used| *is_used);
            [third, fourth]
        });
        drop(pipe);
        producer.ended().succeeded();
        eventually(handled, |handled| *handled == sent.load(Ordering::Relaxed));
        assert_eq!(new[0].count(&["XLEN", &stream_of("unread")]), 100);
        let rules = std::process::Command::new("nft").args(["list", "ruleset"]).output().unwrap();
        assert!(String::from_utf8_lossy(&rules.stdout).contains("packets 0 "), "a datagram was sent: {rules:?}");
    });
}

/// As behind a headless Service, each announcer may reach only its own server by the name itself.
#[cfg(target_os = "linux")]
#[test]
fn brokers_that_start_together_behind_one_name_become_one_fleet() {
    require_redis!();
    let hosts = "f=$(mktemp) && printf '127.0.0.%s fleet.test\\n' 2 3 4 >$f && mount --bind $f /etc/hosts && rm $f";
    crate::isolation::in_namespace(&format!("ip link set lo up && {hosts} && export RESOLV_MULTI=on"), || {
        let servers = [2, 3, 4].map(|host| {
            let mut server = Redis::on_port(6379, &["--bind", &format!("127.0.0.{host}"), "--protected-mode", "no"]);
            server.address.set_ip([127, 0, 0, host].into());
            server
        });
        let _announcers =
            [0, 1].map(|at| announce(&servers[at], "fleet.test", &["--advertise", &servers[at].address()]));
        servers.iter().for_each(|on| servers[..2].iter().for_each(|server| until_listed(on, server, "up")));
        assert_eq!(used("fleet.test", &[], &servers), [true, true, false]);
    });
}

#[test]
fn a_managed_server_joins_by_command_and_leaves_by_a_drain() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let [a, b] = [0, 1].map(|at| servers[at].address());
    assert_eq!(through("127.0.0.1:1", &["roster", "add", &b]).code(), 1, "it would be a fleet of its own");
    assert!(through(&a, &["send", "orders"]).succeeded().err.contains("is not in the roster"));
    through(&a, &["roster", "add", &a]).succeeded();
    assert!(through(&a, &["roster", "add", &format!("redis://{b}/2")]).err.contains("uses database 0"));
    through(&a, &["roster", "add", &b]).succeeded();
    assert_eq!(used(&b, &["--namespace=new"], &servers), [true, true]);
    assert_eq!(through(&a, &["roster", "--json", "--namespace=newer"]).json().len(), 2);

    // Without announcers, the clients repair a wiped copy.
    let watch = Running::start(&["watch", "--json", "--bootstrap", &a]);
    watch.until(|line| line["address"] == *b);
    servers[0].text(&["DEL", ROSTER]);
    until_listed(&servers[0], &servers[1], "up");

    through(&a, &["drain", &b, "--move"]).succeeded();
    assert_eq!(through(&a, &["roster", "--json"]).json().len(), 1);
    assert_eq!(used(&b, &["--namespace=newer"], &servers), [true, false]);
    // The messages of a namespace that was not drained are still read.
    through(&a, &["consume", "orders", "-g", "g", "--namespace=new", "--max=60"]).succeeded();
    through(&a, &["drain", &b, "--cancel"]).succeeded();
    assert_eq!(used(&a, &[], &servers), [true, true]);
}

/// A backup takes this list for the whole fleet.
#[test]
fn the_roster_shows_a_member_in_any_state_before_its_first_count() {
    require_redis!();
    let mut servers = Redis::several(4, &[]);
    let via = servers[0].address();
    for server in &servers {
        through(&via, &["roster", "add", &server.address()]).succeeded();
    }
    let states = |servers: &[Redis]| {
        let lines = through(&via, &["roster", "--json", "--namespace=new"]).succeeded().json();
        let line_of = |server: &Redis| lines.iter().find(|line| line["address"] == *server.address());
        Vec::from_iter(servers.iter().filter_map(line_of).map(|line| line["state"].clone()))
    };
    assert_eq!(states(&servers), ["ready"; 4]);
    servers[1].text(&["CONFIG", "SET", "maxmemory", "1"]);
    servers[2].text(&["SET", "new:streaming:mq:draining", "1"]);
    servers[3].kill();
    assert_eq!(states(&servers), ["ready", "full", "draining", "unavailable"]);
}

#[test]
fn after_a_failover_the_old_primary_still_leads_to_the_fleet() {
    require_redis!();
    let servers = Redis::several(2, &["--repl-diskless-sync-delay", "0"]);
    let old = servers[0].address();
    servers[1].text(&["REPLICAOF", "127.0.0.1", &servers[0].address.port().to_string()]);
    let _announcers = [join(&servers[0], &servers[0], &[]), announce(&servers[1], &old, &[])];
    let worker = Running::start(&["consume", "orders", "-g", "g", "--json", "--bootstrap", &old]);
    until_listed(&servers[1], &servers[0], "up");
    assert_eq!(used(&servers[1].address(), &[], &servers), [true, false]);
    eventually(|| servers[0].text(&["INFO", "replication"]), |info| info.contains("state=online"));
    assert_eq!(servers[0].text(&["FAILOVER"]), "OK");
    until_listed(&servers[0], &servers[1], "up");
    until_listed(&servers[0], &servers[0], "replica");
    through(&old, &["send", "orders", "after"]).succeeded();
    worker.until(|line| line["body"] == "after");
}

#[test]
fn a_running_client_finds_the_replica_of_its_only_broker() {
    require_redis!();
    let mut servers = Redis::several(2, &["--repl-diskless-sync-delay", "0"]);
    let [old, new] = [0, 1].map(|at| servers[at].address());
    servers[1].text(&["REPLICAOF", "127.0.0.1", &servers[0].address.port().to_string()]);
    let (first, _second) = (join(&servers[0], &servers[0], &[]), announce(&servers[1], &old, &[]));
    until_listed(&servers[1], &servers[1], "replica");
    let watch = Running::start(&["watch", "--json", "--bootstrap", &old]);
    watch.until(|line| line["event"] == "ready");
    drop(first);
    servers[0].kill();
    servers[1].text(&["REPLICAOF", "NO", "ONE"]);
    watch.until(|line| line["event"] == "ready" && line["address"] == *new);
    until_listed(&servers[1], &servers[0], "gone");
}

#[test]
fn a_server_and_its_replica_can_be_added_after_every_member_has_left() {
    require_redis!();
    let mut servers = Redis::several(3, &[]);
    let [left, primary, replica] = [0, 1, 2].map(|at| servers[at].address());
    let announcer = join(&servers[0], &servers[0], &[]);
    announcer.signal("TERM");
    announcer.ended().succeeded();
    servers[2].text(&["REPLICAOF", "127.0.0.1", &servers[1].address.port().to_string()]);
    through(&left, &["roster", "add", &primary]).succeeded();
    assert_eq!(used(&left, &[], &servers), [false, true, false]);
    through(&primary, &["roster", "add", &replica]).succeeded();
    let watch = Running::start(&["watch", "--json", "--bootstrap", &primary]);
    watch.until(|line| line["event"] == "ready");
    servers[1].kill();
    servers[2].text(&["REPLICAOF", "NO", "ONE"]);
    watch.until(|line| line["event"] == "ready" && line["address"] == *replica);
}

#[test]
fn an_unlisted_bootstrap_server_is_read_from_the_start_but_gets_no_more_messages() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let plain = servers[0].address();
    assert_eq!(used(&plain, &[], &servers), [true, false]);
    assert!(through(&plain, &["doctor", "--json", "--wait=30"]).text().contains("bootstrap_unlisted"));
    let _announcer = join(&servers[1], &servers[0], &[]);
    assert!(through(&plain, &["topics"]).succeeded().text().contains("orders"));
    assert_eq!(used(&plain, &[], &servers), [false, true]);
}

#[test]
fn announcers_that_only_broadcast_are_found_until_they_stop() {
    require_redis!();
    let (servers, to) = (Redis::several(2, &[]), broadcast_address(free_udp_port()));
    let [_first, second] =
        [0, 1].map(|at| Running::start(&["announce", "--redis", &servers[at].address(), "--to", &to]));
    eventually(|| used(&servers[0].address(), &[], &servers), |used| *used == [true, true]);
    second.signal("TERM");
    second.ended().succeeded();
    assert_eq!(used(&servers[0].address(), &[], &servers), [true, false]);
}

#[test]
fn a_dead_broker_expires_and_can_be_removed() {
    require_redis!();
    let mut servers = Redis::several(2, &[]);
    let [a, b] = [0, 1].map(|at| servers[at].address());
    let _announcer = join(&servers[0], &servers[0], &[]);
    drop(join(&servers[1], &servers[0], &[]));
    let watch = Running::start(&["watch", "--json", "--bootstrap", &a]);
    servers[1].kill();
    watch.until(|line| line["event"] == "expired" && line["address"] == *b);
    until_listed(&servers[0], &servers[1], "lost");
    through(&a, &["roster", "remove", &b]).succeeded();
    until_listed(&servers[0], &servers[1], "gone");
    through(&format!("{b},{a}"), &["doctor"]).succeeded();
}

#[test]
fn single_sends_use_every_broker_and_a_host_name_is_no_further_one() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let _announcers = [0, 1].map(|at| join(&servers[at], &servers[0], &[]));
    let name = format!("localhost:{}", servers[0].address.port());
    (0..24).for_each(|_| drop(through(&name, &["send", "orders", "x"]).succeeded()));
    assert!(servers.iter().all(|server| server.count(&["XLEN", &stream_of("orders")]) > 0));
    let roster = through(&name, &["roster", "--json"]).succeeded();
    assert_eq!((roster.json().len(), roster.log().as_str()), (2, ""));
}

/// A name with several addresses can also lead first to an unlisted server, and then to a member.
#[test]
fn a_host_name_that_seems_unlisted_does_not_displace_its_member() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let ([a, b], name) = ([0, 1].map(|at| servers[at].address()), format!("localhost:{}", servers[0].address.port()));
    [&a, &b].into_iter().for_each(|new| drop(through(&a, &["roster", "add", new]).succeeded()));
    for _ in 0..12 {
        servers[0].text(&["HDEL", ROSTER, "listed"]);
        assert_eq!(used(&name, &[], &servers), [true, true]);
    }
}

#[test]
fn a_user_who_is_confined_to_a_new_namespace_finds_the_fleet() {
    require_redis!();
    let servers = Redis::several(2, &["--user", "shop", "on", ">secret", "~shop:*", "+@all"]);
    let _announcers = [0, 1].map(|at| join(&servers[at], &servers[0], &[]));
    let url = format!("redis://shop:secret@{}", servers[0].address());
    let worker = Running::start(&["consume", "orders", "-g", "g", "--max=1", "--namespace=shop", "--bootstrap", &url]);
    eventually(|| servers[1].text(&["CLIENT", "LIST"]).contains("user=shop"), |is_found| *is_found);
    assert_eq!(used(&url, &["--namespace=shop"], &servers), [true, true]);
    worker.ended().succeeded();
}

#[test]
fn failures_name_the_address_and_the_cause() {
    require_redis!();
    let server = Redis::start();
    let _announcer = join(&server, &server, &[]);
    let address = server.address();
    for (via, flag, code, cause) in [
        ("127.0.0.1:1".into(), "--wait=3", 1, "127.0.0.1:1: Connection refused"),
        (format!("redis://nobody:secret@{address}"), "--wait=1h", 1, "WRONGPASS"),
        (address.clone(), "--name=other", 1, "it has another fleet name"),
        (address.clone(), "--name=other", 1, "for `flota recur`, --fleet-name"),
        (format!("redis://{address}/2"), "--json", 2, "uses database 0"),
        ("redis://:secret@a:0".into(), "--json", 2, "--bootstrap"),
    ] {
        let said = through(&via, &["send", "orders", "x", "--wait=3", flag]);
        assert!(said.code() == code && said.err.contains(cause) && !said.err.contains("secret"), "{said:?}");
    }
    announce(&Redis::start(), "127.0.0.1:1", &[]).until_said("cannot list the broker at any bootstrap address");
}
