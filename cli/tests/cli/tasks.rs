//! The column `TASK` and the filter `--task` of `jobs`, `dlq` and `scheduled`.

use serde_json::{Value, json};

use crate::support::{Redis, Running, Said, create_group, eventually, require_redis, run, stream_of};

fn on(redis: &Redis, line: &str) -> Said {
    let words = shlex::split(&format!("{line} --broker {}", redis.address())).unwrap();
    run(&words.iter().map(String::as_str).collect::<Vec<_>>(), b"")
}

fn table(redis: &Redis, line: &str) -> String {
    on(redis, line).succeeded().text()
}

fn tasks(redis: &Redis, line: &str) -> Value {
    on(redis, &format!("{line} --json")).succeeded().json().iter().map(|it| it.get("task").unwrap().clone()).collect()
}

fn send(redis: &Redis, task: &str, flags: &str) {
    on(redis, &format!("send t {{}} --header flota-task={task} {flags}")).succeeded();
}

fn consumer(redis: &Redis, flags: &[&str]) -> Running {
    Running::start(&[&["consume", "t", "-g", "g", "--broker", &redis.address()], flags].concat())
}

#[test]
fn only_a_table_with_a_task_has_the_column() {
    require_redis!();
    let redis = Redis::start();
    let listings = ["jobs t -g idle", "dlq list t", "scheduled list t"];
    create_group(&[&redis], "t", "idle");
    let add = |flags: &str| {
        on(&redis, &format!("send t x {flags}")).succeeded();
        on(&redis, &format!("send t x --delay 1d {flags}")).succeeded();
        on(&redis, "consume t -g g --max 1 --exec false --reject-exit 1").succeeded();
    };
    add("");
    for listing in listings {
        assert!(!table(&redis, listing).contains("TASK"), "{listing}");
    }
    let name = format!("\x1b[2J{}", "n".repeat(200));
    add(&format!("--header flota-task={name}"));
    for listing in listings {
        let (table, shown) = (table(&redis, listing), format!(" \\u{{1b}}[2J{}... ", "n".repeat(96)));
        let column = table.find(" TASK ");
        assert!(column.is_some() && table.lines().nth(2).unwrap().find(&shown) == column, "{table}");
        assert_eq!(tasks(&redis, listing), json!([null, name]), "{listing}");
    }
}

#[test]
fn jobs_keep_their_task_in_every_state() {
    require_redis!();
    let redis = Redis::start();
    for task in ["mail", "charge", "mail", "mailing"] {
        on(&redis, &format!("send t {} --header flota-task={task}", "x".repeat(10_000))).succeeded();
    }
    let count = |flags: &str| tasks(&redis, &format!("jobs t {flags}")).as_array().unwrap().len();
    assert_eq!(tasks(&redis, "jobs t"), json!(["mail", "charge", "mail", "mailing"]));
    assert_eq!(tasks(&redis, "jobs list t --task mail"), json!(["mail", "mail"]));
    assert_eq!(table(&redis, "jobs t --task Mail"), "topic t has no unfinished jobs of task Mail\n");

    let snoozer = consumer(&redis, &["--exec", "exit 75", "--snooze-exit", "75", "--snooze-for", "1h"]);
    eventually(|| count("--state retrying"), |count| *count == 4);
    snoozer.signal("TERM");
    snoozer.ended().succeeded();
    assert_eq!(tasks(&redis, "jobs t --state retrying --task charge"), json!(["charge"]));

    // A fair group moves the jobs that it cannot start to its tenants' queues.
    ["report", "report", "export"].iter().for_each(|task| send(&redis, task, &format!("--key {task}")));
    let limit = ["--limit", "l", "--limit-per", "key", "--limit-concurrency-each", "1"];
    let _fair =
        consumer(&redis, &[&["--exec", "sleep 600", "--fair", "key", "--concurrency", "2"], &limit[..]].concat());
    eventually(|| redis.ask(&["XPENDING", &stream_of("t"), "g"]), |owners| owners.iter().any(|it| it == "@waiting"));
    for state in ["running", "waiting"] {
        eventually(|| tasks(&redis, &format!("jobs t --task report --state {state}")), |all| *all == json!(["report"]));
    }
}

#[test]
fn the_filter_applies_before_the_limit_and_a_search_that_stops_early_says_so() {
    require_redis!();
    let redis = Redis::start();
    let fill = "for n = 1, 35000 do redis.call('XADD', KEYS[1], '*', 'payload', n, 'h:flota-task', \
                n % 5000 == 0 and 'rare' or n == 34999 and 'last' or 'common') end";
    assert_eq!(redis.text(&["EVAL", fill, "1", &stream_of("t")]), "");
    let list = |flags: &str| {
        let said = on(&redis, &format!("jobs t --json {flags}")).succeeded();
        (said.json().iter().map(|job| job["body"].clone()).collect::<Value>(), said.log())
    };
    let (bodies, log) = list("--task rare --limit 2");
    assert!(bodies == json!(["5000", "10000"]) && log.contains("to see more waiting jobs"), "{bodies} {log}");
    let (bodies, log) = list("--task last");
    assert!(bodies == json!([]) && log.contains("list_truncated") && log.contains("search further"), "{bodies} {log}");
    assert_eq!(table(&redis, "jobs t --task last"), "", "the search has not shown that there is none");
    assert_eq!(list("--task last --limit 200"), (json!(["34999"]), String::new()));
}

#[test]
fn dead_letters_are_listed_replayed_and_dropped_by_task() {
    require_redis!();
    let redis = Redis::start();
    ["mail", "charge", "mail", "mailing"].iter().for_each(|task| send(&redis, task, ""));
    on(&redis, "send t mail").succeeded();
    on(&redis, "consume t -g g --max 5 --exec false --reject-exit 1").succeeded();
    let result = |line: &str, field: &str| on(&redis, &format!("{line} --json")).succeeded().json()[0][field].clone();
    assert_eq!(tasks(&redis, "dlq list t --task mail"), json!(["mail", "mail"]));
    assert_eq!(tasks(&redis, "dlq show t --task charge"), json!(["charge"]));
    assert_eq!(result("dlq replay t --task mail --dry-run", "replayed"), 2);
    assert_eq!(result("dlq drop t --task charge --dry-run", "dropped"), 1);
    assert_eq!(result("dlq drop t --task charge --reason other", "dropped"), 0);
    assert_eq!(redis.count(&["XLEN", "stream:topic:t:dlq"]), 5);

    assert_eq!(result("dlq replay t --task mail", "replayed"), 2);
    assert_eq!(result("dlq drop t --task charge", "dropped"), 1);
    assert_eq!(tasks(&redis, "jobs t"), json!(["mail", "mail"]));
    assert_eq!(tasks(&redis, "dlq list t"), json!(["mailing", null]));
}

#[test]
fn an_invalid_name_selects_nothing() {
    for args in [
        &["dlq", "drop", "t", "--task", ""][..],
        &["dlq", "drop", "t", "--all", "--task", "mail"],
        &["jobs", "t", "--task", "mail,charge"],
    ] {
        let said = run(args, b"");
        assert!(said.code() == 2 && said.err.contains("--task"), "{args:?}: {said:?}");
    }
}
