//! The outcomes that the packages pass to middleware, also of jobs that reach no handler.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_tokio::{Client, Group, Job, Message, Order, Retry, Task, Verdict};

use crate::support::{Redis, client_of, eventually, require_redis, stream};

const MILLISECOND: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Lines of `task attempt state error duration`, by id.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Vec<(String, String)>>>);

impl Seen {
    fn on(client: &Client) -> Self {
        let seen = Self::default();
        let lines = Arc::clone(&seen.0);
        client.on_outcomes(move |outcomes| {
            for it in outcomes {
                let (task, error) = (it.task.as_deref().unwrap_or("-"), it.error.as_deref().unwrap_or("-"));
                let duration = it.duration.map_or("-".into(), |duration| format!("{duration:?}"));
                let error = error.split([':', '"']).next().unwrap().trim();
                lines
                    .lock()
                    .unwrap()
                    .push((it.id.clone(), format!("{task} {} {} {error} {duration}", it.attempt, it.state)));
            }
        });
        seen
    }

    async fn expect(&self, id: impl ToString, expected: &[&str]) {
        let id = id.to_string();
        let lines =
            || self.0.lock().unwrap().iter().filter(|(of, _)| *of == id).map(|(_, line)| line.clone()).collect();
        eventually(lines, |lines: &Vec<String>| lines == expected).await;
    }
}

async fn handle(job: Job) -> Verdict {
    if job.attempt() == 1 {
        job.set_duration(7 * MILLISECOND);
    }
    match job.text().unwrap() {
        "failing" => Verdict::Retry { reason: "declined".into(), after: None },
        "snoozing" => {
            drop(job.snooze(HOUR));
            Verdict::Done
        }
        _ => Verdict::Done,
    }
}

#[tokio::test]
async fn every_kind_of_group_reports_each_attempt_once() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    for kind in ["plain", "tracked", "blocking", "deduplicating"] {
        let client = client_of(&servers).await;
        let (seen, topic) = (Seen::on(&client), client.topic(kind));
        let group = topic.group("g").retry(MILLISECOND, MILLISECOND).max_deliveries(2);
        let group = match kind {
            "tracked" => group.track(HOUR),
            "blocking" => group.order(Order::Key).on_retry(Retry::Block),
            "deduplicating" => group.dedupe(HOUR),
            _ => group,
        };
        let send = async |message: Message| topic.send(message).await.unwrap().id;
        let stale = send(Message::new("stale").key("s").expires(Duration::from_secs(1))).await;
        let [good, failing, snoozing] = ["good", "failing", "snoozing"].map(|body| send(Message::new(body).key(body)));
        let (good, failing, snoozing) = (good.await, failing.await, snoozing.await);
        if kind == "deduplicating" {
            send(Message::new("good").key("good").id(good)).await;
        }
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        tokio::spawn(group.run(handle));
        seen.expect(failing, &["- 1 retrying declined 7ms", "- 2 dead declined -"]).await;
        seen.expect(snoozing, &["- 1 retrying - 7ms"]).await;
        seen.expect(stale, &["- 1 expired - -"]).await;
        seen.expect(good, &["- 1 done - 7ms"]).await;
        client.close(Duration::from_secs(10)).await.unwrap();
        assert_eq!(seen.0.lock().unwrap().len(), 5, "{kind}");
    }
}

#[tokio::test]
async fn tasks_that_reach_no_handler_are_reported_with_their_names() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let quick = |group: Group| group.claim_after(Duration::from_secs(1)).claim_period(100 * MILLISECOND);
    let (seen, tasks) = (Seen::on(&client), client.tasks("shop").with_group(quick));
    let task = |name| Task::<serde_json::Value, ()>::new(name).max_deliveries(1);
    let send = async |name| tasks.send(task(name), &serde_json::json!({})).await.unwrap().id();
    let crashed = send("charge").await;
    let key = stream("shop", 0);
    servers[0].ask(&["XGROUP", "CREATE", &key, "tasks", "0"]);
    servers[0].ask(&["XREADGROUP", "GROUP", "tasks", "gone", "STREAMS", &key, ">"]);
    let entry = servers[0].ask(&["XPENDING", &key, "tasks"]).remove(1);
    servers[0].ask(&["XCLAIM", &key, "tasks", "gone", "0", &entry, "RETRYCOUNT", "99"]);
    let (unknown, running) = (send("newer").await, send("charge").await);

    let (started, mut has_started) = tokio::sync::watch::channel(false);
    let handler = move |_: serde_json::Value, _: Job| {
        started.send_replace(true);
        std::future::pending::<Result<(), std::io::Error>>()
    };
    tokio::spawn(tasks.clone().handler(task("charge"), handler).run());
    has_started.wait_for(|has| *has).await.unwrap();
    tasks.cancel(running).await.unwrap();
    seen.expect(running, &["charge 1 cancelled - -"]).await;
    seen.expect(crashed, &["charge 99 dead deliveries -"]).await;
    let first =
        || seen.0.lock().unwrap().iter().find(|(id, _)| *id == unknown.to_string()).map(|(_, line)| line.clone());
    eventually(first, |line| {
        line.as_deref().is_some_and(|line| line.starts_with("newer 1 retrying") && line.ends_with('-'))
    })
    .await;
}
