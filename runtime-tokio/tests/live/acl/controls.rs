//! The job controls need no more than the documented permissions, also in a namespace.

use std::sync::Arc;
use std::time::Duration;

use flota_tokio::config::Credentials;
use flota_tokio::{Config, Job, Limit, Message, Options, Pool, Schedule, TrackedState, connect_with};

use super::{refused, rules};
use crate::support::{PATIENCE, Redis, require_redis, within};

#[tokio::test(flavor = "multi_thread")]
async fn every_control_works_with_the_smallest_acl_in_a_namespace() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let set_user = |rows| {
        let rules: Vec<String> = rules(rows).into_iter().map(|rule| rule.replace('~', "~shop:")).collect();
        let command: Vec<&str> =
            ["ACL", "SETUSER", "flota"].into_iter().chain(rules.iter().map(String::as_str)).collect();
        servers.iter().for_each(|server| assert_eq!(server.ask(&command), ["OK"]));
    };
    set_user(1);
    let mut config = Config::brokers(servers.iter().map(Redis::address)).unwrap();
    config.credentials = Some(Arc::new(Credentials { user: "flota".into(), password: "secret".into() }));
    let client = within(connect_with(Options::from(config).namespace("shop"))).await.unwrap();

    let topic = client.topic("t");
    let cancelled = within(topic.send(Message::new("cancelled").unique("name"))).await.unwrap().id;
    within(topic.cancel(cancelled)).await.unwrap();
    let mut ids = Vec::new();
    for key in ["a", "a", "b", "b"] {
        ids.push(within(topic.send(Message::new("x").key(key))).await.unwrap().id);
    }
    ids.push(
        within(topic.clone().debounce(Duration::from_millis(20)).send(Message::new("x").key("c"))).await.unwrap().id,
    );
    let (shared, keyed) =
        (Limit::new("api").rate(10).concurrency(1), Limit::new("key").rate(5).concurrency_each(1).per_key());
    let group = topic.group("g").track(PATIENCE).limit(shared).unwrap().limit(keyed).unwrap();
    tokio::spawn(group.clone().pool(&Pool::strict(2), 1).unwrap().run(async |job: Job| job.set_result("ok")));
    for id in ids {
        assert_eq!(group.wait(id, PATIENCE).await.unwrap().result.unwrap(), "ok");
    }
    assert_eq!(group.wait(cancelled, PATIENCE).await.unwrap().state, TrackedState::Cancelled);
    let mut ticks = within(client.topic("ticks").group("g").subscribe()).await.unwrap();
    let job = client.topic("ticks").recur("each", Schedule::every(Duration::from_millis(100)).unwrap()).unwrap();
    let two_ticks = async {
        ticks.next().await.unwrap().done();
        ticks.next().await
    };
    within(job.no_overlap().run_until(two_ticks, |_| "tick")).await.unwrap();
    assert_eq!(refused(&servers), [""; 0]);

    set_user(3);
    assert!(within(client.admin().forget_schedule("ticks", "each")).await.unwrap());
    let drain = within(client.admin().drain(&servers[0].address.into())).await.unwrap();
    within(drain.copy_topic_settings()).await.unwrap();
    assert_eq!(refused(&servers), [""; 0]);
}
