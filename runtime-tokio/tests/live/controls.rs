//! The job controls on real servers. The simulator tests their timing and the changes of the fleet.

use std::future::pending;
use std::time::Duration;

use flota_tokio::{Batch, Job, Limit, Message, Pool, Schedule, TrackedState};
use tokio::sync::mpsc::unbounded_channel;

use crate::support::{PATIENCE, Redis, client_of, eventually, eventually_async, require_redis, within};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn invalid_settings_are_refused_with_their_value() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, other) = (client_of(&servers).await, client_of(&servers).await);
    let (group, api, pool) = (client.topic("t").group("g"), || Limit::new("api"), Pool::weighted(2));
    let limit = |limit| group.clone().limit(limit).map(drop);
    for (result, text) in [
        (limit(api()), "set a rate, a concurrency or both"),
        (limit(api().rate(f64::NAN)), "the rate is NaN"),
        (limit(api().rate(-1)), "the rate is -1.0"),
        (limit(api().concurrency(0)), "the concurrency is 0"),
        (limit(api().concurrency(1).per_key()), "needs a rate"),
        (limit(api().concurrency_each(1)), "names the tenant"),
        (limit(api().concurrency_each(0).per_key()), "the concurrency is 0"),
        (group.clone().fair_by_header("").map(drop), "the header name is empty"),
        (limit(api().rate(1).per_header("")), "the header name is empty"),
        (limit(Limit::new("a b").rate(1)), "\"a b\" is not a valid name"),
        (group.clone().limit(api().rate(1)).unwrap().limit(api().rate(2)).map(drop), "already has the limit api"),
        (group.clone().pool(&pool, 0).map(drop), "invalid weight 0"),
        (
            group.clone().pool(&pool, 1).and_then(|_| other.topic("t").group("g").pool(&pool, 1)).map(drop),
            "another client",
        ),
        (client.topic("t").recur("a:b", Schedule::every(HOUR).unwrap()).map(drop), "\"a:b\" is not a valid name"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.to_string().contains(text)), "{result:?} lacks {text:?}");
    }
}

#[tokio::test]
async fn a_closed_client_returns_its_permits_and_a_plain_group_writes_no_control_key() {
    require_redis!();
    let servers = [Redis::start()];
    let control_keys = || {
        let kinds = ["limit:*", "job:*", "controls", "recur:*", "schedules"];
        kinds.iter().flat_map(|kind| servers[0].ask(&["KEYS", &format!("streaming:mq:{kind}")])).count()
    };
    for is_limited in [false, true] {
        let client = client_of(&servers).await;
        within(client.topic("t").send("x")).await.unwrap();
        let group = client.topic("t").group("g");
        let group = if is_limited { group.limit(Limit::new("db").concurrency(1)).unwrap() } else { group };
        let mut jobs = within(group.subscribe()).await.unwrap();
        let job = within(jobs.next()).await.unwrap();
        assert_eq!(control_keys(), if is_limited { 2 } else { 0 });
        job.done();
        assert_eq!(within(client.close(HOUR)).await.unwrap().failed, 0);
        assert_eq!(control_keys(), 0);
    }
}

