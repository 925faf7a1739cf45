//! Destructive commands: a dry run writes nothing and predicts the count that the real run reports.

use serde_json::{Value, json};

use crate::support::{Redis, Running, Said, require_redis, run, stream_of};

fn at(redis: &Redis, command: &str, input: &str) -> Said {
    let address = redis.address();
    run(&command.split(' ').chain(["--broker", &address]).collect::<Vec<_>>(), input.as_bytes())
}

fn ok(redis: &Redis, command: &str) -> Said {
    at(redis, command, "").succeeded()
}

fn ask(redis: &Redis, command: &str) -> String {
    redis.text(&command.split(' ').collect::<Vec<_>>())
}

/// Stores the entries `1000-0`, `2000-0`, ... in the topic `t`.
fn fill(redis: &Redis, count: u32) {
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], i * 1000 .. '-0', 'payload', i) end";
    redis.text(&["EVAL", script, "1", &stream_of("t"), &count.to_string()]);
}

/// Creates a group that has processed `done` entries of [`fill`] and holds the next `pending`.
fn group(redis: &Redis, name: &str, done: u32, pending: u32) {
    let stream = stream_of("t");
    assert_eq!(ask(redis, &format!("XGROUP CREATE {stream} {name} {}-0", done * 1000)), "OK");
    if pending > 0 {
        ask(redis, &format!("XREADGROUP GROUP {name} c COUNT {pending} STREAMS {stream} >"));
    }
}

/// Runs `command` with `--dry-run`, checks that no key changed, and returns its JSON and its text.
fn dry_run(redis: &Redis, command: &str) -> (Value, String) {
    let dump = "local keys, out = redis.call('KEYS', '*'), {}
        table.sort(keys)
        for _, key in ipairs(keys) do
            -- A stopped consumer's turn expires by itself.
            if not key:find(':turn$') then out[#out + 1] = key .. redis.sha1hex(redis.call('DUMP', key)) end
        end
        return out";
    // The first client of a server writes its store id.
    ok(redis, "topics");
    let before = redis.text(&["EVAL", dump, "0"]);
    let json = ok(redis, &format!("{command} --dry-run --json")).json().remove(0);
    let text = ok(redis, &format!("{command} --dry-run")).text();
    assert_eq!(redis.text(&["EVAL", dump, "0"]), before, "{command}");
    assert!(json["dry_run"] == true && text.contains("dry run: "), "{json} {text}");
    (json, text)
}

fn predicts(redis: &Redis, command: &str, unprocessed: u64) -> Value {
    let (json, text) = dry_run(redis, command);
    assert_eq!(json["unprocessed"], unprocessed, "{command}: {json}");
    assert!(text.contains(&format!("{unprocessed} unprocessed message")), "{command}: {text}");
    json
}

/// Checks the prediction, then runs the command.
fn discards(redis: &Redis, command: &str, unprocessed: u64) -> Value {
    predicts(redis, command, unprocessed);
    let json = ok(redis, &format!("{command} --json")).json().remove(0);
    assert_eq!((&json["unprocessed"], json.get("dry_run")), (&json!(unprocessed), None), "{command}: {json}");
    json
}

#[test]
fn topic_delete_counts_a_message_once_for_all_groups() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 10);
    ok(&redis, "send t later --delay 1h");
    predicts(&redis, "topic delete t", 11);
    group(&redis, "a", 3, 2);
    group(&redis, "b", 6, 0);
    let deleted = discards(&redis, "topic delete t --yes", 8);
    assert_eq!([&deleted["length"], &deleted["scheduled"], &deleted["dead"]], [10, 1, 0]);
    assert_eq!(ask(&redis, "KEYS *topic*"), "");
    predicts(&redis, "topic delete t", 0);
}

#[test]
fn topic_retain_counts_by_length_and_by_age() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 5_000);
    assert_eq!(discards(&redis, "topic retain t --max-len 4990", 10)["removed"], 10, "no group has read them");
    group(&redis, "a", 100, 50);
    group(&redis, "b", 90, 20);
    // Of the entries 91 to 110, which b holds, a has processed 91 to 100. Both have now processed 105.
    for group in ["a", "b"] {
        ask(&redis, &format!("XACK {} {group} 105000-0", stream_of("t")));
    }
    assert_eq!(predicts(&redis, "topic retain t --forever", 0)["removed"], 0);
    assert_eq!(predicts(&redis, "topic retain t --acked", 0)["removed"], 80);
    assert_eq!(predicts(&redis, "topic retain t --max-age 100y", 0)["removed"], 0);
    assert_eq!(predicts(&redis, "topic retain t --max-age 1d", 4_909)["removed"], 4_990);
    assert_eq!(discards(&redis, "topic retain t --max-len 4905", 5)["removed"], 85);
    // The trimmed entries 91 to 95 are still in the pending list of b.
    assert_eq!(discards(&redis, "topic retain t --max-len 1000", 3_904)["removed"], 3_905);
    assert_eq!(discards(&redis, "topic retain t --max-age 1d", 1_000)["removed"], 1_000);
}

