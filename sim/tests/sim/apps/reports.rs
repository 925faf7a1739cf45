//! What fails a test, and what its report says.

use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Policy};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::bugs::charging;
use super::{HOUR, Log, SECOND, in_new_process, send_orders, worker};

#[track_caller]
fn assert_fails(apps: Apps, parts: &[&str]) -> String {
    let report = apps.run().expect_err("a failure").to_string();
    parts.iter().for_each(|part| assert!(report.contains(part), "{part:?} is not in:\n{report}"));
    report
}

fn service(main: impl AsyncFnOnce(Client, Env) -> HandlerResult + Clone + Send + 'static) -> Apps {
    Apps::new(5).service("billing", 1, async |client, env| main(client, env).await)
}

#[test]
#[ignore = "fails on purpose; the next test runs it in a new process"]
fn charges_twice() {
    check(0..50, |seed| charging(seed, false)).unwrap();
}

#[test]
fn the_command_in_a_report_replays_the_failure() {
    const TEST: &str = "apps::reports::charges_twice";
    let history = |report: &str| report.split_once("history:").unwrap().1.split_once("replay:").unwrap().0.to_string();
    let line = |report: &str, start| report.lines().find_map(|line| line.strip_prefix(start)).unwrap().to_string();
    let report = in_new_process(TEST, &[]);
    let command = line(&report, "replay: ");
    assert!(command.ends_with(&format!("cargo test -p {} -- --exact {TEST}", env!("CARGO_PKG_NAME"))), "{report}");
    assert_eq!(report.matches("panicked at").count(), 2, "only the report and `unwrap` show a panic: {report}");

    let order = report.split_once("effects of ").unwrap().1.lines().next().unwrap();
    let (involved, events) = (format!("`{order}`"), history(&report));
    assert!(events.lines().filter(|line| line.contains('`')).all(|line| line.contains(&involved)), "{report}");
    assert!(events.contains(&format!("the test stores {involved} in orders on broker")), "{report}");
    let timeline = std::path::PathBuf::from(line(&report, "timeline: "));
    let profile = timeline.ancestors().nth(2).unwrap();
    assert!(profile != std::env::temp_dir() && std::env::current_exe().unwrap().starts_with(profile), "{report}");
    let page = std::fs::read_to_string(timeline).unwrap();
    assert!(page.contains("<svg") && page.contains(">billing 1<") && page.contains(&involved), "{page}");

    let mut variables: Vec<_> = command.split(' ').filter_map(|word| word.split_once('=')).collect();
    assert_eq!(history(&in_new_process(TEST, &variables)), events);
    variables[1] = ("FLOTA_FAULTS", "none");
    assert!(in_new_process(TEST, &variables).contains("1 passed"));
    variables[1] = ("FLOTA_FAULTS", "1,99");
    assert!(in_new_process(TEST, &variables).contains("FLOTA_FAULTS must be `none` or like `0,2`, not \"1,99\""));
    assert!(in_new_process(TEST, &[("FLOTA_SEED", "-1")]).contains("FLOTA_SEED must be a whole number"));
}

#[test]
fn a_panic_in_a_detached_task_fails_the_test() {
    let apps = service(async |_, _| {
        tokio::spawn(async { panic!("out of cheese") });
        std::future::pending().await
    });
    assert_fails(apps, &["seed 5 failed", "billing 0 panicked at ", "reports.rs:", "out of cheese"]);
}

#[test]
#[ignore = "replaces the panic hook; the next test runs it in a new process"]
fn replaces_the_panic_hook() {
    a_panic_in_a_detached_task_fails_the_test();
    std::panic::set_hook(Box::new(|_| {}));
    a_panic_in_a_detached_task_fails_the_test();
}

#[test]
fn a_panic_is_noticed_after_other_code_has_replaced_the_hook() {
    assert!(in_new_process("apps::reports::replaces_the_panic_hook", &[]).contains("1 passed"));
}

