//! Large groups of workers with one handler each, which share the waiting and the housekeeping.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_tokio::config::{Config, Credentials};
use flota_tokio::{Client, Job, Message};

use crate::support::{PATIENCE, Proxy, Redis, calls, client_of, client_with, eventually, require_redis, within};

const PARTITIONS: u32 = 4;

/// The bodies that handlers have started on. A handler never finishes the body `stuck`.
#[derive(Clone, Default)]
struct Started(Arc<Mutex<Vec<String>>>);

impl Started {
    fn add_worker(&self, client: &Client) {
        self.add_handlers(client, 1);
    }

    fn add_handlers(&self, client: &Client, handlers: u32) {
        let started = self.clone();
        let group = client.topic("t").partitions(PARTITIONS).group("g").in_flight(handlers);
        tokio::spawn(group.handler_timeout(10 * PATIENCE).claim_after(Duration::from_secs(10)).run(move |job: Job| {
            let body = String::from_utf8_lossy(job.body()).into_owned();
            started.0.lock().unwrap().push(body.clone());
            async move {
                if body == "stuck" {
                    pending::<()>().await;
                }
            }
        }));
    }

    async fn reaches(&self, body: &str, count: usize) {
        let started = || self.0.lock().unwrap().iter().filter(|started| *started == body).count();
        eventually(started, |started| *started >= count).await;
    }
}

/// Starts workers, and waits until most of them follow on every server.
async fn crowd(servers: &[Redis], workers: usize) -> (Started, Vec<Client>) {
    let (started, mut clients) = (Started::default(), Vec::new());
    for _ in 0..workers {
        clients.push(client_of(servers).await);
    }
    clients.iter().for_each(|client| started.add_worker(client));
    for server in servers {
        until_following(server, workers - 3).await;
    }
    (started, clients)
}

async fn until_following(server: &Redis, workers: usize) {
    eventually(|| server.text(&["CLIENT", "LIST"]).matches("cmd=brpop").count(), |count| *count >= workers).await;
}

#[tokio::test]
async fn a_message_wakes_few_workers() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (started, clients) = crowd(&servers, 30).await;
    for server in &servers {
        server.ask(&["CONFIG", "RESETSTAT"]);
    }
    for count in 1..=40 {
        clients[0].topic("t").send("x").await.unwrap();
        started.reaches("x", count).await;
    }
    // Every worker that a message wakes reads at least once.
    let reads: u64 = servers.iter().map(|server| calls(server, "xreadgroup").count).sum();
    assert!(reads <= 40 * 8, "{reads} reads for 40 messages");
}

#[tokio::test]
async fn a_burst_gives_every_idle_worker_one_message() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (started, clients) = crowd(&servers, 20).await;
    clients[0].topic("t").send_all((0..60).map(|_| Message::new("stuck"))).await;
    started.reaches("stuck", 20).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    for client in &clients {
        assert_eq!(client.inspect().await.unwrap().stats.delivered, 1);
    }
}

#[tokio::test]
async fn a_backlog_in_one_stream_occupies_every_handler() {
    require_redis!();
    let (servers, started) = (Redis::several(2, &[]), Started::default());
    let (client, handlers) = (client_of(&servers).await, 2 * PARTITIONS);
    started.add_handlers(&client, handlers);
    client.topic("t").partitions(PARTITIONS).send_all((0..20).map(|_| Message::new("stuck").key("k"))).await;
    started.reaches("stuck", handlers as usize).await;
    assert_eq!(client.inspect().await.unwrap().stats.delivered, u64::from(handlers));
}

#[tokio::test]
async fn the_last_worker_waits_polls_and_claims_for_the_group() {
    require_redis!();
    let servers = [Redis::start()];
    let (proxy, started) = (Proxy::to(servers[0].address), Started::default());
    let doomed = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    for _ in 0..12 {
        let (config, started) = (Config::brokers([proxy.address.to_string()]).unwrap(), started.clone());
        doomed.spawn(async move { started.add_worker(&client_with(config).await) });
    }
    let survivor = client_of(&servers).await;
    until_following(&servers[0], 9).await;
    survivor.topic("t").send("stuck").await.unwrap();
    started.reaches("stuck", 1).await;
    let own = Started::default();
    own.add_worker(&survivor);
    // The server does not notice that the other workers are gone.
    proxy.freeze();
    doomed.shutdown_background();
    survivor.topic("t").send("now").await.unwrap();
    survivor.topic("t").send(Message::new("later").delay(Duration::from_millis(300))).await.unwrap();
    // The claimed message would occupy the only handler.
    own.add_worker(&survivor);
    for body in ["now", "later", "stuck"] {
        own.reaches(body, 1).await;
    }
}

#[tokio::test]
async fn a_pause_reaches_every_worker() {
    require_redis!();
    let servers = [Redis::start()];
    let (started, clients) = crowd(&servers, 10).await;
    let mut reports: Vec<_> = clients.iter().map(Client::diagnostics).collect();
    let mut all_report = async |code: &str| {
        for diagnostics in &mut reports {
            while within(diagnostics.next()).await.unwrap().code() != code {}
        }
    };
    clients[0].admin().pause_group("t", "g").await.unwrap();
    all_report("group_paused").await;
    clients[0].topic("t").send("x").await.unwrap();
    clients[0].admin().resume_group("t", "g").await.unwrap();
    all_report("group_resumed").await;
    started.reaches("x", 1).await;
}

#[tokio::test]
async fn deleting_the_group_deletes_its_turns() {
    require_redis!();
    let servers = [Redis::start()];
    for client in crowd(&servers, 8).await.1 {
        client.close(PATIENCE).await.unwrap();
    }
    client_of(&servers).await.admin().delete_group("t", "g", true).await.unwrap();
    assert_eq!(servers[0].count(&["EXISTS", "streaming:mq:lease:t:g:turn", "streaming:mq:lease:t:g:wake"]), 0);
}

#[tokio::test]
async fn workers_without_list_commands_say_so_and_work_alone() {
    require_redis!();
    let server = Redis::start();
    server.ask(&["ACL", "SETUSER", "flota", "on", ">secret", "~*", "+@all", "-@list"]);
    let mut config = Config::brokers([server.address()]).unwrap();
    config.credentials = Some(Arc::new(Credentials { user: "flota".into(), password: "secret".into() }));
    let (client, started) = (client_with(config).await, Started::default());
    let mut diagnostics = client.diagnostics();
    (0..6).for_each(|_| started.add_worker(&client));
    while within(diagnostics.next()).await.unwrap().code() != "sharing_refused" {}
    client.topic("t").send("now").await.unwrap();
    client.topic("t").send(Message::new("later").delay(Duration::from_millis(300))).await.unwrap();
    started.reaches("now", 1).await;
    started.reaches("later", 1).await;
    assert!(client.stalls().await.unwrap().is_empty());
}
