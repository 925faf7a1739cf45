//! Exclusive partitions: owners that are killed, and such that are suspended and go on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{Folder, Redis, Running, assert_timing, eventually, require_redis, run};

const PARTITIONS: &str = "4";
/// The shortest that is allowed.
const LEASE: Duration = Duration::from_secs(3);
/// Members are heard of that often.
const TICK: Duration = Duration::from_millis(660);

fn send(redis: &Redis, count: usize) {
    let lines: String = (0..count).map(|n| format!("message {n}\n")).collect();
    run(&["send", "t", "--partitions", PARTITIONS, "--broker", &redis.address()], lines.as_bytes()).succeeded();
}

fn member(redis: &Redis, more: &[&str]) -> Running {
    let usual = ["consume", "t", "-g", "g", "--partitioned", "--claim-after", "3", "--json", "--broker"];
    // No command of these tests may end by a timeout.
    let timeout: &[&str] = if more.contains(&"--exec") { &["--handler-timeout", "1h"] } else { &[] };
    Running::start(&[&usual, [redis.address().as_str()].as_slice(), timeout, more].concat())
}

/// How many partitions each member has, the most first.
fn shares(redis: &Redis) -> Vec<usize> {
    let owners = redis.text(&["HVALS", "streaming:mq:lease:t:g:own"]);
    let mut shares: BTreeMap<&str, usize> = BTreeMap::new();
    // Each is a token and a member.
    for member in owners.split_whitespace().skip(1).step_by(2) {
        *shares.entry(member).or_default() += 1;
    }
    let mut shares: Vec<usize> = shares.into_values().collect();
    shares.sort_unstable_by(|one, other| other.cmp(one));
    shares
}

/// How many messages the group has not finished.
fn pending(redis: &Redis) -> u64 {
    let of = |partition| {
        let summary = redis.text(&["XPENDING", &format!("stream:topic:t:p:{partition}"), "g"]);
        summary.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0)
    };
    (0..4).map(of).sum()
}

fn bodies(lines: &[Value]) -> BTreeSet<String> {
    lines.iter().map(|line| line["body"].as_str().unwrap().to_string()).collect()
}

fn lines(member: &Running) -> Vec<Value> {
    member.lines().iter().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_killed_owners_messages_are_taken_over_within_a_lease_and_a_tick() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, 40);
    // It handles nothing: each of its commands waits until it is gone.
    let until_it_is_gone = "exec >/dev/null; while kill -0 $PPID; do sleep 0.1; done";
    let first = member(&redis, &["--in-flight", "20", "--exec", until_it_is_gone]);
    eventually(|| pending(&redis), |pending| *pending >= 5);
    let second = member(&redis, &[]);
    eventually(|| redis.text(&["ZCARD", "streaming:mq:lease:t:g:members"]), |members| members.trim() == "2");
    let killed = Instant::now();
    first.signal("KILL");
    assert_eq!(first.ended().status.code(), None);
    eventually(|| bodies(&lines(&second)).len(), |handled| *handled == 40);
    let took = killed.elapsed();
    println!("another had handled everything {took:?} after the owner was killed");
    assert_timing!(took < LEASE + TICK + Duration::from_secs(1), "{took:?}");
    assert_eq!(shares(&redis), [4]);
    let fenced = lines(&second).iter().all(|line| line["fence"].as_u64().is_some_and(|token| token > 0));
    assert!(fenced, "each message comes with the token of its partition");
}

/// A table as a service may have one: each row is written with the token that its writer was given, and refuses an older
/// one than it has.
const WRITE: &str = r#"
exec 9>>"$TABLE.lock"; flock 9
row="$TABLE.$FLOTA_PARTITION"; has=$(cat "$row" 2>/dev/null || echo 0)
if [ "$FLOTA_FENCE" -lt "$has" ]; then echo "$FLOTA_PARTITION $FLOTA_FENCE $has" >>"$TABLE.refused"; exit 0; fi
echo "$FLOTA_FENCE" >"$row"; echo "$FLOTA_PARTITION $FLOTA_FENCE" >>"$TABLE.written"
"#;

#[test]
fn a_suspended_owner_settles_nothing_after_resuming_and_its_writes_are_fenced() {
    require_redis!();
    let redis = Redis::start();
    let folder = Folder::new();
    let table = folder.path().join("table").display().to_string();
    // The first one is suspended while its command waits for a file to appear; it writes afterwards.
    let go_on = folder.path().join("go-on").display().to_string();
    let waits =
        format!("export TABLE={table}; echo >>$TABLE.begun; while [ ! -e {go_on} ]; do sleep 0.05; done; {WRITE}");
    let writes = format!("export TABLE={table}; {WRITE}");
    send(&redis, 60);
    let first = member(&redis, &["--in-flight", "16", "--concurrency", "4", "--exec", &waits]);
    eventually(|| pending(&redis), |pending| *pending >= 8);
    let read = |name: &str| std::fs::read_to_string(format!("{table}.{name}")).unwrap_or_default();
    eventually(|| read("begun").lines().count(), |begun| *begun >= 4);
    let second = member(&redis, &["--exec", &writes, "--concurrency", "4"]);
    eventually(|| redis.text(&["ZCARD", "streaming:mq:lease:t:g:members"]), |members| members.trim() == "2");
    first.signal("STOP");
    let suspended = Instant::now();
    // Everybody else takes it for dead, and handles everything.
    eventually(|| shares(&redis), |shares| *shares == [4]);
    eventually(|| bodies(&lines(&second)).len(), |handled| *handled == 60);
    std::thread::sleep((2 * LEASE).saturating_sub(suspended.elapsed()));
    std::fs::write(&go_on, "").unwrap();
    first.signal("CONT");
    // What it had in hand it finishes, too late; then it has its share again.
    eventually(|| shares(&redis), |shares| *shares == [2, 2]);
    let late = first.until_said("was taken over by another consumer or a drain");
    println!("{late}");
    first.signal("TERM");
    second.signal("TERM");
    first.ended();
    second.ended().succeeded();
    let refused = read("refused").lines().count();
    println!("{refused} writes with an older token were refused");
    assert!(refused >= 4, "what was running when it was suspended wrote late: {}", read("refused"));
    let mut newest: BTreeMap<String, u64> = BTreeMap::new();
    for line in read("written").lines() {
        let (partition, token) = line.split_once(' ').unwrap();
        let (newest, token) = (newest.entry(partition.to_string()).or_default(), token.parse().unwrap());
        assert!(token >= *newest, "partition {partition} went from {newest} back to {token}");
        *newest = token;
    }
    assert_eq!(pending(&redis), 0);
}
