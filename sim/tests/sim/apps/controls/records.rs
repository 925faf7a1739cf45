//! Records and cancel marks survive the faults that their messages survive.

use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::app::TrackedState::{self, *};
use flota_core::driver::app::{Client, HandlerResult, Job, Message, MessageId, Reject, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{HOUR, SECOND, seeds};
use super::fill;

/// Its jobs take 10 s. With `grace`, it stops by closing its client.
async fn worker(client: Client, env: Env, grace: Option<Duration>) -> HandlerResult {
    let run = client.topic("t").group("g").track(HOUR).run(async |_: Job| sleep(10 * SECOND).await);
    let Some(grace) = grace else { return Ok(Worker::new().with(run).run_until(env.stopping()).await?) };
    tokio::spawn(run);
    env.stopping().await;
    let _ = client.close(grace).await;
    Ok(())
}

async fn quick_worker(client: Client, _: Env) -> HandlerResult {
    Ok(client.topic("t").group("g").track(HOUR).run(async |_: Job| {}).await?)
}

/// Starts a job on broker 0, and then lets broker 1 join if there is one. Returns when the job has run for 5 s.
async fn start_job(client: &Client, env: &Env, has_second: bool) -> HandlerResult<MessageId> {
    sleep(2 * SECOND).await;
    let id = client.topic("t").send("x").await?.id;
    has_second.then(|| env.start_broker(1));
    sleep(5 * SECOND).await;
    Ok(id)
}

async fn assert_state(client: &Client, id: MessageId, state: TrackedState, attempt: u32) -> HandlerResult {
    sleep(60 * SECOND).await;
    let status = client.topic("t").group("g").status(id).await?;
    assert_eq!((status.state, status.attempt), (state, Some(attempt)));
    Ok(())
}

#[test]
fn a_stopping_worker_records_what_it_releases_or_settles_after_an_outage() {
    for (grace, state) in [(None, Done), (Some(25 * SECOND), Done), (Some(SECOND), Retrying)] {
        let apps = Apps::new(1).brokers(1).service("worker", 1, move |client, env| worker(client, env, grace));
        let apps = apps.test(async move |client, env| {
            let id = start_job(&client, &env, false).await?;
            env.stop("worker", 0, Duration::MAX);
            sleep(4 * SECOND).await;
            env.crash_broker(0, 2 * SECOND);
            assert_state(&client, id, state, 1).await
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_success_that_deduplication_remembers_survives_a_failover() {
    let worker = async |client: Client, _: Env| {
        let group = client.topic("t").group("g").track(HOUR).dedupe(HOUR).concurrency(1);
        group.run(async |_: Job| sleep(SECOND / 10).await).await
    };
    let apps = Apps::new(1).brokers(2).replicas().service("worker", 1, worker).test(async |client, env| {
        sleep(2 * SECOND).await;
        let ids = fill(&client, "t", super::numbered(60)).await?;
        sleep(SECOND).await;
        env.fail_over(0);
        env.settle().await;
        for id in ids {
            assert_eq!(client.topic("t").group("g").status(id).await?.state, Done);
        }
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_record_follows_its_settlement_to_a_restarted_broker_or_a_new_primary() {
    let faults: [fn(&Env); 2] = [|env| env.crash_broker(0, 8 * SECOND), |env| env.fail_over(0)];
    // Store ids differ between seeds, and with them the order of the brokers.
    for (fault, seed) in faults.into_iter().flat_map(|fault| (0..4).map(move |seed| (fault, seed))) {
        let apps = Apps::new(seed).brokers(1).spare_brokers(1).replicas();
        let apps = apps.service("worker", 1, |client, env| worker(client, env, None)).test(async move |client, env| {
            let id = start_job(&client, &env, true).await?;
            fault(&env);
            sleep(6 * SECOND).await;
            assert_eq!(client.topic("t").group("g").status(id).await?.state, Done);
            env.crash_broker(1, Duration::MAX);
            assert_state(&client, id, Done, 1).await
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_start_that_a_partition_delays_does_not_reopen_an_ended_run() {
    let worker = async |client: Client, env: Env| {
        sleep((1 + 5 * env.instance()) * SECOND).await;
        let handle = async |_: Job| -> HandlerResult {
            if env.instance() == 0 {
                sleep(SECOND / 2).await;
                // The start of the next job is written into the partition.
                env.partition("worker", 0, 45 * SECOND);
                sleep(SECOND / 100).await;
            }
            Err(Reject::new("bad").into())
        };
        client.topic("t").group("g").track(HOUR).concurrency(1).in_flight(4).run(&handle).await
    };
    let apps = Apps::new(1).brokers(1).service("worker", 2, worker).test(async |client, env| {
        sleep(SECOND).await;
        let ids = fill(&client, "t", ["a", "b"].into_iter().map(|body| Message::new(body).key("k"))).await?;
        sleep(20 * SECOND).await;
        env.kill("worker", 0, Duration::MAX);
        assert_state(&client, ids[1], Dead, 2).await
    });
    apps.run().unwrap();
}

#[test]
fn a_cancellation_holds_while_a_store_has_two_primaries() {
    let apps = Apps::new(1).brokers(1).spare_brokers(1).replicas();
    let apps = apps.service("worker", 1, quick_worker).test(async |client, env| {
        let id = client.topic("t").send(Message::new("x").delay(7 * SECOND)).await?.id;
        env.start_broker(1);
        sleep(5 * SECOND + SECOND / 10).await;
        // After its restart, the promoted server cannot be told from a clone.
        env.fail_over(0);
        env.crash_broker(0, 4 * SECOND);
        sleep(SECOND / 100).await;
        client.topic("t").cancel(id).await?;
        assert_state(&client, id, Cancelled, 1).await
    });
    apps.run().unwrap();
}

#[test]
fn a_cancellation_holds_for_a_worker_that_finds_its_brokers_one_by_one() {
    let faults = [Env::kill, Env::partition];
    for (fault, tenths) in faults.into_iter().flat_map(|fault| (0..10).map(move |tenths| (fault, tenths))) {
        let apps = Apps::new(1).brokers(1).spare_brokers(1).replicas().service("worker", 1, quick_worker);
        let apps = apps.test(async move |client, env| {
            let id = client.topic("t").send(Message::new("x").delay(20 * SECOND)).await?.id;
            sleep(SECOND / 2).await;
            env.start_broker(1);
            sleep(46 * SECOND / 10).await;
            fault(&env, "worker", 0, 30 * SECOND + tenths * SECOND / 10);
            env.fail_over(0);
            sleep(SECOND / 100).await;
            client.topic("t").cancel(id).await?;
            assert_state(&client, id, Cancelled, 1).await
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_producer_reports_a_job_that_expires_before_its_resend() {
    let apps = Apps::new(1).brokers(1).replicas().test(async |client, env| {
        let mut diagnostics = client.diagnostics();
        sleep(5 * SECOND + SECOND / 10).await;
        env.fail_over(0);
        sleep(SECOND / 100).await;
        let id = client.topic("t").send(Message::new("x").unique("name").expires(SECOND / 50)).await?.id;
        while tokio::time::timeout(15 * SECOND, diagnostics.next()).await?.unwrap().code() != "sends_expired" {}
        assert_eq!(client.topic("t").group("g").status(id).await?.state, Unknown);
        Ok(())
    });
    apps.run().unwrap();
}

/// The broker loses its scripts during each of two jobs. The worker is killed just after it has finished the second.
fn crash_after_a_second_flush(seed: u64) -> Apps {
    let worker = async |client: Client, env: Env| {
        let handle = async |job: Job| -> HandlerResult {
            // The start of the job has reloaded the script of the records.
            sleep(SECOND / 10).await;
            for broker in client.fleet().iter() {
                client.command(broker.id, Command::Raw(["SCRIPT".into(), "FLUSH".into()].into())).await?;
            }
            if job.text()? == "second" && job.attempt() == 1 {
                let env = env.clone();
                tokio::spawn(async move {
                    sleep(Duration::from_millis(1)).await;
                    env.kill("worker", 0, SECOND);
                });
            }
            Ok(())
        };
        client.topic("t").group("g").track(HOUR).run(&handle).await
    };
    Apps::new(seed).brokers(1).service("worker", 1, worker).test(async |client, _| {
        for body in ["first", "second"] {
            let id = client.topic("t").send(body).await?.id;
            let status = client.topic("t").group("g").wait(id, 120 * SECOND).await?;
            assert_eq!(status.state, Done, "the record was lost");
        }
        Ok(())
    })
}

#[test]
fn a_settlement_does_not_overtake_its_record_on_a_server_that_keeps_losing_its_scripts() {
    check(seeds(), crash_after_a_second_flush).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_record_that_always_goes_by_digest_is_caught() {
    use flota_core::mutant::Mutant;
    super::assert_caught(Mutant::RecordAlwaysByDigest, crash_after_a_second_flush, "the record was lost");
}