#[test]
fn a_panic_in_a_handler_shows_its_message_as_text() {
    let handler = async |job: Job| assert!(job.body().is_ascii(), "cannot parse the order");
    let apps = service(async move |client, _| Ok(client.topic("orders").group("billing").run(handler).await?));
    let apps = apps.test(async |client, env| {
        send_orders(&client, 5).await?;
        client.topic("orders").send(&b"<script>\x1b[2J\xff\n"[..]).await?;
        env.settle().await;
        Ok(())
    });
    let report = assert_fails(apps, &["cannot parse", "billing 0 receives `<script>\\u{1b}[2J\u{fffd}\\n`"]);
    assert!(!report.contains("order 4"), "{report}");
    let page = std::fs::read_to_string(report.rsplit_once("timeline: ").unwrap().1).unwrap();
    assert!(page.contains("&lt;script&gt;") && !page.contains("<script>"));
}

#[test]
fn an_error_without_a_fault_fails_the_test() {
    assert_fails(service(async |_, _| Err("no database".into())), &["billing 0 returned an error: no database"]);
    assert_fails(Apps::new(0).test(async |_, _| Err("too few".into())), &["the test returned an error: too few"]);
}

#[test]
fn an_error_fails_the_test_if_no_fault_explains_it() {
    let on_stop = service(async |_, env| {
        env.stopping().await;
        Err("cannot flush".into())
    });
    let stops = async |_, env: Env| {
        env.stop("billing", 0, SECOND);
        env.settle().await;
        Ok(())
    };
    assert_fails(on_stop.test(stops), &["billing 0 returned an error: cannot flush"]);
    let later = service(async |_, _| {
        sleep(SECOND * 100).await;
        Err("expired".into())
    });
    let pauses = async |_, env: Env| {
        env.pause("billing", 0, SECOND);
        sleep(SECOND * 200).await;
        Ok(())
    };
    assert_fails(later.test(pauses), &["billing 0 returned an error: expired"]);
}

#[test]
fn a_service_that_only_spawns_its_runner_is_reported() {
    let apps = service(async |client, env| {
        tokio::spawn(worker(client, env, Log::default(), SECOND));
        Ok(())
    });
    assert_fails(apps, &["billing 0 returned before the test began", "await the tasks"]);
}

#[test]
fn a_panic_in_blocking_code_fails_the_test() {
    let detached = service(async |_, _| {
        drop(tokio::task::spawn_blocking(|| panic!("out of cheese")));
        std::future::pending().await
    });
    assert_fails(detached, &["billing 0 panicked", "out of cheese"]);
    let handler = |job: Job| assert!(job.body().is_empty(), "cannot resize");
    let apps =
        service(async move |client, _| Ok(client.topic("orders").group("billing").run_blocking(handler).await?));
    assert_fails(
        apps.test(async |client, _| Ok(send_orders(&client, 1).await?)),
        &["billing 0 panicked", "cannot resize"],
    );
}

#[test]
fn a_socket_is_explained() {
    let apps = service(async |_, _| Ok(tokio::net::UdpSocket::bind("127.0.0.1:0").await.map(drop)?));
    assert_fails(apps, &["a simulated process has no sockets"]);
}

#[test]
fn a_time_from_the_real_clock_is_explained() {
    let apps = Apps::new(0).test(async |client, env| {
        tokio::spawn(worker(client.clone(), env.clone(), Log::default(), SECOND));
        client.topic("orders").send(Message::new("later").at(env.now() + HOUR * 24 * 1_000)).await?;
        env.settle().await;
        Ok(())
    });
    assert_fails(apps, &["a message is scheduled for even later; take times from `Env::now`"]);
}

