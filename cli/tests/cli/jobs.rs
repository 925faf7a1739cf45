//! `flota jobs`: listing jobs, and running retries and scheduled messages now.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::{Folder, Redis, Running, Said, create_group, eventually, free_tcp_port, require_redis, run};
use crate::support::{stream_of, versions};

fn on(brokers: &str, args: &[&str], input: &[u8]) -> Said {
    run(&[args, &["--broker", brokers]].concat(), input)
}

fn jobs(brokers: &str, flags: &[&str]) -> Vec<Value> {
    on(brokers, &[&["jobs", "t", "--json"], flags].concat(), b"").succeeded().json()
}

fn column<'a>(jobs: &'a [Value], name: &str) -> Vec<&'a str> {
    jobs.iter().map(|job| job[name].as_str().unwrap_or("-")).collect()
}

/// Sends one message for each line, and returns their ids.
fn send(brokers: &str, lines: &str, flags: &[&str]) -> Vec<String> {
    let said = on(brokers, &[&["send", "t", "--print-ids"], flags].concat(), lines.as_bytes()).succeeded();
    said.text().lines().map(String::from).collect()
}

fn consumer(brokers: &str, flags: &[&str]) -> Running {
    Running::start(&[&["consume", "t", "-g", "g", "--broker", brokers], flags].concat())
}

fn stop(consumer: Running) -> Said {
    consumer.signal("TERM");
    consumer.ended().succeeded()
}

/// Stores retries of group `g` with the ids `id-1` to `id-COUNT`, all due in the same millisecond of the year 2100.
pub(crate) fn add_retries(redis: &Redis, count: usize) {
    let script = "for n = 1, ARGV[1] do local item = '0:' .. n .. '-0' \
                  redis.call('HSET', KEYS[2] .. ':body', item, cmsgpack.pack({'payload', 'retry-' .. n, 'id', 'id-' .. n, \
                  'dead-last-error', '2 worker.1 timed out', 'attempt', '2', 'origin', n .. '-0'})) \
                  redis.call('ZADD', KEYS[2], 4102444800000, item) end redis.call('ZADD', KEYS[1], 4102444800000, 0)";
    let keys = ["streaming:mq:retry:t:g", "streaming:mq:retry:t:g:0"];
    assert_eq!(redis.text(&["EVAL", script, "2", keys[0], keys[1], &count.to_string()]), "");
}

/// The user that `docs/managed-servers.md` documents, for the keys of one namespace.
fn add_documented_user(redis: &Redis) {
    let manual = include_str!("../../../docs/managed-servers.md");
    let rules = manual.split("ACL SETUSER flota on >PASSWORD\n").nth(1).unwrap().split("```").next().unwrap();
    let commands = rules.split_whitespace().filter(|rule| rule.starts_with('+'));
    let command: Vec<&str> = ["ACL", "SETUSER", "flota", "on", ">pw", "~shop:*"].into_iter().chain(commands).collect();
    assert_eq!(redis.text(&command), "OK");
}