#[tokio::test]
async fn a_cancel_stops_every_kind_of_handler_and_spares_the_rest_of_a_batch() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (client, (started, mut starts)) = (client_of(&servers).await, unbounded_channel());
    let topic = client.topic("t");
    let group = |name| topic.group(name).track(HOUR).handler_timeout(HOUR);
    let (unwanted, other) = (topic.send("unwanted").await.unwrap().id, topic.send("other").await.unwrap().id);
    let report = move |job: &Job| (job.body() == b"unwanted").then(|| started.send(()).unwrap()).is_some();
    let [in_task, in_thread, in_batch, in_loop] = [(); 4].map(|()| report.clone());
    let hang_if = |is_unwanted| async move {
        if is_unwanted {
            pending().await
        }
    };
    tokio::spawn(group("task").run_on(|task| drop(tokio::spawn(task)), move |job| hang_if(in_task(&job))));
    tokio::spawn(group("thread").concurrency(2).run_blocking(move |job: Job| {
        if in_thread(&job) {
            flota_test_support::wait::blocking::eventually(|| job.is_cancelled(), |is_cancelled| *is_cancelled);
            return Err("cancelled");
        }
        Ok(())
    }));
    tokio::spawn(
        group("batch").run_batch(2, Duration::from_secs(1), move |batch: Batch| hang_if(batch.iter().any(&in_batch))),
    );
    let mut jobs = within(group("loop").subscribe()).await.unwrap();
    tokio::spawn(async move {
        while let Some(job) = jobs.next().await {
            if in_loop(&job) {
                job.cancelled().await;
            } else {
                job.done();
            }
        }
    });
    for _ in 0..4 {
        within(starts.recv()).await.unwrap();
    }
    within(topic.cancel(unwanted)).await.unwrap();
    for name in ["task", "thread", "batch", "loop"] {
        assert_eq!(group(name).wait(unwanted, PATIENCE).await.unwrap().state, TrackedState::Cancelled, "{name}");
        let status = group(name).wait(other, PATIENCE).await.unwrap();
        assert_eq!((status.state, status.attempt), (TrackedState::Done, Some(1)), "{name}");
        eventually(|| servers.iter().map(|server| server.pending("t", name)).sum::<u64>(), |pending| *pending == 0)
            .await;
    }
    assert!(starts.is_empty());
}

#[tokio::test]
async fn a_full_broker_grants_limits_and_obeys_a_cancel() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let topic = client.topic("t");
    within(within(topic.group("g").subscribe()).await.unwrap().close(HOUR)).await.unwrap();
    let (unwanted, other) = (topic.send("unwanted").await.unwrap().id, topic.send("other").await.unwrap().id);
    servers[0].ask(&["CONFIG", "SET", "maxmemory", "1"]);
    within(topic.cancel(unwanted)).await.unwrap();
    let group = topic.group("g").track(HOUR).limit(Limit::new("api").rate(100).concurrency(1)).unwrap();
    tokio::spawn(group.run(async |job: Job| job.set_result(job.body_bytes())));
    assert_eq!(group.wait(other, PATIENCE).await.unwrap().result.unwrap(), "other");
    assert_eq!(group.wait(unwanted, PATIENCE).await.unwrap().state, TrackedState::Cancelled);
}

#[tokio::test]
async fn a_limit_that_the_brokers_refuse_makes_the_worker_unready_until_it_works() {
    require_redis!();
    let servers = [Redis::start()];
    servers[0].ask(&["SET", "streaming:mq:limit:api:tokens", "another type"]);
    let client = client_of(&servers).await;
    within(client.topic("t").send("x")).await.unwrap();
    let mut jobs = client.topic("t").group("g").limit(Limit::new("api").rate(1)).unwrap().subscribe().await.unwrap();
    let next = tokio::spawn(async move { jobs.next().await.map(|job| job.attempt()) });
    let codes = async || client.health().await.reasons().iter().map(|reason| reason.code()).collect::<Vec<_>>();
    eventually_async(codes, |codes| *codes == ["limit_failed"]).await;
    servers[0].ask(&["DEL", "streaming:mq:limit:api:tokens"]);
    assert_eq!(within(next).await.unwrap(), Some(1));
}

#[tokio::test]
async fn a_debounced_message_replaces_the_waiting_one_of_its_key_and_its_id_cancels_it() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let (topic, mut last) = (client.topic("t").debounce(HOUR).partitions(3), None);
    for (key, body) in [("a", "a1"), ("b", "b1"), ("a", "a2"), ("a", "a3"), ("b", "b2")] {
        last = Some(within(topic.send(Message::new(body).key(key))).await.unwrap().id);
    }
    let waiting = async || {
        let mut bodies: Vec<_> =
            client.admin().scheduled("t", 10).await.unwrap().into_iter().map(|of| of.body).collect();
        bodies.sort();
        bodies
    };
    assert_eq!(waiting().await, ["a3", "b2"]);
    within(topic.cancel(last.unwrap())).await.unwrap();
    assert_eq!(waiting().await, ["a3"]);
    within(client.admin().delete_topic("t", false)).await.unwrap();
    assert!(servers.iter().all(|server| server.ask(&["KEYS", "*:t:*"]).is_empty()));
}
