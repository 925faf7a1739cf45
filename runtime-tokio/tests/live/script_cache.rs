//! Sends and job controls while servers keep forgetting their scripts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flota_core::script::Script;
use flota_tokio::{Command, Config, HandlerResult, Job, Limit, Message, Reject, TrackedState, Worker};

use crate::support::{Proxy, Redis, client_of, client_with, eventually, require_redis, within};

const HOUR: Duration = Duration::from_secs(3_600);
const JOBS: u64 = 300;

#[tokio::test]
async fn repeated_flushes_lose_no_job_record() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (client, worker) = (client_of(&servers).await, client_of(&servers).await);
    let messages = (0..JOBS).map(|number| Message::new(number.to_string()).key((number % 7).to_string()));
    let sent = within(client.topic("t").send_all(messages)).await;
    let ended = AtomicU64::new(0);
    // Each flush comes just before a final record, also the last one, which the stopping worker must still deliver.
    let handle = async |job: Job| -> HandlerResult {
        for broker in client.fleet().iter() {
            client.command(broker.id, Command::Raw(["SCRIPT".into(), "FLUSH".into()].into())).await?;
        }
        let number: u64 = job.text().unwrap().parse()?;
        if number % 10 == 1 && job.attempt() == 1 {
            return Err("try again".into());
        }
        job.set_result(number.to_string())?;
        ended.fetch_add(1, Ordering::Relaxed);
        if number % 10 == 2 { Err(Reject::new("bad").into()) } else { Ok(()) }
    };
    let limit = Limit::new("api").rate(1_000).concurrency_each(2).per_key();
    let group = worker.topic("t").group("g").concurrency(8).track(HOUR).limit(limit).unwrap();
    let all_ended = async { _ = eventually(|| ended.load(Ordering::Relaxed), |ended| *ended == JOBS).await };
    Worker::new().with(group.run(&handle)).run_until(all_ended).await.unwrap();
    let repeats = worker.inspect().await.unwrap().stats.noscript;
    assert!(repeats > 10, "only {repeats} scripts were repeated");
    within(worker.close(HOUR)).await.unwrap();
    for (number, stored) in sent.into_iter().enumerate() {
        let status = within(client.topic("t").group("g").status(stored.unwrap().id)).await.unwrap();
        let expected = match number % 10 {
            1 => (TrackedState::Done, Some(2), Some(number.to_string().into())),
            2 => (TrackedState::Dead, Some(1), None),
            _ => (TrackedState::Done, Some(1), Some(number.to_string().into())),
        };
        assert_eq!((status.state, status.attempt, status.result), expected, "job {number}");
    }
}

#[tokio::test]
async fn a_debounced_send_that_is_repeated_after_a_flush_leaves_the_last_message() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let (server, proxy) = (&servers[0], Proxy::to(servers[0].address));
    let client = client_with(Config::brokers([proxy.address.to_string()]).unwrap()).await;
    let topic = client.topic("t").debounce(HOUR);
    let send = async |body| within(topic.send(Message::new(body).key("k"))).await.unwrap();
    send("first").await;
    server.ask(&["SCRIPT", "FLUSH"]);
    // Another client loads the script before this one has read NOSCRIPT.
    proxy.delay_replies(Duration::from_millis(500));
    let overtake = async {
        eventually(|| server.ask(&["INFO", "errorstats"]), |lines| lines.concat().contains("NOSCRIPT")).await;
        server.ask(&["SCRIPT", "LOAD", Script::Schedule.text()]);
        send("last").await;
    };
    tokio::join!(send("second"), overtake);
    proxy.delay_replies(Duration::ZERO);
    let waiting = client.admin().scheduled("t", 10).await.unwrap();
    assert!(waiting.iter().any(|message| message.body == "last"), "{waiting:?}");
}
