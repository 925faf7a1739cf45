//! What operators, accidents and other programs do to brokers while list queues, calls and channels are in use: all of them go
//! on by themselves.

use std::time::{Duration, Instant};

use flota_tokio::{Client, Listener, Mails, Request};
use tokio::task::JoinHandle;

use crate::support::{Redis, client_of, require_redis, within};

/// One server, with somebody who uses it in every way.
struct Scene {
    server: Redis,
    client: Client,
    mails: Mails,
    news: Listener,
    _serving: JoinHandle<()>,
    said: u32,
}

impl Scene {
    async fn start() -> Self {
        let servers = Redis::several(1, &[]);
        let (client, other) = (client_of(&servers).await, client_of(&servers).await);
        let echo = |request: Request| async move { request.body().to_string() };
        let _serving = tokio::spawn(async move { drop(other.service("echo").serve(echo).await) });
        let mails = within(client.list("Mail").subscribe()).await.unwrap();
        let news = within(client.subscribe("news")).await.unwrap();
        let mut scene = Self { server: { servers }.remove(0), client, mails, news, _serving, said: 0 };
        scene.goes_on().await;
        scene
    }

    /// A message of each kind arrives.
    async fn goes_on(&mut self) {
        self.said += 1;
        let said = self.said;
        // What was under way when a connection died ends with that. The next one does not.
        while within(self.client.call("echo", said.to_string())).await.is_err() {}
        within(self.client.list("Mail").push(&said)).await.unwrap();
        loop {
            let mail = within(self.mails.next()).await.unwrap();
            let body = mail.json::<u32>();
            let is_it = body.as_ref().is_ok_and(|n| *n == said);
            let receipt = if body.is_ok() { mail.done() } else { mail.reject() };
            // It says so, too, when somebody has taken it away.
            let _ = within(receipt).await;
            if is_it {
                break;
            }
        }
        within(self.client.publish("news", said.to_string())).await.unwrap();
        while within(self.news.next()).await.unwrap().body() != said.to_string().as_bytes() {}
    }

    async fn survives(&mut self, what: &str, event: impl FnOnce(&mut Redis)) {
        let begun = Instant::now();
        tokio::task::block_in_place(|| event(&mut self.server));
        self.goes_on().await;
        println!("{what}: went on after {:?}", begun.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_recover_from_flushes_killed_connections_and_restarts() {
    require_redis!();
    let mut scene = Scene::start().await;
    let ask = |words: &'static [&str]| move |server: &mut Redis| drop(server.ask(words));
    scene.survives("FLUSHALL", ask(&["FLUSHALL"])).await;
    scene.survives("SCRIPT FLUSH", ask(&["SCRIPT", "FLUSH"])).await;
    scene.survives("CLIENT KILL", ask(&["CLIENT", "KILL", "TYPE", "normal"])).await;
    // Who listens for keys that expire is of another type to a server.
    scene.survives("CLIENT KILL of those that listen", ask(&["CLIENT", "KILL", "TYPE", "pubsub"])).await;
    let restart = |server: &mut Redis| {
        server.kill();
        server.start_again();
    };
    scene.survives("a restart with nothing left", restart).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_recover_once_keys_of_the_wrong_type_are_deleted() {
    require_redis!();
    let mut scene = Scene::start().await;
    let server = &scene.server;
    let minute = server.ask(&["TIME"])[0].parse::<u64>().unwrap() / 60;
    let requests = (minute - 2..=minute + 1).map(|minute| format!("req:echo:{minute}"));
    let keys: Vec<String> = ["imq:Mail".into(), "imq:Mail:delayed".into()].into_iter().chain(requests).collect();
    keys.iter().for_each(|key| drop(server.ask(&["SET", key, "something else"])));
    // They are told, each of them.
    assert!(within(scene.client.list("Mail").push(&0)).await.is_err());
    let echo = scene.client.service("echo").timeout(Duration::from_secs(1));
    assert!(within(echo.call("x")).await.is_err());
    keys.iter().for_each(|key| drop(server.ask(&["DEL", key])));
    scene.goes_on().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_messages_do_not_stop_consumers_or_servers() {
    require_redis!();
    let mut scene = Scene::start().await;
    let server = &scene.server;
    let minute = (server.ask(&["TIME"])[0].parse::<u64>().unwrap() / 60).to_string();
    let requests = format!("req:echo:{minute}");
    let strange = ["", "no JSON", "null", "[1,2]", r#"{"id":5}"#, "\u{1f}\u{8b}\u{8}gzip", r#"{"message":"#];
    for text in strange {
        server.ask(&["LPUSH", "imq:Mail", text]);
        server.ask(&["RPUSH", &requests, text]);
        server.ask(&["XADD", "stream:broadcast:news", "*", "something", text]);
    }
    // Whoever names another key for the answer gets none there.
    server.ask(&["RPUSH", &requests, r#"{"date":1,"reply_to":"imq:Mail","body":"x"}"#]);
    server.ask(&["RPUSH", &requests, r#"{"date":1,"reply_to":"streaming:mq:store","body":"x"}"#]);
    scene.goes_on().await;
    assert_eq!(scene.server.ask(&["TYPE", "streaming:mq:store"]), ["string"]);
    // They lie where an operator finds them; one that only lacks its parts is a message without them.
    let rejected = scene.server.count(&["LLEN", "streaming:mq:list:imq:Mail:rejected"]);
    assert!((5..=strange.len() as u64).contains(&rejected), "{rejected}");
    assert_eq!(scene.server.count(&["LLEN", "imq:Mail"]), 0);
}