#[test]
fn a_job_is_followed_through_its_states_on_every_server_with_a_namespace_and_the_documented_user() {
    require_redis!();
    for version in versions::installed() {
        println!("server: {}", version.name);
        let (redis, folder) = (Redis::of(&version.program, &[]), Folder::new());
        add_documented_user(&redis);
        let (url, space) = (&format!("redis://flota:pw@{}", redis.address()), ["--namespace", "shop"]);
        let id = &send(url, "order\n", &[&space[..], &["--key", "k"]].concat())[0];
        let only = |wanted: &dyn Fn(&Value) -> bool| {
            eventually(|| jobs(url, &space), |all| all.len() == 1 && wanted(&all[0])).remove(0)
        };
        let waiting = only(&|job| job["state"] == "waiting");
        assert_eq!([&waiting["id"], &waiting["group"], &waiting["key"]], [&json!(id), &Value::Null, &json!("k")]);

        // The first attempt fails, the second snoozes, and its repetition runs until the file `go` exists.
        let script = format!(
            "cd {}; mkdir 1 2>/dev/null && {{ echo card declined >&2; exit 1; }}; mkdir 2 2>/dev/null && exit 75; \
             while [ -d 1 ] && [ ! -e go ]; do sleep 0.1; done",
            folder.path().display()
        );
        let flags = ["--exec", &script, "--snooze-exit", "75", "--snooze-for", "1h"];
        let worker = consumer(url, &[&space[..], &flags].concat());
        let far = |job: &Value| job["due_ms"].as_u64() > job["stored_ms"].as_u64().map(|ms| ms + 3_000_000);
        let retrying = only(&far);
        assert_eq!([&retrying["state"], &retrying["group"], &retrying["body"]], ["retrying", "g", "order"]);
        assert_eq!(
            [&retrying["attempt"], &retrying["last_error"]],
            [&json!(2), &json!("exit status 1: card declined")]
        );
        assert_eq!(retrying["stored_ms"], waiting["stored_ms"]);

        let said = on(url, &[&["jobs", "run", "t", id, "--json"], &space[..]].concat(), b"").succeeded();
        assert_eq!(said.json(), [json!({"retries": 1, "scheduled": 0, "gone": 0, "unknown": []})]);
        let running = only(&|job| job["state"] == "running");
        assert!(
            running["worker"].as_str().unwrap().starts_with("flota.") && running["active_ms"].is_u64(),
            "{running}"
        );
        for name in ["worker", "attempt", "last_error"] {
            assert_eq!(running[name], retrying[name], "{name}");
        }
        std::fs::write(folder.path().join("go"), "").unwrap();
        eventually(|| jobs(url, &space), Vec::is_empty);
        stop(worker);

        let later = &send(url, "later\n", &[&space[..], &["--delay", "1d"]].concat())[0];
        on(url, &[&["jobs", "run", "t", later], &space[..]].concat(), b"").succeeded();
        assert_eq!(only(&|job| job["state"] == "waiting")["body"], "later");
        assert_eq!(redis.count(&["EXISTS", "shop:streaming:mq:delay:t", "shop:streaming:mq:delay:t:0:body"]), 0);
    }
}

