//! Targets that have little memory, or begin to drain themselves.

use super::{MARK, SILENT_DRAIN, numbered, on, start_drain, topic};
use crate::support::{Redis, eventually, require_redis, run, stream_of};

/// A server of 32 MiB, of which another application uses `mebibytes`.
fn limited(mebibytes: u32) -> Redis {
    let server = Redis::with(&["--maxmemory", "32mb", "--appendonly", "no"]);
    let fill = "for i = 1, ARGV[1] * 16 do redis.call('SET', 'other:' .. i, string.rep('x', 65000)) end return 1";
    server.ask(&["EVAL", fill, "0", &mebibytes.to_string()]);
    server
}

fn percent(server: &Redis) -> u64 {
    server.info("memory", "used_memory") * 100 / server.info("memory", "maxmemory")
}

fn send_kilobytes(server: &Redis, count: usize, flags: &[&str]) {
    on(&server.address(), &[&["send", "t"], flags].concat(), &numbered(&"x".repeat(900), count));
}

fn length(server: &Redis, topic: &str) -> u64 {
    server.count(&["XLEN", &stream_of(topic)])
}

#[test]
fn messages_are_spread_by_free_memory() {
    require_redis!();
    let (leaving, busy, idle) = (Redis::start(), limited(10), limited(0));
    send_kilobytes(&leaving, 14_000, &[]);
    let said = start_drain(&leaving, &[&busy, &idle], "1h").ended().succeeded();
    assert!(!said.err.contains("does not fit"), "{said:?}");
    assert_eq!(length(&busy, "t") + length(&idle, "t"), 14_000);
    assert!(percent(&busy).abs_diff(percent(&idle)) <= 5, "{}% and {}%", percent(&busy), percent(&idle));
}

#[test]
fn a_backlog_that_does_not_fit_is_reported_first_and_leaves_room_for_sends() {
    require_redis!();
    let (leaving, staying) = (Redis::start(), limited(18));
    send_kilobytes(&leaving, 14_000, &["--key", "customer"]);
    let announcer = start_drain(&leaving, &[&staying], "1h");
    announcer.until_said("cannot move messages yet");
    assert!((75..=85).contains(&percent(&staying)), "{}%", percent(&staying));
    send_kilobytes(&staying, 1_000, &[]);

    staying.ask(&["CONFIG", "SET", "maxmemory", "64mb"]);
    let said = announcer.ended().succeeded();
    assert!(said.err.find("does not fit").unwrap() < said.err.find("cannot move").unwrap(), "{said:?}");
    assert_eq!(length(&staying, "t"), 15_000);
}

#[test]
fn a_drain_that_ends_while_it_moves_says_that_it_lacks_room() {
    require_redis!();
    let (leaving, staying) = (Redis::start(), limited(18));
    on(&leaving.address(), &["send", "a", "x", "--key", "customer"], "");
    send_kilobytes(&leaving, 14_000, &[]);
    // The lock holds the drain after its first topic.
    staying.ask(&["SET", &format!("streaming:mq:reordering:{}", stream_of("a")), "another drain"]);
    let said = start_drain(&leaving, &[&staying], "20s").ended_after(SILENT_DRAIN);
    assert!(said.code() == 1 && said.err.contains("needs more room") && !said.err.contains("more time"), "{said:?}");
}

#[test]
fn check_adds_up_the_brokers_that_leave() {
    require_redis!();
    let mut servers = [limited(9), limited(9), limited(9)];
    let addresses = servers.each_ref().map(Redis::address);
    let fleet = addresses.join(",");
    let check = |flags: &[&str]| run(&[&["drain", &addresses[0], "--check", "--broker", &fleet], flags].concat(), b"");
    assert_eq!(check(&["--json"]).succeeded().json()[0]["fits"], true);
    let both = check(&["--with", &addresses[1]]);
    assert!(both.code() == 1 && both.err.contains("does not fit"), "{both:?}");
    assert_eq!(servers[0].count(&["EXISTS", MARK]), 0);

    servers[1].ask(&["SET", MARK, "1"]);
    assert_eq!(check(&[]).code(), 1, "a draining broker needs room too");
    servers[1].kill();
    assert_eq!((check(&[]).code(), check(&["--with", &addresses[1]]).code()), (0, 1));
    servers[2].ask(&["ACL", "SETUSER", "default", "-info"]);
    let unknown = check(&[]);
    assert!(unknown.code() == 1 && unknown.err.contains("cannot tell"), "{unknown:?}");
}

