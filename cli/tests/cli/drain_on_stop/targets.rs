//! Targets that have little memory, or begin to drain themselves.

use super::{MARK, numbered, on, start_drain, topic};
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
