//! The job controls of the command: limits, priorities, `job`, `recur` and `--debounce`.

mod names;
mod status;
mod tenants;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{Folder, Redis, Running, Said, eventually, require_redis, run};

struct Fleet(Vec<Redis>);

impl Fleet {
    fn new(brokers: usize) -> Self {
        Self(Redis::several(brokers, &[]))
    }

    fn args(&self, line: &str) -> Vec<String> {
        let brokers = self.0.iter().map(|server| format!("--broker={}", server.address()));
        shlex::split(line).unwrap().into_iter().chain(brokers).collect()
    }

    fn feed(&self, line: &str, input: &str) -> Said {
        run(&self.args(line).iter().map(String::as_str).collect::<Vec<_>>(), input.as_bytes())
    }

    fn run(&self, line: &str) -> Said {
        self.feed(line, "")
    }

    fn start(&self, line: &str) -> Running {
        Running::start(&self.args(line).iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn send(&self, body: &str) -> String {
        self.run(&format!("send t {body} --print-ids")).succeeded().text().trim().into()
    }

    fn show(&self, id: &str) -> Value {
        self.run(&format!("job show t {id} -g g --json")).succeeded().json().remove(0)
    }

    /// The doctor's findings with `code`.
    fn findings(&self, code: &str) -> Vec<Value> {
        self.run("doctor --json").json().into_iter().filter(|finding| finding["code"] == code).collect()
    }
}

#[test]
fn bad_settings_are_usage_errors() {
    for (line, text) in [
        ("consume t -g g --limit api", "--limit-rate"),
        ("consume t -g g --limit-rate 5", "--limit <NAME>"),
        ("consume t -g g --limit api --limit-rate 0", "at least 0.000001"),
        ("consume t -g g --limit api --limit-rate 2000000", "the rate is 2000000.0"),
        ("consume t -g g --limit api --limit-concurrency -1", "at least 1"),
        ("consume t -g g --limit api --limit-concurrency 1 --limit-per key", "--limit-rate"),
        ("consume t -g g --limit api --limit-rate 1 --limit-per tenant", "header:NAME"),
        ("consume t -g g --limit api --limit-concurrency-each 1", "--limit-per"),
        ("consume t -g g --limit-rate 1 --limit a --limit b --limit-rate 2", "must follow its --limit"),
        ("consume t -g g --limit a --limit b --limit-rate 2", "invalid limit a"),
        ("consume t -g g --fair tenant", "header:NAME"),
        ("consume t -g g --fair key --order partition", "--order key"),
        ("consume t -g g --weight 2", "--also"),
        ("consume t -g g --also bulk", "TOPIC=WEIGHT"),
        ("consume t -g g --also t=2", "named twice"),
        ("send t x --debounce 5s", "--key"),
        ("job show t 7", "UUID"),
        ("recur t x --name n", "--cron"),
        ("recur t x --every 1h", "--name"),
        ("recur --name n --forget", "<TOPIC>"),
        ("recur t x --list", "--list"),
        ("recur t --name n --list", "--list"),
        ("recur t x --name n --cron '61 * * * *'", "invalid cron expression \"61 * * * *\""),
        ("recur t x --name n --cron @daily --zone Madrid", "unknown time zone \"Madrid\""),
        ("recur t x --name n --every 1h --zone UTC", "--zone"),
        ("recur t x --name n --every 1ms", "invalid period"),
        ("recur t x --name n --every 1h --header flota-tick=1", "use another name"),
    ] {
        let said = Fleet(Vec::new()).run(&format!("{line} --broker=127.0.0.1:1"));
        assert!(said.code() == 2 && said.err.contains(text), "{line}: {said:?}");
    }
}

#[test]
fn workers_share_a_limit_and_waiting_for_it_is_not_idle_time() {
    require_redis!();
    let (fleet, folder) = (Fleet::new(2), Folder::new());
    fleet.feed("send t", "1\n2\n3\n4\n").succeeded();
    let (lock, began) = (folder.path().join("lock").display().to_string(), Instant::now());
    let script = format!("mkdir {lock} || echo overlap; sleep 0.1; cat; echo; rmdir {lock}");
    let line = format!(
        "consume t -g g --limit api --limit-rate 0.6 --limit-concurrency 1 --idle 1s --concurrency 2 --exec '{script}'"
    );
    let workers = [fleet.start(&line), fleet.start(&line)];
    let mut lines: Vec<String> =
        workers.map(|worker| worker.ended().succeeded().text()).concat().lines().map(Into::into).collect();
    lines.sort();
    assert_eq!(lines, ["1", "2", "3", "4"]);
    assert!(began.elapsed() >= Duration::from_millis(4_900));
}

#[test]
fn further_topics_share_the_handlers_by_priority() {
    require_redis!();
    let fleet = Fleet::new(1);
    fleet.feed("send urgent", &"u\n".repeat(12)).succeeded();
    fleet.feed("send bulk", &"b\n".repeat(12)).succeeded();
    // The second group's messages must not be trimmed.
    fleet.run("topic retain urgent --max-len 100").succeeded();
    fleet.run("topic retain bulk --max-len 100").succeeded();
    let order = |flags: &str| {
        let line = format!("consume bulk {flags} --also urgent=3 --max 24 --exec 'sleep 0.1; cat'");
        fleet.run(&line).succeeded().text()
    };
    // On a busy machine, one topic's first read can return long after the other's.
    let (strict, weighted) = (order("-g strict --strict-priority"), order("-g weighted"));
    assert!(strict.trim_matches('b').len() <= 14 && strict.ends_with("bbbbbb"), "{strict}");
    assert!(
        weighted.matches("bu").count() >= 2 && weighted.contains("uuu") && weighted.ends_with("bbbb"),
        "{weighted}"
    );
}

#[test]
fn a_tracked_job_is_shown_awaited_and_cancelled() {
    require_redis!();
    let mut fleet = Fleet::new(2);
    let script = r#"case $(cat) in hang) echo began; sleep 999;; fail) echo "no <luck>" >&2; exit 3;; big) yes ü | head -c 99999;; *) echo ok;; esac"#;
    let metrics = format!("127.0.0.1:{}", crate::support::free_tcp_port());
    let flags = format!("--track 1h --max-deliveries 1 --handler-timeout 1h --metrics {metrics}");
    let worker = fleet.start(&format!("consume t -g g {flags} --exec '{script}'"));
    let [done, dead, big] = ["fine", "fail", "big"].map(|body| fleet.send(body));
    let awaited = fleet.run(&format!("job wait t {done} --json")).succeeded().json();
    assert_eq!(awaited, [json!({ "id": done, "group": "g", "state": "done", "attempt": 1, "result": "ok" })]);
    let failed = fleet.run(&format!("job wait t {dead}"));
    assert!(failed.code() == 1 && failed.text().contains("exit status 3: no <luck>"), "{failed:?}");
    fleet.run(&format!("job wait t {big}")).succeeded();
    assert_eq!(fleet.show(&big)["result"].as_str().map(str::len), Some(65_535));
    worker.until_said("first 64 KiB");

    let running = fleet.send("hang");
    eventually(|| fleet.show(&running), |job| job["state"] == "running");
    let waiting = fleet.send("hang");
    assert_eq!(fleet.run(&format!("job wait t {waiting} --timeout 100ms")).code(), 1);
    for id in [&waiting, &running] {
        fleet.run(&format!("job cancel t {id}")).succeeded();
    }
    for id in [&waiting, &running] {
        eventually(|| fleet.show(id), |job| job["state"] == "cancelled" && job["attempt"] == 1);
    }
    worker.until_said("it is skipped");
    let counted = r#"flota_messages_cancelled_total{topic="t",group="g"} 2"#;
    eventually(|| crate::prometheus::http_get(&metrics, "/metrics").unwrap(), |page| page.contains(counted));
    assert!(worker.lines().iter().filter(|line| line.ends_with("began")).count() <= 1);
    assert_eq!(fleet.run(&format!("job cancel mistyped {done}")).code(), 1);
    let too_late = fleet.run(&format!("job cancel t {done}"));
    assert!(too_late.code() == 1 && too_late.err.contains("already finished"), "{too_late:?}");

    fleet.0[1].kill();
    let partial = fleet.run(&format!("job cancel t {waiting} --json"));
    assert!(partial.code() == 1 && partial.json()[0]["partial"] == true, "{partial:?}");
}

#[test]
fn a_wait_lasts_until_its_timeout_without_a_broker() {
    require_redis!();
    let mut fleet = Fleet::new(1);
    let id = fleet.send("x");
    fleet.0[0].kill();
    let began = Instant::now();
    let said = fleet.run(&format!("job wait t {id} --timeout 3s --wait 100ms"));
    assert!(said.code() != 0 && began.elapsed() >= Duration::from_secs(3), "{said:?}");
    assert!(said.err.contains(&fleet.0[0].address()), "{said:?}");
}

#[test]
fn a_job_has_a_state_before_its_topic_has_a_group() {
    require_redis!();
    let fleet = Fleet::new(1);
    let [replaced, scheduled] = [(); 2].map(|()| fleet.send("x --key k --debounce 1h"));
    let ended = fleet.run(&format!("job wait t {replaced} --json"));
    assert!(ended.code() == 1 && ended.json() == [json!({ "id": replaced, "state": "replaced" })], "{ended:?}");
    assert_eq!(fleet.run(&format!("job show t {scheduled} --json")).json()[0]["state"], "scheduled");
    fleet.start("recur t x --name n --every 100ms --no-overlap").until_said("is waiting for a first consumer");
}

#[test]
fn a_cancel_that_the_consumers_ignore_fails() {
    require_redis!();
    let fleet = Fleet::new(1);
    let worker = fleet.start("consume t -g g --handler-timeout 1h --exec 'echo began; sleep 999'");
    let id = fleet.send("x");
    eventually(|| worker.lines().len(), |lines| *lines == 1);
    let said = fleet.run(&format!("job cancel t {id}"));
    assert!(said.code() == 1 && said.err.contains("do not track"), "{said:?}");
    assert_eq!(fleet.show(&id)["state"], "unknown");
}

#[test]
fn schedulers_send_each_tick_once_and_the_doctor_reports_a_stopped_schedule() {
    require_redis!();
    let fleet = Fleet::new(2);
    let schedulers = [(); 2].map(|()| fleet.start("recur t tick --name each --cron '* * * * * *' --zone Asia/Kolkata"));
    let ticks = fleet.run("consume t -g g --max 4 --json").succeeded().json();
    let times: BTreeSet<&str> = ticks.iter().map(|tick| tick["headers"]["flota-tick"].as_str().unwrap()).collect();
    assert!(times.len() == 4 && ticks.iter().all(|tick| tick["body"] == "tick"), "{ticks:?}");
    assert_eq!(fleet.findings("schedule_stopped"), Vec::<Value>::new());
    for scheduler in schedulers {
        scheduler.signal("TERM");
        scheduler.ended().succeeded();
    }
    fleet.0.iter().for_each(|server| drop(server.ask(&["ZINCRBY", "streaming:mq:schedules", "-60000", "t:each"])));
    let finding = fleet.findings("schedule_stopped").remove(0);
    let hint = finding["hint"].as_str().unwrap().split('`').nth(1).unwrap().strip_prefix("flota ").unwrap();
    Fleet(Vec::new()).run(hint).succeeded();
    assert_eq!(fleet.findings("schedule_stopped"), Vec::<Value>::new());
    assert_eq!(fleet.run("recur t --name each --forget").code(), 1);
}

#[test]
fn a_scheduler_shows_its_next_ticks_and_warns_about_an_ambiguous_expression() {
    require_redis!();
    let fleet = Fleet::new(1);
    let scheduler = fleet.start("recur t x --name n --cron 'TZ=Asia/Tokyo 0/1 * * */1 * MON'");
    fleet.run("consume t -g g --max 1").succeeded();
    scheduler.signal("TERM");
    let log = scheduler.ended().err;
    assert!(log.contains("the next tick of the schedule n") && log.contains("crontab requires both"), "{log}");
}

#[test]
fn a_scheduler_says_why_it_skips_a_tick() {
    require_redis!();
    let fleet = Fleet::new(1);
    let _worker = fleet.start("consume t -g g --track 1h --concurrency 100 --exec 'sleep 600'");
    let scheduler = fleet.start("recur t x --name n --every 500ms --no-overlap");
    let record = || fleet.0[0].ask(&["HMGET", "streaming:mq:recur:t:n", "last", "sent"]);
    eventually(record, |ticks| matches!(&ticks[..], [last, sent] if sent != "0" && last > sent));
    scheduler.signal("TERM");
    let log = scheduler.ended().err;
    assert!(log.contains("skips the tick") && log.contains("in group g"), "{log}");
}

#[test]
fn ticks_carry_a_key_headers_and_an_expiry() {
    require_redis!();
    let fleet = Fleet::new(1);
    let _scheduler = fleet.start("recur t x --name n --every 200ms --key k --header a=1 --header 'b: 2' --expires 1h");
    let tick = fleet.run("consume t -g g --max 1 --json").succeeded().json().remove(0);
    assert_eq!([&tick["key"], &tick["headers"]["a"], &tick["headers"]["b"]], ["k", "1", "2"]);
    let newest = || fleet.0[0].ask(&["XREVRANGE", "stream:topic:t:p:0", "+", "-", "COUNT", "1"]);
    assert!(eventually(newest, |fields| !fields.is_empty()).contains(&"expires".into()));
}

#[test]
fn the_doctor_reports_workers_that_disagree() {
    require_redis!();
    let fleet = Fleet::new(2);
    let start = |flags| fleet.start(&format!("consume t -g g {flags}"));
    let _first = start("--limit api --limit-rate 10 --track 1h");
    let others = [start("--limit api --limit-rate 20 --track 1h"), start("")];
    let messages = |code| fleet.findings(code).iter().map(|finding| finding["message"].to_string()).collect::<String>();
    let wanted = ["rate 10", "rate 20", "the limit api is missing in 1 of 3 consumers of group g of t"];
    eventually(|| messages("limit_mismatch"), |said| wanted.iter().all(|part| said.contains(part)));
    assert!(messages("tracking_mismatch").contains("1 of 3"));
    for worker in others {
        worker.signal("TERM");
        worker.ended().succeeded();
    }
    assert_eq!(messages("limit_mismatch") + &messages("tracking_mismatch"), "");
}

#[test]
fn a_burst_of_debounced_sends_leaves_its_last_message() {
    require_redis!();
    let fleet = Fleet::new(2);
    fleet.feed("send t --key doc-7 --debounce 1h", "1\n2\n3\n").succeeded();
    let waiting = fleet.run("scheduled list t --json").succeeded().json();
    assert_eq!(waiting.iter().map(|message| &message["body"]).collect::<Vec<_>>(), ["3"]);
}
