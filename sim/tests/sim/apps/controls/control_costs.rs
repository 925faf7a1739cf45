//! The Redis commands that the job controls cost, including those inside scripts, and that saving them delays nothing.

use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::app::{Client, Error, HandlerResult, Limit, Message, MessageId, Schedule, TrackedState};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep};

use super::super::{HOUR, SECOND, seeds};
use super::{Change, Shared, fill, fleet, now_ms, numbered};

/// The longest pause of a wait, and a few round trips.
const WAIT_LATENESS: Duration = Duration::from_millis(520);

/// Runs a command on every broker, and returns the replies as text.
async fn ask_all(client: &Client, words: &[&'static str]) -> Vec<String> {
    let mut replies = Vec::new();
    for broker in client.fleet().iter() {
        let reply = client.command(broker.id, Command::Raw(words.iter().map(|word| (*word).into()).collect())).await;
        let reply = reply.unwrap();
        replies.push(reply.view().as_int().map_or(reply.view().as_str().unwrap_or("").into(), |n| n.to_string()));
    }
    replies
}

async fn commands(client: &Client) -> u64 {
    let total = |info: &String| info.split_once("total_commands_processed:")?.1.lines().next()?.parse::<u64>().ok();
    ask_all(client, &["INFO", "stats"]).await.iter().map(|info| total(info).unwrap()).sum()
}

/// Sleeps, and keeps the simulation from skipping that time.
async fn pass(client: &Client, seconds: u32) {
    for _ in 0..seconds {
        sleep(SECOND).await;
        client.inspect().await.unwrap();
    }
}

/// The commands a second on all brokers, after they have settled.
async fn rate(client: &Client) -> f64 {
    pass(client, 5).await;
    let before = commands(client).await;
    pass(client, 30).await;
    (commands(client).await - before) as f64 / 30.0
}

#[track_caller]
fn assert_at_most(what: &str, cost: f64, most: f64) {
    eprintln!("{what}: {cost:.2}");
    assert!(cost <= most, "{what}: {cost:.2} commands, instead of at most {most}");
}

fn spawn_schedules(client: &Client, count: u32, period: Duration) {
    for number in 0..count {
        let job = client.topic("ticks").recur(&format!("n{number}"), Schedule::every(period).unwrap()).unwrap();
        tokio::spawn(job.runner(async |_| HandlerResult::Ok("tick")));
    }
}

#[test]
fn idle_schedules_share_their_heartbeats() {
    let apps = Apps::new(1).brokers(4).test(async |client, _| {
        let idle = rate(&client).await;
        spawn_schedules(&client, 200, 24 * HOUR);
        assert_at_most("200 schedules", rate(&client).await - idle, 4.0);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn an_idle_schedule_ticks_on_time_after_a_change_of_the_fleet_and_an_outage() {
    let apps = |seed| {
        fleet(seed).test(async move |client, env| {
            sleep(Duration::from_millis(120_000 - now_ms(&env) % 120_000) + SECOND).await;
            spawn_schedules(&client, 3, 120 * SECOND);
            let tick = now_ms(&env).next_multiple_of(120_000);
            Change::make(seed, &env).await;
            if Change::of(seed) == Change::Join {
                pass(&client, 5).await;
                (0..4).for_each(|broker| env.crash_broker(broker, 20 * SECOND));
            }
            pass(&client, 90).await;
            sleep(Duration::from_millis(tick - 1 - now_ms(&env))).await;
            assert!(env.sent("ticks").is_empty());
            sleep(SECOND / 10).await;
            assert_eq!(env.sent("ticks").len(), 3);
            Ok(())
        })
    };
    check(seeds(), apps).unwrap();
}

fn losing_records(seed: u64) -> Apps {
    Apps::new(seed).brokers(2).test(async |client, _| {
        spawn_schedules(&client, 2, 24 * HOUR);
        pass(&client, 40).await;
        assert!(client.admin().forget_schedule("ticks", "n0").await?);
        pass(&client, 6).await;
        assert_eq!(ask_all(&client, &["EXISTS", "streaming:mq:recur:ticks:n0"]).await, ["1", "1"], "a record is lost");
        Ok(())
    })
}

#[test]
fn an_idle_scheduler_restores_a_lost_record() {
    check(0..2, losing_records).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_record_that_stays_lost_is_caught() {
    super::assert_caught(flota_core::mutant::Mutant::LostScheduleUnnoticed, losing_records, "a record is lost");
}

#[test]
fn the_schedule_that_ran_last_catches_up_although_another_wrote_the_record() {
    for (restarted, ticks) in [(100, 1), (150, 0)] {
        let apps = Apps::new(1).brokers(3).test(async move |client, env| {
            let base = (now_ms(&env) / 300_000 + 1) * 300_000;
            let reach = |second: u64| sleep(Duration::from_millis(base + second * 1_000 - now_ms(&env)));
            let run = async |period: u32, from, until| {
                reach(from).await;
                let job = client.topic("ticks").recur("n", Schedule::every(period * SECOND).unwrap()).unwrap();
                job.run_until(reach(until), |_| "tick").await.unwrap();
            };
            let awake = async {
                reach(0).await;
                pass(&client, 40).await;
            };
            // The second is a deploy that is rolled back.
            tokio::join!(biased; run(100, 1, 40), run(150, 10, 20), run(restarted, 160, 170), awake);
            assert_eq!(env.sent("ticks").len(), ticks);
            Ok(())
        });
        apps.run().unwrap();
    }
}

/// What the jobs of a measurement are doing.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Jobs {
    Running,
    Retrying,
    Queued,
    Scheduled,
}

/// Measures the commands a second for each of `count` waits, which are in two groups.
fn assert_wait_costs(jobs: Jobs, has_names: bool, count: u32, most: f64) {
    let apps = Apps::new(1).brokers(4).options(|options| options.namespace("shop")).test(async move |client, _| {
        let topic = client.topic("t");
        let groups = ["a", "b"].map(|name| topic.group(name).track(HOUR).retry(HOUR, HOUR).handler_timeout(HOUR));
        for group in &groups {
            if jobs == Jobs::Queued {
                group.subscribe().await?.close(SECOND).await?;
                continue;
            }
            tokio::spawn(group.clone().concurrency(256).run(move |_| async move {
                sleep(if jobs == Jobs::Running { HOUR } else { Duration::ZERO }).await;
                HandlerResult::Err("later".into())
            }));
        }
        let message = |(number, message): (usize, Message)| {
            let message = if has_names { message.unique(number.to_string()) } else { message };
            if jobs == Jobs::Scheduled { message.delay(HOUR) } else { message }
        };
        let ids = fill(&client, "t", numbered(count).enumerate().map(message)).await?;
        if count > 1 {
            // The topic then has cancel marks and endings.
            topic.cancel(topic.send(Message::new("x").delay(HOUR)).await?.id).await?;
        }
        let before = rate(&client).await;
        for (id, group) in ids.into_iter().zip(groups.into_iter().cycle()) {
            tokio::spawn(async move { group.wait(id, HOUR).await });
        }
        let each = (rate(&client).await - before) / f64::from(count);
        assert_at_most(&format!("{count} waits, {jobs:?}, names: {has_names}"), each, most);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn waits_share_their_polls() {
    for (jobs, most) in [(Jobs::Running, 2.3), (Jobs::Retrying, 2.3), (Jobs::Queued, 0.3), (Jobs::Scheduled, 0.3)] {
        [false, true].into_iter().for_each(|has_names| assert_wait_costs(jobs, has_names, 200, most));
    }
}

#[test]
fn a_lone_wait_asks_each_broker_once_in_a_poll() {
    assert_wait_costs(Jobs::Running, false, 1, 8.5);
    assert_wait_costs(Jobs::Queued, false, 1, 8.0);
}

/// Waits for jobs that succeed, are cancelled in a backlog, or are deleted while they are scheduled.
fn ending_waits(seed: u64) -> Apps {
    let worker = |client: Client, env: Env| {
        let handle = move |_| sleep(Duration::from_millis(env.random() % 1_500));
        client.topic("t").group("g").concurrency(1).track(HOUR).run(handle)
    };
    fleet(seed).service("worker", 1, worker).test(async move |client, env| {
        let message = |number: u32| match number % 3 {
            0 => Message::new("named").unique(number.to_string()),
            1 if number > 24 => Message::new("scheduled").delay(HOUR),
            _ => Message::new("plain"),
        };
        let ids = fill(&client, "t", (0..36).map(message)).await?;
        let cancel = async {
            for id in &ids[25..] {
                sleep(SECOND).await;
                // A broker may be down.
                let _ = client.topic("t").cancel(*id).await;
            }
        };
        let waits: Vec<_> = ids.iter().map(|id| tokio::spawn(lateness(client.clone(), *id))).collect();
        tokio::join!(biased; cancel, Change::make(seed, &env));
        for wait in waits {
            let lateness = wait.await??;
            assert!(lateness <= WAIT_LATENESS, "a wait returned {lateness:?} after its job had ended");
        }
        Ok(())
    })
}

/// How long a wait goes on after lookups on all brokers have begun to show the end of its job. A wait needs one lookup, so the
/// slowest since then does not count: after a failover, that of a name waits for up to a second for repeated sends.
async fn lateness(client: Client, id: MessageId) -> Result<Duration, Error> {
    let (group, mut ended, mut asked, mut slowest) = (client.topic("t").group("g"), None, None, Duration::ZERO);
    let look = async {
        loop {
            asked = Some(Instant::now());
            let is_over = group.status(id).await.is_ok_and(|status| status.state.is_final() && !status.is_partial);
            let took = asked.take().unwrap().elapsed();
            slowest = if ended.is_some() { slowest.max(took) } else { Duration::ZERO };
            ended = is_over.then(|| ended.unwrap_or_else(Instant::now));
            sleep(SECOND / 5).await;
        }
    };
    tokio::select! { biased; status = group.wait(id, 40 * SECOND) => drop(status?), () = look => {} }
    let slowest = asked.map_or(slowest, |at| at.elapsed().max(slowest));
    Ok(ended.map_or(Duration::ZERO, |at| at.elapsed().saturating_sub(slowest)))
}

#[test]
fn a_wait_returns_within_one_pause_while_the_fleet_changes() {
    check(seeds(), ending_waits).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_wait_that_misses_a_cancellation_is_caught() {
    super::assert_caught(flota_core::mutant::Mutant::WaitIgnoresMarks, ending_waits, "a wait returned");
}

#[test]
fn a_wait_that_times_out_has_the_latest_status() {
    let apps = Apps::new(1).brokers(2).test(async |client, _| {
        let group = client.topic("t").group("g").track(HOUR).handler_timeout(HOUR);
        tokio::spawn(group.clone().run(async |job: flota_core::driver::app::Job| {
            for percent in 0..100 {
                job.progress(percent);
                sleep(SECOND).await;
            }
        }));
        let status = group.wait(client.topic("t").send("x").await?.id, 30 * SECOND).await?;
        assert!(status.state == TrackedState::Running && status.progress >= Some(27), "{status:?}");
        Ok(())
    });
    apps.run().unwrap();
}

/// Measures the commands for each job with a unique name, deduplication, tracking and a limit per tenant.
fn assert_job_costs(brokers: u32, is_backlog: bool, is_rate: bool, most: f64) {
    let apps = Apps::new(1).brokers(brokers).test(async move |client, _| {
        let limit = if is_rate { Limit::new("l").rate(1_000) } else { Limit::new("l").concurrency_each(2) };
        let group = client.topic("t").group("g").concurrency(64).dedupe(HOUR).track(HOUR);
        let (handled, count) = (Shared::<u32>::new(), if is_backlog { 2_000 } else { 200 });
        let seen = handled.clone();
        tokio::spawn(group.limit(limit.per_header("tenant"))?.run(move |_| {
            handled.with(|handled| *handled += 1);
            sleep(SECOND / 200)
        }));
        pass(&client, 5).await;
        let message = |n: u32| Message::new("x").unique(n.to_string()).header("tenant", (n % 100).to_string());
        let before = commands(&client).await;
        for first in (0..count).step_by(if is_backlog { count as usize } else { 1 }) {
            let end = if is_backlog { count } else { first + 1 };
            fill(&client, "t", (first..end).map(message)).await?;
            while seen.with(|handled| *handled) < end {
                sleep(SECOND / 50).await;
            }
        }
        sleep(SECOND / 10).await;
        let each = (commands(&client).await - before) as f64 / f64::from(count);
        assert_at_most(&format!("a job on {brokers} brokers, backlog: {is_backlog}, rate: {is_rate}"), each, most);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_job_with_all_controls_costs_few_commands() {
    for (brokers, is_backlog, with_concurrency, with_rate) in
        [(1, true, 21.5, 17.5), (4, true, 45.0, 30.0), (1, false, 38.0, 35.0), (4, false, 58.0, 52.0)]
    {
        assert_job_costs(brokers, is_backlog, false, with_concurrency);
        assert_job_costs(brokers, is_backlog, true, with_rate);
    }
}
