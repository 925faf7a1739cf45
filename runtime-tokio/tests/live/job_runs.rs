//! The runs of tracked jobs on real servers. The simulator tests their life cycle.

use std::time::Duration;

use flota_tokio::{Cancellation, Job, Message, MessageId, TrackedState};

use crate::support::{PATIENCE, Redis, client_of, require_redis, within};

const HOUR: Duration = Duration::from_secs(3_600);

fn xranges(server: &Redis) -> u64 {
    let stats = server.ask(&["INFO", "commandstats"]).concat();
    stats.split("cmdstat_xrange:calls=").nth(1).map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

#[tokio::test]
async fn a_backlog_is_read_once_to_find_its_names() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let (topic, id) = (client.topic("t"), |number: u32| MessageId::of(number.to_string().as_bytes()));
    within(topic.send_all((0..5_000).map(|number| Message::new("x").id(id(number))))).await;
    // A key of another type stands for any failed write of the index.
    servers[0].ask(&["SET", "streaming:mq:topic:t:index:unindexed:0", ""]);
    for (group, is_indexed) in [("g", true), ("unindexed", false)] {
        let state = async |number| within(topic.group(group).status(id(number))).await.unwrap().state;
        assert_eq!(state(4_999).await, TrackedState::Waiting);
        let before = xranges(&servers[0]);
        for number in [0, 1_999, 2_000, 4_999] {
            assert_eq!(state(number).await, TrackedState::Waiting, "{number}");
        }
        assert_eq!(state(5_000).await, TrackedState::Unknown);
        assert_eq!(xranges(&servers[0]) - before < 20, is_indexed);
    }
    within(topic.cancel(id(3_000))).await.unwrap();
    tokio::spawn(topic.group("g").track(HOUR).run(async |_: Job| {}));
    assert_eq!(topic.group("g").wait(id(4_999), HOUR).await.unwrap().state, TrackedState::Done);
    assert_eq!(topic.group("g").wait(id(3_000), PATIENCE).await.unwrap().state, TrackedState::Cancelled);
}

#[tokio::test]
async fn a_job_without_a_name_is_found_by_its_time_or_else_through_an_index() {
    require_redis!();
    let servers = [Redis::start()];
    let topic = client_of(&servers).await.topic("t");
    let jobs = within(topic.group("g").track(HOUR).subscribe()).await.unwrap();
    within(jobs.close(HOUR)).await.unwrap();
    let look_up = async |id| {
        let before = xranges(&servers[0]);
        assert_eq!(within(topic.group("g").status(id)).await.unwrap().state, TrackedState::Waiting);
        xranges(&servers[0]) - before
    };
    // The clock of this producer is years behind.
    let id = |number: u32| MessageId::parse(&format!("01000000-0000-7000-8000-{number:012x}")).unwrap();
    within(topic.send_all((0..5_000).map(|number| Message::new("x").id(id(number))))).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(look_up(within(topic.send("x")).await.unwrap().id).await < 20);
    assert!(look_up(id(4_000)).await > 20);
    assert!(look_up(id(3_000)).await < 20);
}

#[tokio::test]
async fn a_refused_cancellation_writes_nothing() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let (topic, cancel) = (client.topic("t"), async |id| client.admin().try_cancel_job("t", id, None).await.unwrap());
    tokio::spawn(topic.group("g").track(HOUR).run(async |job: Job| job.set_result(job.fields().count().to_string())));
    assert_eq!(cancel(MessageId::of(b"name")).await, Cancellation::NotFound);
    for message in [Message::new("x"), Message::new("x").unique("name")] {
        let id = within(topic.send(message)).await.unwrap().id;
        assert_eq!(topic.group("g").wait(id, PATIENCE).await.unwrap().result.unwrap(), "2", "the run is no sent field");
        assert_eq!(cancel(id).await, Cancellation::Finished);
        assert!(servers[0].count(&["TTL", &format!("streaming:mq:job:t:{id}")]) > 3_000);
    }
    assert_eq!(servers[0].count(&["EXISTS", "streaming:mq:job:t:cancelled"]), 0);
}

#[tokio::test]
async fn a_broker_remembers_only_the_last_replaced_jobs() {
    require_redis!();
    let servers = [Redis::start()];
    let topic = client_of(&servers).await.topic("t").debounce(HOUR);
    let sent =
        within(topic.send_all((0..10_500).map(|number| Message::new("x").key((number % 100).to_string())))).await;
    for (number, state) in
        [(0, TrackedState::Unknown), (6_000, TrackedState::Replaced), (10_499, TrackedState::Scheduled)]
    {
        assert_eq!(topic.group("g").status(sent[number].as_ref().unwrap().id).await.unwrap().state, state);
    }
}

#[tokio::test]
async fn every_scheduler_gives_a_tick_the_same_run() {
    require_redis!();
    let servers = [Redis::start()];
    let topic = client_of(&servers).await.topic("t");
    let ticks = topic.recur("n", flota_tokio::Schedule::every(Duration::from_millis(100)).unwrap()).unwrap();
    let mut jobs = within(topic.group("g").subscribe()).await.unwrap();
    let check = async {
        let job = jobs.next().await.unwrap();
        assert_eq!(job.field(b"flota-run"), Some(job.body()));
    };
    within(ticks.run_until(check, |tick| tick.duration_since(std::time::UNIX_EPOCH).unwrap().as_micros().to_string()))
        .await
        .unwrap();
}
