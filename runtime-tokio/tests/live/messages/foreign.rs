//! Entries without `payload` keep all their fields on every path.

use std::time::Duration;

use flota_tokio::{Job, Letters};

use crate::support::{Redis, client_of, require_redis, stream, within};

type Fields = Vec<(String, String)>;

const ID: &str = "018bcfe5-6800-7000-8000-000000000000";

/// Every name that Flota uses in its own entries, except `payload`, and `extra` more fields.
fn order(extra: usize) -> Fields {
    let named = [("id", ID), ("key", "k"), ("origin", "JFK"), ("attempt", "99"), ("expires", "1"), ("dead-x", "y")];
    let named = named.into_iter().chain([("foreign:a", "b")]).map(|(name, value)| (name.into(), value.into()));
    named.chain((0..extra).map(|n| (format!("f{n}"), n.to_string()))).collect()
}

fn add(server: &Redis, stream: &str, fields: &Fields) {
    let words = fields.iter().flat_map(|(name, value)| [name.as_str(), value]);
    server.ask(&["XADD", stream, "*"].into_iter().chain(words).collect::<Vec<_>>());
}

fn json(fields: &Fields) -> Vec<u8> {
    let members: Vec<String> = fields.iter().map(|(name, value)| format!("{name:?}:{value:?}")).collect();
    format!("{{{}}}", members.join(",")).into()
}

fn assert_whole(job: &Job, fields: &Fields, attempt: u32) {
    assert_eq!(String::from_utf8_lossy(job.body()), String::from_utf8_lossy(&json(fields)));
    assert!(job.fields().eq(fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()))));
    assert_eq!(job.attempt(), attempt);
}

#[tokio::test]
async fn fields_survive_retries_dead_letters_and_replays() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    // Scripts fold the wide entry.
    for (topic, fields) in [("narrow", order(1)), ("wide", order(5_000))] {
        add(&servers[0], &stream(topic, 0), &fields);
        let mut jobs = within(client.topic(topic).group("g").subscribe()).await.unwrap();
        for _replay in 0..2 {
            for attempt in 1..=2 {
                let job = within(jobs.next()).await.unwrap();
                assert_whole(&job, &fields, attempt);
                job.retry_after("again", Duration::from_millis(1));
            }
            let job = within(jobs.next()).await.unwrap().into_owned();
            assert_whole(&job, &fields, 3);
            within(job.reject("never")).await.unwrap();
            let dead = within(client.admin().dead_letters(topic, Letters::all())).await.unwrap();
            assert_eq!((dead.len(), dead[0].body.to_vec(), &*dead[0].reason), (1, json(&fields), "never"));
            assert_eq!(within(client.admin().replay(topic, Letters::all())).await.unwrap().done, 1);
        }
    }
}

#[tokio::test]
async fn a_claim_ignores_a_foreign_attempt_and_dead_letters_poison_whole() {
    require_redis!();
    let servers = [Redis::start()];
    let (server, client, fields, stream) = (&servers[0], client_of(&servers).await, order(0), stream("t", 0));
    server.ask(&["XGROUP", "CREATE", &stream, "g", "0", "MKSTREAM"]);
    // A consumer that died was given the first entry 50 times and the second one once.
    for deliveries in ["50", "1"] {
        add(server, &stream, &fields);
        let entry = &server.ask(&["XREADGROUP", "GROUP", "g", "dead", "STREAMS", &stream, ">"])[1];
        server.ask(&["XCLAIM", &stream, "g", "@free", "0", entry, "RETRYCOUNT", deliveries]);
    }
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    assert_whole(&within(jobs.next()).await.unwrap(), &fields, 2);
    let dead = within(client.admin().dead_letters("t", Letters::all())).await.unwrap();
    assert_eq!((dead.len(), dead[0].body.to_vec()), (1, json(&fields)));
}

#[tokio::test]
async fn entries_that_share_a_foreign_id_are_not_duplicates() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let mut news = within(client.subscribe("news")).await.unwrap();
    let mut jobs = within(client.topic("t").group("g").dedupe(Duration::from_secs(60)).subscribe()).await.unwrap();
    for fields in [order(1), order(2)] {
        add(&servers[0], "stream:broadcast:news", &fields);
        let heard = within(news.next()).await.unwrap();
        assert_eq!((heard.body(), heard.fields().count()), (&*json(&fields), fields.len()));
        add(&servers[0], &stream("t", 0), &fields);
        let job = within(jobs.next()).await.unwrap();
        assert_whole(&job, &fields, 1);
        within(job.done()).await.unwrap();
    }
}