#[test]
fn group_changes_count_undelivered_messages_pending_messages_and_retries() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 20);
    // The first entry waits for a retry, and the next three are pending.
    ok(&redis, "consume t -g g --max 1 --exec false");
    ask(&redis, &format!("XREADGROUP GROUP g c COUNT 3 STREAMS {} >", stream_of("t")));
    group(&redis, "other", 15, 0);
    predicts(&redis, "groups reset t g --to start", 0);
    predicts(&redis, "groups reset t g --to 1000-0", 0);
    predicts(&redis, "groups reset t g --to 3000-0", 2);
    predicts(&redis, "groups reset t g --to now", 20);
    predicts(&redis, "groups delete t g", 20);
    discards(&redis, "groups reset t g --to 11000-0", 10);
    discards(&redis, "groups delete t g", 10);
    assert!(ok(&redis, "groups reset t other --to now").text().contains("skipping 5 unprocessed messages"));
    let unknown = at(&redis, "groups delete t typo --dry-run --json", "");
    assert!(unknown.code() == 1 && unknown.err.contains("not_found"), "{unknown:?}");
}

#[test]
fn due_retries_count_until_they_are_acknowledged() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 9);
    group(&redis, "g", 9, 0);
    let retries = flota_core::key::retry_stream("t", 0, "g");
    let retries = retries.as_str();
    for (id, origin) in [(1, 1), (2, 2), (3, 3), (4, 8)] {
        ask(&redis, &format!("XADD {retries} {id}-0 payload x origin {origin}000-0"));
    }
    ask(&redis, &format!("XGROUP CREATE {retries} g 1-0"));
    ask(&redis, &format!("XREADGROUP GROUP g c COUNT 1 STREAMS {retries} >"));
    predicts(&redis, "groups delete t g", 3);
    predicts(&redis, "groups reset t g --to 5000-0", 2);
}

#[test]
fn a_dry_run_warns_about_consumers_and_needs_no_write_access() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 40);
    group(&redis, "g", 5, 5);
    ask(&redis, "ACL SETUSER reader on >secret ~* &* +@all -@write -@scripting");
    let folder = crate::support::Folder::new();
    let file = folder.path().join("password");
    std::fs::write(&file, "secret").unwrap();
    let reader = format!("--user reader --password-file {}", file.display());
    predicts(&redis, &format!("groups delete t g {reader}"), 35);
    predicts(&redis, &format!("topic retain t --max-len 3 {reader}"), 32);

    let consumer = Running::start(&["consume", "t", "-g", "live", "--json", "--broker", &redis.address()]);
    consumer.until(|message| message["body"] == "40");
    for command in ["groups delete t live --dry-run", "topic delete t --dry-run"] {
        assert!(ok(&redis, command).err.contains("group live has connected consumers"), "{command}");
        assert!(!ok(&redis, &format!("{command} --force")).err.contains("connected consumers"), "{command}");
    }
}

#[test]
fn dead_letters_and_list_queues_are_counted() {
    require_redis!();
    let redis = Redis::start();
    at(&redis, "send t", "a\nb\nc\n").succeeded();
    ok(&redis, "consume t -g g --max 3 --max-deliveries 1 --exec false");
    assert_eq!(dry_run(&redis, "dlq replay t --all").0["replayed"], 3);
    assert_eq!(dry_run(&redis, "dlq drop t --all").0["dropped"], 3);
    assert_eq!(dry_run(&redis, "dlq drop t --group other").0["dropped"], 0);
    assert_eq!(at(&redis, "dlq drop t no-such-id --dry-run", "").code(), 1);
    assert_eq!(ok(&redis, "dlq drop t --all").text(), "3 unprocessed messages deleted\n");

    at(&redis, "push q", "1\n2\n").succeeded();
    ok(&redis, "push q 3 --delay 1h");
    predicts(&redis, "clear q", 3);
    discards(&redis, "clear q --yes", 3);
}

#[test]
fn a_dry_drain_lists_the_messages_and_leaves_the_broker_in_use() {
    require_redis!();
    let (redis, other) = (Redis::start(), Redis::start());
    fill(&redis, 7);
    let drain = format!("drain {} --move", redis.address());
    assert_eq!(at(&redis, &format!("{drain} --dry-run"), "").code(), 1, "the last broker cannot be drained");
    let (json, text) = dry_run(&redis, &format!("{drain} --broker {}", other.address()));
    assert_eq!((&json["messages"], &json["left"][0]["kind"]), (&json!(7), &json!("unclaimed")));
    assert!(text.contains("7 unprocessed messages"), "{text}");
    assert_eq!(ask(&other, "KEYS *topic*"), "");
}

#[test]
fn counts_cover_only_the_namespace() {
    require_redis!();
    let redis = Redis::start();
    fill(&redis, 40);
    at(&redis, "send t --namespace shop", "a\nb\nc\n").succeeded();
    ok(&redis, "consume t -g g --max 1 --exec false --namespace shop");
    ask(&redis, &format!("XREADGROUP GROUP g c COUNT 1 STREAMS shop:{} >", stream_of("t")));
    predicts(&redis, "groups delete t g --namespace shop", 3);
    predicts(&redis, "topic retain t --max-len 1 --namespace shop", 1);
}