#[test]
fn check_counts_a_backlog_for_each_group_that_cannot_share_it() {
    require_redis!();
    let (leaving, staying) = (Redis::start(), limited(0));
    let (address, fleet) = (leaving.address(), format!("{},{}", leaving.address(), staying.address()));
    let shop = |words: &[&str]| on(&address, &[words, &["--namespace", "shop"]].concat(), "");
    let needed = || run(&["drain", &address, "--check", "--json", "--broker", &fleet], b"").json()[0].clone();
    send_kilobytes(&leaving, 4_000, &["--namespace", "shop"]);
    for group in ["a", "b", "c"] {
        shop(&["consume", "t", "-g", group, "--max", "1"]);
    }
    let shared = needed()["needed_bytes"].as_u64().unwrap();
    assert!((4_000_000..6_000_000).contains(&shared), "{shared}");

    shop(&["consume", "t", "-g", "a", "--max", "3999"]);
    let (copied, before) = (needed()["needed_bytes"].as_u64().unwrap(), staying.info("memory", "used_memory"));
    staying.ask(&["CONFIG", "SET", "maxmemory", "10mb"]);
    assert_eq!(needed()["fits"], false);
    let preview = run(&["drain", &address, "--dry-run", "--namespace", "shop", "--broker", &fleet], b"").succeeded();
    assert!(preview.err.contains("does not fit"), "{preview:?}");

    staying.ask(&["CONFIG", "SET", "maxmemory", "32mb"]);
    start_drain(&leaving, &[&staying], "1h").ended().succeeded();
    let used = staying.info("memory", "used_memory") - before;
    assert!(used > shared * 3 / 2 && copied.abs_diff(used) < used / 4, "estimated {copied}, used {used}");
}

#[test]
fn a_target_that_has_begun_to_drain_gets_no_duplicates() {
    require_redis!();
    let (leaving, target) = (Redis::start(), Redis::start());
    on(&leaving.address(), &["send", "a", "x", "--key", "customer"], "");
    on(&leaving.address(), &["send", "b", "--delay", "1h"], &numbered("", 50));
    // The lock holds the drain between the two topics.
    let lock = format!("streaming:mq:reordering:{}", stream_of("a"));
    target.ask(&["SET", &lock, "another drain"]);
    let announcer = start_drain(&leaving, &[&target], "1h");
    eventually(|| length(&leaving, "a"), |left| *left == 0);
    target.ask(&["SET", MARK, "1"]);
    std::thread::sleep(std::time::Duration::from_secs(1));
    target.ask(&["DEL", &lock]);
    assert_eq!(announcer.ended().code(), 1);
    assert_eq!(topic(&format!("{},{}", leaving.address(), target.address()), "b")["scheduled"], 50);
}

#[test]
fn a_drain_waits_for_the_lock_of_another_that_has_the_same_address() {
    require_redis!();
    let (leaving, target) = (Redis::start(), Redis::start());
    leaving.ask(&["SET", "streaming:mq:store", "0123456789abcdef"]);
    on(&leaving.address(), &["send", "a", "x", "--key", "customer"], "");
    on(&leaving.address(), &["send", "b", "x"], "");
    let lock = format!("streaming:mq:reordering:{}", stream_of("a"));
    target.ask(&["SET", &lock, &leaving.address()]);
    let announcer = start_drain(&leaving, &[&target], "1h");
    eventually(|| length(&leaving, "a"), |left| *left == 0);
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(length(&leaving, "b"), 1);

    // An earlier drain of the same store has left this one.
    target.ask(&["SET", &lock, "0123456789abcdef"]);
    announcer.ended().succeeded();
    assert_eq!(length(&target, "b"), 1);
}