#[test]
fn the_history_shows_the_message_that_a_fault_has_hit() {
    let apps = service(async |client, env| Ok(worker(client, env, Log::default(), SECOND).await?));
    let apps = apps.test(async |client, env| {
        for order in 0..9 {
            client
                .topic("orders")
                .send(Message::new(format!("order {order}")).delay(HOUR + SECOND * 5 * order))
                .await?;
        }
        sleep(HOUR + SECOND * 61 / 2).await;
        env.kill("billing", 0, SECOND);
        env.settle().await;
        Err("2 are wrong".into())
    });
    let report = assert_fails(apps, &["billing 0 claims `order 6`"]);
    let history = report.split_once("history:").unwrap().1;
    let others: Vec<_> = history.lines().filter(|line| line.contains("`order") && !line.contains("order 6")).collect();
    assert!(matches!(others[..], [line] if line.contains("`order 5` (its last acknowledgement before")), "{report}");
    let page = std::fs::read_to_string(report.rsplit_once("timeline: ").unwrap().1).unwrap();
    assert!(page.contains(" s skipped<"));
}

#[test]
fn a_task_that_never_yields_is_reported() {
    let (_release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = std::sync::Arc::new(std::sync::Mutex::new(blocked));
    let blocks = async move |_, _| -> HandlerResult {
        sleep(SECOND * 2).await;
        Ok(blocked.lock().unwrap().recv()?)
    };
    let apps = service(blocks).yield_limit(SECOND * 5);
    assert_fails(apps, &["seed 5 failed after 2.5000 s", "a task of billing 0 has not yielded for 5s of real time"]);
}

#[test]
fn a_task_that_never_waits_is_reported() {
    let spins = async |_, _| -> HandlerResult {
        loop {
            tokio::task::yield_now().await;
        }
    };
    assert_fails(service(spins), &["a task of billing 0 loops without ever waiting"]);
}

#[test]
fn a_test_that_can_never_finish_is_reported() {
    let hangs = async |_, _| std::future::pending().await;
    assert_fails(Apps::new(0).test(hangs), &["still waiting after two years: no message moves and no timer is due"]);
    let ticks = async |_, _| -> HandlerResult {
        loop {
            sleep(SECOND / 100).await;
        }
    };
    assert_fails(service(ticks).time_limit(SECOND * 20).test(hangs), &["time limit of 20s", "other than `settle`"]);
}

#[test]
fn a_message_that_no_worker_handles_is_named() {
    let apps = service(async |client, env| Ok(worker(client, env, Log::default(), SECOND).await?));
    let apps = apps.time_limit(SECOND * 60).test(async |client, env| {
        env.stop("billing", 0, Duration::MAX);
        sleep(SECOND).await;
        send_orders(&client, 1).await?;
        env.settle().await;
        Ok(())
    });
    assert_fails(apps, &["group billing has not read `order 0` in orders on broker 0", "down for good (scripted)"]);
}

#[test]
fn sends_that_a_failover_has_lost_are_in_the_history() {
    let apps = Apps::new(0).replicas().test(async |client, env| {
        env.fail_over(0);
        client.topic("orders").policy(Policy::AtMostOnce).send("order 0").await?;
        env.settle().await;
        Err("an order is missing".into())
    });
    assert_fails(apps, &["the test reports sends_possibly_lost: up to 1 confirmed"]);
}

#[test]
fn a_mistake_in_the_script_is_explained() {
    type Mistake = fn(&Env);
    let mistakes: [(Mistake, &str); 5] = [
        (|env| env.kill("biling", 0, SECOND), "no service is named \"biling\"; the services are [\"billing\"]"),
        (|env| env.pause("billing", 1, SECOND), "billing has no instance 1"),
        (|env| env.crash_broker(1, SECOND), "there is no broker 1"),
        (|env| env.fail_over(0), "call `Apps::replicas`"),
        (|env| env.drain(0), "broker 0 cannot be drained, because it is the last one"),
    ];
    for (mistake, explanation) in mistakes {
        let apps = service(async |_, _| Ok(())).test(async move |_, env| {
            mistake(&env);
            env.settle().await;
            Ok(())
        });
        assert_fails(apps, &[explanation]);
    }
    assert_fails(Apps::new(0).options(|options| options.namespace("a b")), &["the options of \"test\" are invalid"]);
    assert_fails(
        Apps::new(0).service("a b", 1, async |_, _| HandlerResult::Ok(())),
        &["the options of \"a b\" are invalid"],
    );
}
