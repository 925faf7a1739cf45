//! Brokers with many job records and deduplication records.

use super::{MARK, SILENT_DRAIN, numbered, on, start_drain, topic};
use crate::support::{Folder, Redis, Running, eventually, require_redis};

/// Handles one tracked and deduplicated job, and copies its records `copies` times.
fn add_records(server: &Redis, copies: u32) {
    let id = on(&server.address(), &["send", "t", "x", "--print-ids"], "").text();
    on(&server.address(), &["consume", "t", "-g", "g", "--track", "1h", "--dedupe", "1h", "--max", "1"], "");
    let copy = "for _, key in ipairs(redis.call('KEYS', '*' .. ARGV[1])) do for i = 1, ARGV[2] do \
                redis.call('COPY', key, string.sub(key, 1, -13) .. string.format('%012d', i)) end end return 1";
    server.ask(&["EVAL", copy, "0", id.trim(), &copies.to_string()]);
}

fn records(server: &Redis) -> [u64; 2] {
    ["job", "once"].map(|kind| {
        server.count(&["EVAL", "return #redis.call('KEYS', 'streaming:mq:' .. ARGV[1] .. ':*')", "0", kind])
    })
}

fn calls(server: &Redis, command: &str) -> u64 {
    let stats = server.text(&["INFO", "commandstats"]);
    let (_, rest) = stats.split_once(&format!("cmdstat_{command}:calls=")).unwrap();
    rest.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn a_full_target_is_skipped_for_every_kind_of_record() {
    require_redis!();
    let [leaving, full, silent, roomy] = [(); 4].map(|()| Redis::start());
    add_records(&leaving, 3_000);
    // This one shows that it is full only by refusing a write.
    silent.ask(&["ACL", "SETUSER", "default", "-info"]);
    for server in [&full, &silent] {
        server.ask(&["CONFIG", "SET", "maxmemory", "500kb"]);
    }
    let said = start_drain(&leaving, &[&full, &silent, &roomy], "1h").ended().succeeded();
    assert!(said.err.contains("may be handled again"), "{said:?}");
    assert_eq!(records(&roomy), [3_001; 2]);
}

#[test]
fn a_waiting_drain_reuses_its_walk_and_still_finds_a_new_topic() {
    require_redis!();
    let (leaving, staying) = (Redis::start(), Redis::start());
    add_records(&leaving, 20_000);
    on(&leaving.address(), &["send", "later", "--delay", "1h"], &numbered("", 100));
    leaving.ask(&["CONFIG", "RESETSTAT"]);
    // With this mark, the drain waits for producers until the test makes it older.
    leaving.ask(&["EVAL", "return redis.call('SET', KEYS[1], redis.call('TIME')[1] .. '000')", "1", MARK]);
    let announcer = start_drain(&leaving, &[&staying], "1h");
    eventually(|| leaving.count(&["EXISTS", "streaming:mq:delay:later"]), |found| *found == 0);
    leaving.ask(&["XADD", "stream:topic:new:p:0", "*", "payload", "x"]);
    std::thread::sleep(std::time::Duration::from_secs(4));
    leaving.ask(&["SET", MARK, "1"]);
    // The drain logs nothing while it walks and copies the records.
    eventually(|| (staying.count(&["DBSIZE"]), calls(&leaving, "scan")), |(keys, _)| *keys > 40_000);
    announcer.ended_after(SILENT_DRAIN).succeeded();

    assert_eq!(staying.count(&["XLEN", "stream:topic:new:p:0"]), 1);
    assert_eq!((topic(&staying.address(), "later")["scheduled"].as_u64(), records(&staying)), (Some(100), [20_001; 2]));
    // This includes the announcer's three walks at its start.
    let (walks, reads) = (calls(&leaving, "scan") / 40, calls(&leaving, "hgetall"));
    assert!(walks <= 16 && reads < 22_000, "{walks} walks, {reads} reads");
}

#[test]
fn records_are_copied_while_a_handler_runs_and_again_if_their_target_loses_them() {
    require_redis!();
    let (leaving, staying, gate) = (Redis::start(), Redis::start(), Folder::new());
    add_records(&leaving, 100);
    let (address, open) = (leaving.address(), gate.path().join("open"));
    on(&address, &["send", "t", "slow"], "");
    let handler =
        format!("while [ -d '{}' ] && [ ! -e '{}' ]; do sleep 0.2; done", gate.path().display(), open.display());
    let _worker =
        Running::start(&["consume", "t", "-g", "g", "--track", "1h", "--exec", &handler, "--broker", &address]);
    eventually(|| records(&leaving)[0], |jobs| *jobs == 102);
    let announcer = start_drain(&leaving, &[&staying], "1h");
    announcer.until_said("waiting for consumers");
    eventually(|| records(&staying)[0], |jobs| *jobs == 102);

    staying.ask(&["FLUSHALL"]);
    std::fs::write(open, "").unwrap();
    announcer.ended().succeeded();
    assert_eq!(records(&staying), [102, 101]);
}
