//! Which messages a report shows if the assertion names none.

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Reject};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::{Log, SECOND, send_orders, worker};

const ORDERS: u32 = 20;

/// Asserts that the reports of a planted bug show an order whose effect is missing or doubled.
#[track_caller]
fn assert_shows_a_wrong_order(service: impl AsyncFn(Client, Log) -> HandlerResult + Clone + Send + 'static) {
    let shop = |seed| {
        let (log, service) = (Log::default(), service.clone());
        let effects = log.clone();
        let apps = Apps::new(seed).brokers(2).chaos();
        apps.service("billing", 2, async move |client, _| service(client, log).await).test(async move |client, env| {
            send_orders(&client, ORDERS).await?;
            env.settle().await;
            // One letter per order, in which the report cannot recognise a message.
            let letter = |order| if effects.count(&format!("order {order}")) == 1 { 'o' } else { 'x' };
            let letters: String = (0..ORDERS).map(letter).collect();
            assert!(!letters.contains('x'), "expected 1 effect each: {letters}");
            Ok(())
        })
    };
    for first in [0, 100, 200, 300] {
        let failure = check(first..first + 100, shop).expect_err("the planted bug");
        let (letters, report) = (failure.reason().rsplit_once(' ').unwrap().1, failure.to_string());
        let is_shown = |(order, _)| history(&report).contains(&format!("`order {order}`"));
        assert!(letters.match_indices('x').any(is_shown), "{report}");
    }
}

fn history(report: &str) -> &str {
    report.split_once("history:").unwrap().1
}

#[test]
fn the_order_whose_effect_was_repeated_is_shown() {
    assert_shows_a_wrong_order(async |client, log| {
        let charge = async |job: Job| {
            log.add(job.text().unwrap());
            sleep(SECOND / 4).await;
        };
        Ok(client.topic("orders").group("billing").run(&charge).await?)
    });
}

#[test]
fn the_order_that_was_acknowledged_before_its_effect_is_shown() {
    assert_shows_a_wrong_order(async |client, log| {
        let mut jobs = client.topic("orders").group("billing").subscribe().await?;
        while let Some(job) = jobs.next().await {
            let order = job.text()?.to_string();
            let _ = job.done().await;
            sleep(SECOND / 2).await;
            if log.count(&order) == 0 {
                log.add(order);
            }
        }
        Ok(())
    });
}

/// The report of a test that runs `script` beside one worker, and then fails with `error`.
fn report(error: &'static str, script: impl AsyncFnOnce(&Client, &Env) -> HandlerResult + Send + 'static) -> String {
    let apps = Apps::new(0).service("billing", 1, |client, env| worker(client, env, Log::default(), SECOND));
    let apps = apps.test(async move |client, env| {
        script(&client, &env).await?;
        env.settle().await;
        Err(error.into())
    });
    apps.run().unwrap_err().to_string()
}

#[test]
fn a_number_in_the_failure_does_not_hide_the_message_that_a_broker_fault_touched() {
    let report = report("expected 1, found 2", async |client, env| {
        client.topic("orders").send_all(["1", "2"]).await;
        env.settle().await;
        client.topic("orders").send("3").await?;
        env.crash_broker(0, SECOND * 3);
        Ok(())
    });
    assert!(history(&report).contains("`3`") && !report.contains("`1`") && !report.contains("`2`"), "{report}");
    assert!(report.contains("not necessarily the cause"), "{report}");
}

#[test]
fn a_message_that_a_paused_worker_receives_is_shown() {
    let report = report("too late", async |client, env| {
        send_orders(client, 3).await?;
        env.settle().await;
        env.pause("billing", 0, SECOND * 3);
        client.topic("orders").send("during").await?;
        env.settle().await;
        Ok(client.topic("orders").send("after").await.map(drop)?)
    });
    assert!(report.contains("receives `during`"), "{report}");
    assert!(!report.contains("`after`") && !report.contains("receives `order"), "{report}");
}

#[test]
fn without_a_fault_no_message_is_singled_out() {
    let report = report("2 are wrong", async |client, _| Ok(send_orders(client, 3).await?));
    assert!(report.contains("history: all messages") && report.contains("`order 0`"), "{report}");
}

#[test]
fn each_send_of_a_name_is_shown_with_its_own_body() {
    let worker = async |client: Client, _| {
        client.topic("t").group("g").run(async |_: Job| Err::<(), _>(Reject::new("bad"))).await
    };
    let apps = Apps::new(1).service("worker", 1, worker).test(async |client, env| {
        for body in ["monday", "tuesday"] {
            client.topic("t").send(Message::new(body).unique("report")).await?;
            env.settle().await;
        }
        Err(format!("ids: {}", env.sent("t").len()).into())
    });
    let failure = apps.run().unwrap_err().to_string();
    for line in ["ids: 1", "dead-letters `monday`", "dead-letters `tuesday`"] {
        assert!(failure.contains(line), "{failure}");
    }
}
