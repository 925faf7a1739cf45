//! Two fleets stay apart. `sim/tests/sim/apps/bootstrap/two_fleets.rs` covers the orders of events.

use super::{ROSTER, announce, join, through, until_listed, used};
use crate::support::{
    Proxy, Redis, Running, broadcast_address, eventually, free_udp_port, require_redis, run, stream_of,
};

const WITHOUT_INFO: [&str; 3] = ["--rename-command", "INFO", ""];

/// A new server with a snapshot of `original`.
fn restored(original: &Redis, options: &[&str]) -> Redis {
    let mut copy = Redis::with(options);
    original.text(&["SAVE"]);
    copy.kill();
    std::fs::copy(original.folder().join("dump.rdb"), copy.folder().join("dump.rdb")).unwrap();
    copy.start_again();
    copy
}

/// Replaces the server with an empty one at the same address.
fn replace(server: &mut Redis) {
    server.kill();
    server.start_again();
}

fn roster_of(server: &Redis, key: &str) -> String {
    server.text(&["HGETALL", key])
}

fn until_counted(on: &Redis, key: &str, server: &Redis) {
    eventually(|| roster_of(on, key), |roster| roster.contains(&format!(" member {} 1000 ", server.address())));
}

#[test]
fn a_server_of_another_fleet_at_a_dead_brokers_address_is_named_and_not_used() {
    require_redis!();
    let mut servers = Redis::several(3, &[]);
    let [production, reused, staging] = [0, 1, 2].map(|at| servers[at].address());
    let _first = [join(&servers[0], &servers[0], &[]), join(&servers[2], &servers[2], &[])];
    let dying = join(&servers[1], &servers[0], &[]);
    let worker = Running::start(&["consume", "orders", "-g", "g", "--bootstrap", &production]);
    eventually(|| servers[1].count(&["EXISTS", &stream_of("orders")]), |exists| *exists == 1);
    drop(dying);
    replace(&mut servers[1]);
    let _second = join(&servers[1], &servers[2], &[]);
    worker.until_said("does not have the broker's data");
    until_listed(&servers[0], &servers[1], "lost");

    assert_eq!(used(&production, &[], &servers), [true, false, false]);
    assert_eq!(used(&staging, &[], &servers), [false, true, true]);
    assert_eq!(servers[1].ask(&["XINFO", "GROUPS", &stream_of("orders")]), [""; 0]);
    assert!(
        !roster_of(&servers[1], ROSTER).contains(&production) && !roster_of(&servers[0], ROSTER).contains(&staging)
    );
    assert!(through(&production, &["doctor"]).text().contains(&reused));
}

#[test]
fn a_cache_at_a_dead_brokers_address_gets_no_key() {
    require_redis!();
    let mut servers = Redis::several(2, &[]);
    let (first, dying) = (join(&servers[0], &servers[0], &[]), join(&servers[1], &servers[0], &[]));
    drop(dying);
    replace(&mut servers[1]);
    assert_eq!(used(&servers[0].address(), &[], &servers), [true, false]);
    first.until_said("does not have the broker's data");
    assert_eq!(servers[1].count(&["DBSIZE"]), 0);
}

#[test]
fn a_wiped_broker_rejoins_with_a_warning() {
    require_redis!();
    let mut servers = Redis::several(2, &[]);
    let via = servers[0].address();
    let (_first, second) = (join(&servers[0], &servers[0], &[]), join(&servers[1], &servers[0], &[]));
    let worker = Running::start(&["consume", "orders", "-g", "g", "--bootstrap", &via]);
    eventually(|| servers[1].count(&["EXISTS", &stream_of("orders")]), |exists| *exists == 1);
    drop(second);
    replace(&mut servers[1]);
    let _second = announce(&servers[1], &via, &[]);
    run(&["send", "orders", "after", "--broker", &servers[1].address()], b"").succeeded();
    eventually(|| worker.lines(), |lines| *lines == ["after"]);
    eventually(|| used(&via, &[], &servers), |used| *used == [true, true]);
}

#[test]
fn a_restored_copy_is_a_fleet_of_its_own_also_for_a_confined_user() {
    require_redis!();
    let user = ["--user", "shop", "on", ">secret", "~shop:*", "+@all"];
    let mut servers = Redis::several(2, &user);
    let mirror = format!("shop:{ROSTER}");
    let _production = [0, 1].map(|at| join(&servers[at], &servers[0], &[]));
    used(&servers[0].address(), &["--namespace=shop"], &servers);
    for (on, server) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        until_counted(&servers[on], &mirror, &servers[server]);
    }
    eventually(|| roster_of(&servers[0], &mirror).matches('@').count(), |listings| *listings == 2);
    servers.push(restored(&servers[0], &user));
    let copy = servers[2].address();
    let confined = format!("redis://shop:secret@{copy}");

    let said = through(&copy, &["send", "orders"]).succeeded();
    assert!(said.err.contains("has the roster of another server"), "{said:?}");
    assert_eq!(used(&confined, &["--namespace=shop"], &servers), [false, false, true]);

    let staging = join(&servers[2], &servers[2], &[]);
    until_counted(&servers[2], &mirror, &servers[2]);
    assert_eq!(used(&copy, &[], &servers), [false, false, true]);
    assert_eq!(used(&confined, &["--namespace=shop"], &servers), [false, false, true]);
    assert_eq!(used(&servers[0].address(), &[], &servers), [true, true, false]);
    assert!(servers[..2].iter().all(|it| !(roster_of(it, ROSTER) + &roster_of(it, &mirror)).contains(&copy)));
    // A snapshot that was not restored is missed.
    assert!(through(&copy, &["doctor", "--namespace=shop"]).text().contains(&servers[1].address()));
    drop(staging);
}

