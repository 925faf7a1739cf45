//! The end of the grace period, when a broker is slow to confirm the stop.

use flota_core::driver::app::{Client, HandlerResult, Job};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::{Log, SECOND};

#[derive(Clone, Copy)]
enum End {
    Stop,
    Close,
}

#[test]
fn a_stopped_runner_drops_its_handlers_when_their_jobs_are_released() {
    check(0..4, |seed| outlasting(seed, End::Stop)).unwrap();
}

#[test]
fn a_closing_client_drops_its_handlers_when_their_jobs_are_released() {
    check(0..4, |seed| outlasting(seed, End::Close)).unwrap();
}

/// One handler is polled by its runner, and one has its own task. Both would finish 0.1 s after the grace period.
fn outlasting(seed: u64, end: End) -> Apps {
    let log = Log::default();
    let seen = log.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let handler = |_: Job| {
            let (log, stopping) = (log.clone(), env.stopping());
            async move {
                stopping.await;
                sleep(SECOND * 9 / 10).await;
                log.add("within");
                sleep(SECOND * 2 / 10).await;
                log.add("beyond");
            }
        };
        let inline = client.topic("inline").group("g").grace(SECOND).run(handler);
        let spawned = client.topic("spawned").group("g").grace(SECOND).run_on(|task| drop(tokio::spawn(task)), handler);
        let stoppers = [inline.stopper(), spawned.stopper()];
        let shutdown = async {
            env.stopping().await;
            match end {
                End::Stop => stoppers.iter().for_each(|stopper| stopper.stop()),
                End::Close => _ = client.clone().close(SECOND).await,
            }
        };
        let _ = tokio::join!(biased; inline, spawned, shutdown);
        Ok(())
    };
    Apps::new(seed).brokers(2).service("worker", 1, worker).test(async move |client, env| {
        client.topic("inline").send("x").await?;
        client.topic("spawned").send("x").await?;
        sleep(5 * SECOND).await;
        env.partition_from("worker", 0, seed as u32 % 2, 10 * SECOND);
        env.stop("worker", 0, 60 * SECOND);
        sleep(10 * SECOND).await;
        assert_eq!(seen.lines(), ["within", "within"]);
        Ok(())
    })
}
