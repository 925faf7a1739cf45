//! The ACL permissions that `docs/managed-servers.md` lists for each pattern are sufficient: no command is refused.

mod controls;
mod namespace;

use std::sync::Arc;
use std::time::Duration;

use flota_tokio::config::Credentials;
use flota_tokio::op::Order;
use flota_tokio::topic::When;
use flota_tokio::{Client, Config, Job, Letters, Message, Request};

use crate::support::{Redis, client_with, eventually, require_redis, within};

const DOCUMENT: &str = include_str!("../../../docs/managed-servers.md");

/// The optional permissions for each part of the user with the fewest permissions.
const OPTIONAL: [&str; 2] = ["+client +info", "+subscribe +script +config|get &__keyevent@0__:expired"];

/// The rules of the first so many parts of that user, with their optional permissions.
fn rules(parts: usize) -> Vec<String> {
    assert!(OPTIONAL.iter().all(|rules| DOCUMENT.contains(&format!("`{rules}`"))), "the manual names other rules");
    let user = DOCUMENT.split("ACL SETUSER flota on >PASSWORD\n").nth(1).unwrap().split("```").next().unwrap();
    let granted = user.split("\n\n").take(parts).chain(OPTIONAL.into_iter().take(parts));
    let rules = ["on >secret resetkeys resetchannels -@all"].into_iter().chain(granted);
    rules.flat_map(str::split_whitespace).map(String::from).collect()
}

/// Two servers, and a client that may do what the first so many parts allow.
async fn fleet(parts: usize) -> (Vec<Redis>, Client) {
    let servers = Redis::several(2, &[]);
    let rules = rules(parts);
    for server in &servers {
        let command: Vec<&str> =
            ["ACL", "SETUSER", "flota"].into_iter().chain(rules.iter().map(String::as_str)).collect();
        assert_eq!(server.ask(&command), ["OK"]);
    }
    let mut config = Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap();
    config.credentials = Some(Arc::new(Credentials { user: "flota".into(), password: "secret".into() }));
    (servers, client_with(config).await)
}

fn refused(servers: &[Redis]) -> Vec<String> {
    servers.iter().flat_map(|server| server.ask(&["ACL", "LOG"])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_and_channels_need_the_first_documented_acl_part() {
    require_redis!();
    let (servers, client) = fleet(1).await;
    let news = within(client.subscribe("news")).await.unwrap();
    within(client.publish("news", "hi")).await.unwrap();

    let orders = client.topic("orders").partitions(2);
    for message in [
        Message::new("plain"),
        Message::new("again"),
        Message::new("never"),
        Message::new("kept").key("k"),
        Message::new("late").delay(Duration::from_millis(50)),
    ] {
        within(orders.send(message)).await.unwrap();
    }
    for group in [
        orders.group("shared").dedupe(Duration::from_secs(60)),
        orders.group("ordered").order(Order::Key).claim_after(Duration::from_secs(3)),
    ] {
        let mut jobs =
            within(group.retry(Duration::from_millis(1), Duration::from_millis(1)).subscribe()).await.unwrap();
        let mut handled = 0;
        while handled < 5 {
            let job: Job = within(jobs.next()).await.unwrap();
            handled += usize::from(job.body() != b"again" || job.attempt() > 1);
            match job.body() {
                b"again" if job.attempt() == 1 => job.retry("again"),
                b"never" => job.reject("never"),
                _ => job.done(),
            };
        }
        within(jobs.close(Duration::ZERO)).await.unwrap();
    }
    drop(news);
    within(client.close(Duration::from_secs(1))).await.unwrap();
    assert_eq!(refused(&servers), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_queues_and_services_also_need_the_second_documented_acl_part() {
    require_redis!();
    let (servers, client) = fleet(2).await;
    let letters = client.list("letters");
    within(letters.push("now")).await.unwrap();
    within(letters.push_when("later", When::After(Duration::from_millis(50)))).await.unwrap();
    let mut mails = within(letters.subscribe()).await.unwrap();
    for _ in 0..2 {
        within(mails.next()).await.unwrap().done();
    }
    let capitals = |request: Request| async move { request.body().to_uppercase() };
    let serving = tokio::spawn(client.service("capitals").serve(capitals));
    assert_eq!(within(client.call("capitals", "hi")).await.unwrap().content.body, "HI");
    within(client.service("capitals").compatible().call("hi")).await.unwrap();
    // One look at what the dead held is over.
    eventually(|| servers.iter().all(|server| crate::support::has_run(server, "scan")), |swept| *swept).await;
    within(client.close(Duration::from_secs(1))).await.unwrap();
    // It ends with its client.
    assert!(within(serving).await.unwrap().is_err());
    assert_eq!(refused(&servers), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_also_need_the_third_documented_acl_part() {
    require_redis!();
    let (servers, client) = fleet(3).await;
    let orders = client.topic("orders");
    within(orders.send("a")).await.unwrap();
    let mut jobs = within(orders.group("g").subscribe()).await.unwrap();
    within(jobs.next()).await.unwrap().reject("never");
    let admin = client.admin();
    let dead = || -> u64 { servers.iter().map(|server| server.count(&["XLEN", "stream:topic:orders:dlq"])).sum() };
    eventually(dead, |dead| *dead == 1).await;
    assert_eq!(within(admin.topics(None)).await.unwrap().len(), 1);
    assert_eq!(within(admin.groups("orders")).await.unwrap().len(), 1);
    assert_eq!(within(admin.replay("orders", Letters::all())).await.unwrap().done, 1);
    within(jobs.next()).await.unwrap().done();
    within(jobs.close(Duration::ZERO)).await.unwrap();
    within(admin.peek("orders", 10)).await.unwrap();
    within(admin.pause_group("orders", "g")).await.unwrap();
    within(admin.resume_group("orders", "g")).await.unwrap();
    within(admin.grow("orders", 2)).await.unwrap();
    let address = client.fleet()[0].address.clone();
    let drain = within(admin.drain(&address)).await.unwrap();
    within(drain.move_idle()).await.unwrap();
    within(drain.look()).await.unwrap();
    within(admin.cancel_drain(&address)).await.unwrap();
    within(admin.delete_topic("orders", true)).await.unwrap();
    within(client.close(Duration::from_secs(1))).await.unwrap();
    assert_eq!(refused(&servers), [""; 0]);
}