#[test]
fn the_first_jobs_of_all_brokers_and_partitions_are_merged() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let brokers = format!("{},{}", servers[0].address(), servers[1].address());
    // The earliest messages are not spread evenly, so equal shares of the limit would miss some.
    for (server, partition, range) in [(0, 2, 1..=40), (1, 0, 41..=45), (0, 0, 46..=90), (0, 1, 91..=99)] {
        let stream = format!("stream:topic:t:p:{partition}");
        for group in ["a", "b"] {
            servers[server].text(&["XGROUP", "CREATE", &stream, group, "0", "MKSTREAM"]);
        }
        for n in range {
            servers[server].text(&["XADD", &stream, &format!("{n}-0"), "payload", &n.to_string()]);
        }
    }
    let said = on(&brokers, &["jobs", "list", "t", "-g", "a", "--limit", "50", "--json"], b"").succeeded();
    assert_eq!(column(&said.json(), "body"), (1..=50).map(|n| n.to_string()).collect::<Vec<_>>());
    assert!(said.err.contains("list_truncated"), "{said:?}");
    let said = on(&brokers, &["jobs", "t", "--limit", "198", "--json"], b"").succeeded();
    assert_eq!((said.json().len(), said.log().as_str()), (198, ""));

    let with_dead = format!("{},127.0.0.1:{}", servers[1].address(), free_tcp_port());
    let partial = jobs(&with_dead, &["-g", "a"]);
    assert!(partial.len() == 5 && partial.iter().all(|job| job["partial"] == true), "{partial:?}");
    assert!(on(&with_dead, &["jobs", "t"], b"").succeeded().text().contains("partial result: omits"));
    let said = on(&with_dead, &["jobs", "run", "t", "id-1", "--json"], b"");
    assert!(said.code() == 1 && said.err.contains(r#""code":"partial""#) && said.err.contains("id-1"), "{said:?}");
}

#[test]
fn released_messages_wait_and_text_of_other_programs_stays_text() {
    require_redis!();
    let (redis, stream) = (Redis::start(), &stream_of("t"));
    redis.text(&["XGROUP", "CREATE", stream, "g", "0", "MKSTREAM"]);
    redis.text(&["XADD", stream, "1-0", "payload", "a\x1b[2J\nb", "id", "\x1b]0;x\x07"]);
    redis.text(&["XADD", stream, "2-0", "attempt", "7", "dead-last-error", "7 w e"]);
    redis.text(&["XREADGROUP", "GROUP", "g", "w\x1b[31m", "STREAMS", stream, ">"]);
    redis.text(&["XCLAIM", stream, "g", "@free", "0", "2-0", "JUSTID"]);
    let all = jobs(&redis.address(), &[]);
    assert_eq!(column(&all, "state"), ["running", "waiting"]);
    assert_eq!([column(&all, "worker"), column(&all, "last_error")], [["w\x1b[31m", "-"], ["-", "-"]]);
    assert_eq!([&all[1]["id"], &all[1]["body"]], ["2-0", r#"{"attempt":"7","dead-last-error":"7 w e"}"#]);
    assert_eq!([&all[0]["attempt"], &all[1]["attempt"]], [1, 2]);
    let table = on(&redis.address(), &["jobs", "t"], b"").succeeded().text();
    assert!(table.contains(r"a\u{1b}[2J\nb") && !table.contains('\x1b'), "{table}");
}

#[test]
fn a_blocking_retry_of_an_ordered_group_is_running_and_cannot_be_run_now() {
    require_redis!();
    let redis = Redis::start();
    let (broker, ids) = (&redis.address(), send(&redis.address(), "first\n", &["--key", "k"]));
    let worker =
        consumer(broker, &["--order", "key", "--block-retries", "--max-deliveries", "100", "--exec", "exit 1"]);
    eventually(|| jobs(broker, &["--state", "running"]), |all| all.iter().any(|job| job["attempt"].as_u64() > Some(1)));
    let said = on(broker, &["jobs", "run", "t", &ids[0]], b"");
    assert!(said.code() == 1 && said.err.contains("blocking retry"), "{said:?}");
    stop(worker);
}

#[test]
fn unknown_names_are_reported() {
    require_redis!();
    let redis = Redis::start();
    create_group(&[&redis], "t", "g");
    add_retries(&redis, 1);
    for (args, code, name) in [
        (&["jobs", "typo"][..], 0, "topic typo does not exist"),
        (&["jobs", "t", "-g", "typo"], 0, "group typo of topic t does not exist"),
        (&["jobs", "run", "typo", "id-1"], 1, "topic typo does not exist"),
        (&["jobs", "run", "t", "id-1", "-g", "typo"], 1, "group typo of topic t does not exist"),
        (&["jobs", "run", "t", "id-1", "typo"], 1, "has the id typo\n"),
    ] {
        let said = on(&redis.address(), args, b"");
        assert!(said.code() == code && said.err.contains(name), "{args:?}: {said:?}");
    }
    assert!(jobs(&redis.address(), &[])[0]["due_ms"].as_u64() < Some(4_102_444_800_000), "the known id is still run");
}

#[test]
fn the_cost_of_a_list_depends_neither_on_the_backlog_nor_on_the_size_of_bodies() {
    require_redis!();
    let redis = Redis::start();
    create_group(&[&redis], "t", "g");
    let fill = |count: &str, repeats: &str| {
        let script = "local body = 'x' .. ('é'):rep(ARGV[2]) \
                      for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', body) end";
        assert_eq!(redis.text(&["EVAL", script, "1", &stream_of("t"), count, repeats]), "");
    };
    fill("9", "5000000");
    fill("100000", "1");
    add_retries(&redis, 20_000);
    let cost = || ["total_commands_processed", "total_net_output_bytes"].map(|name| redis.info("stats", name));
    let (before, address) = (cost(), redis.address());
    let said = on(&address, &["jobs", "t", "--state", "waiting", "--json"], b"").succeeded();
    let large = said.json();
    assert!(large.len() == 8 && said.err.contains("list_truncated"), "{} {}", large.len(), said.err);
    assert_eq!([&large[0]["body_size"], &large[0]["truncated"]], [&json!(10_000_001), &json!(true)]);
    assert_eq!(large[0]["body"], format!("x{}", "é".repeat(2_047)));
    assert_eq!(jobs(&address, &["--state", "retrying"]).len(), 100);
    let (commands, bytes) = (cost()[0] - before[0], cost()[1] - before[1]);
    assert!(commands < 500 && bytes < 200_000, "{commands} commands, {bytes} bytes");

    // The search continues correctly among equal due times.
    let said = on(&redis.address(), &["jobs", "run", "t", "id-1", "id-9999", "id-20000", "--json"], b"").succeeded();
    assert_eq!(said.json()[0]["retries"], 3);
}

#[test]
fn running_races_with_consumers_and_other_operators_without_loss_or_duplicates() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let brokers = &format!("{},{}", servers[0].address(), servers[1].address());
    let lines = |name: &str| (0..30).map(|n| format!("{name}-{n}\n")).collect::<String>();
    let mut ids = send(brokers, &lines("retry"), &["--partitions", "3"]);
    let snoozer = consumer(brokers, &["--exec", "exit 75", "--snooze-exit", "75", "--snooze-for", "1h"]);
    eventually(|| jobs(brokers, &["--state", "retrying"]).len(), |count| *count == 30);
    stop(snoozer);

    let workers = [(); 2].map(|()| consumer(brokers, &["--order", "key"]));
    ids.extend(send(brokers, &lines("late"), &["--delay", "1h"]));
    ids.extend(send(brokers, &lines("soon"), &["--delay", "100ms"]));
    let args: Vec<&str> = ["jobs", "run", "t"].into_iter().chain(ids.iter().map(String::as_str)).collect();
    std::thread::scope(|scope| [(); 3].map(|()| drop(scope.spawn(|| on(brokers, &args, b"")))));
    eventually(|| workers.iter().map(|worker| worker.lines().len()).sum::<usize>(), |count| *count >= 90);
    eventually(|| jobs(brokers, &[]), Vec::is_empty);
    let handled = workers.map(|worker| stop(worker).text()).concat();
    assert_eq!([handled.lines().count(), handled.lines().collect::<BTreeSet<_>>().len()], [90, 90]);
}

#[test]
fn a_full_broker_runs_a_job_and_a_draining_one_waits_for_the_drain() {
    require_redis!();
    let redis = Redis::start();
    create_group(&[&redis], "t", "g");
    let (broker, ids) = (&redis.address(), send(&redis.address(), "full\ndraining\n", &["--delay", "1h"]));
    redis.text(&["CONFIG", "SET", "maxmemory", "1"]);
    on(broker, &["jobs", "run", "t", &ids[0]], b"").succeeded();
    assert_eq!(column(&jobs(broker, &[]), "body"), ["full"]);
    redis.text(&["CONFIG", "SET", "maxmemory", "0"]);

    redis.text(&["SET", "streaming:mq:draining", "1"]);
    on(broker, &["jobs", "run", "t", &ids[1]], b"").succeeded();
    assert_eq!(column(&jobs(broker, &[]), "body"), ["full"]);
    assert_eq!(on(broker, &["consume", "t", "-g", "g", "--max", "2"], b"").succeeded().text(), "full\ndraining\n");
}