#[test]
fn a_restored_managed_server_is_added_without_its_roster() {
    require_redis!();
    for options in [&[][..], &WITHOUT_INFO] {
        let mut servers = Redis::several(2, options);
        let production = servers[0].address();
        servers.iter().for_each(|server| drop(through(&production, &["roster", "add", &server.address()]).succeeded()));
        servers.extend([0, 1].map(|at| restored(&servers[at], options)));
        let staging = servers[2].address();
        assert_eq!(used(&staging, &[], &servers), [false, false, true, false]);
        [3, 2]
            .into_iter()
            .for_each(|at| drop(through(&staging, &["roster", "add", &servers[at].address()]).succeeded()));
        assert_eq!(used(&staging, &[], &servers), [false, false, true, true]);
        assert_eq!(used(&production, &[], &servers), [true, true, false, false]);
    }
}

#[test]
fn another_fleet_claims_an_empty_server_that_was_taken_for_a_wiped_managed_one() {
    require_redis!();
    for is_announced in [true, false] {
        let mut servers = Redis::several(3, &[]);
        let [production, reused, staging] = [0, 1, 2].map(|at| servers[at].address());
        for (via, new) in [(&production, &production), (&production, &reused), (&staging, &staging)] {
            through(via, &["roster", "add", new]).succeeded();
        }
        let worker = Running::start(&["consume", "orders", "-g", "g", "--bootstrap", &production]);
        eventually(|| servers[1].count(&["EXISTS", &stream_of("orders")]), |exists| *exists == 1);
        replace(&mut servers[1]);
        worker.until_said("assumed to be that broker after a wipe");
        until_listed(&servers[1], &servers[0], "up");

        let _announcer = is_announced.then(|| join(&servers[1], &servers[2], &[]));
        if !is_announced {
            through(&staging, &["roster", "add", &reused]).succeeded();
        }
        worker.until_said("another fleet lists it");
        assert_eq!(used(&staging, &[], &servers), [false, true, true]);
        assert_eq!(used(&production, &[], &servers), [true, false, false]);
    }
}

#[test]
fn a_proxy_of_a_member_leads_to_the_fleet() {
    require_redis!();
    for options in [&[][..], &WITHOUT_INFO] {
        let servers = Redis::several(2, options);
        let (_first, proxy) = (join(&servers[0], &servers[0], &[]), Proxy::to(servers[0].address));
        let _second = announce(&servers[1], &proxy.address.to_string(), &[]);
        until_listed(&servers[0], &servers[1], "up");
        eventually(|| used(&proxy.address.to_string(), &[], &servers), |used| *used == [true, true]);
    }
}

#[test]
fn an_unlisted_replica_leads_to_the_fleet_even_without_its_primary() {
    require_redis!();
    let mut servers = Redis::several(3, &["--repl-diskless-sync-delay", "0"]);
    let _announcers = [0, 1].map(|at| join(&servers[at], &servers[0], &[]));
    servers[2].text(&["REPLICAOF", "127.0.0.1", &servers[0].address.port().to_string()]);
    until_listed(&servers[2], &servers[1], "up");
    assert_eq!(used(&servers[2].address(), &[], &servers), [true, true, false]);
    servers[0].kill();
    assert_eq!(used(&servers[2].address(), &[], &servers), [false, true, false]);
}

#[test]
fn a_withdrawn_broker_is_not_read_after_it_was_wiped_for_another_fleet() {
    require_redis!();
    let (server, to) = (Redis::start(), broadcast_address(free_udp_port()));
    let announcer = crate::support::announce_for_discovery(&server, &to);
    let worker = Running::start(&["consume", "orders", "-g", "g", "--discover", &to, "--verbose"]);
    eventually(|| server.count(&["EXISTS", &stream_of("orders")]), |exists| *exists == 1);
    announcer.signal("TERM");
    worker.until_said("withdrawn");
    server.text(&["FLUSHALL"]);
    worker.until_said("does not have the broker's data");
    let direct = format!("--broker={}", server.address());
    run(&["send", "orders", "other", &direct], b"").succeeded();
    assert_eq!(run(&["consume", "orders", "-g", "g", "--max=1", &direct], b"").succeeded().text(), "other\n");
    assert_eq!(worker.lines(), [""; 0]);
}

#[test]
fn another_fleet_at_a_bootstrap_address_is_refused_by_its_name_or_else_named() {
    require_redis!();
    for (name, text) in [("--name=staging", "another fleet lists it"), ("--name=imq-broker", "its members join")] {
        let mut servers = Redis::several(3, &[]);
        let (dying, _second) = (join(&servers[0], &servers[0], &[]), join(&servers[1], &servers[0], &[]));
        let worker = Running::start(&["consume", "orders", "-g", "g", "--bootstrap", &servers[0].address()]);
        eventually(|| servers[1].count(&["EXISTS", &stream_of("orders")]), |exists| *exists == 1);
        // The other fleet is complete before the worker meets it.
        worker.signal("STOP");
        drop((dying, _second));
        replace(&mut servers[0]);
        let _staging = [0, 2].map(|at| announce(&servers[at], &servers[2].address(), &[name]));
        eventually(|| roster_of(&servers[0], ROSTER).matches('@').count(), |listings| *listings == 2);
        worker.signal("CONT");
        let warning = worker.until_said(text);
        assert_eq!(warning.contains(&servers[2].address()), text == "its members join", "{warning}");
    }
}
