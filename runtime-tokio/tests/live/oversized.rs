//! Entries with thousands of fields or very large bodies, on real servers.

use std::time::Duration;

use flota_core::script::Script;
use flota_tokio::op::Settled;

use crate::support::{Redis, client_of, eventually, require_redis, stream, within};

const FIELDS: usize = 5_000;
const DEAD_LETTERS: &str = "stream:topic:t:dlq";

/// Adds an entry whose body comes after all other fields.
fn add_wide(server: &Redis) {
    let (stream, names) = (stream("t", 0), (0..FIELDS).map(|n| format!("f{n}")).collect::<Vec<_>>());
    let fields = names.iter().flat_map(|name| [name, "VALUE"]).chain(["payload", "wide"]);
    server.ask(&["XADD", &stream, "*"].into_iter().chain(fields).collect::<Vec<_>>());
}

/// Leaves all entries pending with a consumer that is gone.
fn abandon(server: &Redis) {
    server.ask(&["XGROUP", "CREATE", &stream("t", 0), "g", "0"]);
    server.ask(&["XREADGROUP", "GROUP", "g", "@free", "STREAMS", &stream("t", 0), ">"]);
}

fn values_in_dead_letters(server: &Redis) -> usize {
    server.ask(&["XRANGE", DEAD_LETTERS, "-", "+"]).concat().matches("VALUE").count()
}

#[tokio::test]
async fn a_wide_entry_is_retried_and_dead_lettered_with_all_its_values() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    for retries in [0, 2] {
        add_wide(&servers[0]);
        for _ in 0..retries {
            within(within(jobs.next()).await.unwrap().retry_after("no", Duration::ZERO)).await.unwrap();
        }
        let job = within(jobs.next()).await.unwrap();
        assert_eq!((job.body(), job.attempt()), (&b"wide"[..], retries + 1));
        assert_eq!(within(job.reject("no")).await, Ok(Settled::Ok));
    }
    assert_eq!(values_in_dead_letters(&servers[0]), 2 * FIELDS);
}

#[tokio::test]
async fn a_wide_poison_entry_does_not_block_claims() {
    require_redis!();
    let servers = [Redis::start()];
    add_wide(&servers[0]);
    abandon(&servers[0]);
    let client = client_of(&servers).await;
    let _jobs = within(client.topic("t").group("g").max_deliveries(1).subscribe()).await.unwrap();
    eventually(|| values_in_dead_letters(&servers[0]), |values| *values == FIELDS).await;
}

#[tokio::test]
async fn a_wide_retry_stored_by_an_earlier_version_is_delivered() {
    require_redis!();
    let servers = [Redis::start()];
    let pack = "local f = { 'payload', 'wide' } for i = 3, 10000 do f[i] = 'f' .. i end \
                return redis.call('HSET', KEYS[1], '0:1-1', cmsgpack.pack(f))";
    servers[0].count(&["EVAL", pack, "1", "streaming:mq:retry:t:g:0:body"]);
    servers[0].count(&["ZADD", "streaming:mq:retry:t:g:0", "1", "0:1-1"]);
    servers[0].count(&["ZADD", "streaming:mq:retry:t:g", "1", "0"]);
    let client = client_of(&servers).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"wide");
}

#[test]
fn claims_are_paged_by_bytes() {
    require_redis!();
    let (server, stream) = (Redis::start(), stream("t", 0));
    server.ask(&["XADD", &stream, "1-1", "payload", &"x".repeat(9 << 20)]);
    server.ask(&["XADD", &stream, "2-1", "payload", "small"]);
    abandon(&server);
    let claim = |cursor| {
        let call = ["EVAL", Script::Claim.text(), "3", &stream, DEAD_LETTERS, "owners"];
        server.ask(&[&call[..], &["g", "me", "0", "", "@free", "0", cursor, "100", "5", "2", "1", ""]].concat())
    };
    assert_eq!(claim("-")[..2], ["(1-1", "1-1"]);
    assert_eq!(claim("(1-1"), ["", "2-1", "2", "payload", "small"]);
}
