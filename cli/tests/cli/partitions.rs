//! How many partitions a topic has: who may say so, and how it grows.

use crate::support::{Redis, Running, assert_timing, require_redis, run, stream};

fn at<'a>(servers: &'a [String], args: &[&'a str]) -> Vec<&'a str> {
    args.iter().copied().chain(servers.iter().flat_map(|server| ["--broker", server])).collect()
}

fn lengths(server: &Redis, partitions: u32) -> Vec<u64> {
    (0..partitions).map(|partition| server.count(&["XLEN", &stream("t", partition)])).collect()
}

#[test]
fn a_conflicting_partition_count_is_refused_and_the_error_names_both_counts() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    run(&at(&addresses, &["send", "t", "--partitions", "4"]), b"1\n2\n3\n4\n5\n6\n7\n8\n").succeeded();
    let stored = || servers.each_ref().map(|server| lengths(server, 8));
    let assert_each_partition_has = |share: u64| {
        let stored = stored();
        assert_eq!(stored.iter().flat_map(|lengths| &lengths[..4]).sum::<u64>(), 8 * share, "{stored:?}");
        assert!(stored.iter().all(|lengths| lengths[4..] == [0; 4]), "{stored:?}");
        // Routing skips a broker with late confirmations.
        assert_timing!(stored.iter().all(|lengths| lengths[..4] == [share; 4]), "{stored:?}");
    };
    assert_each_partition_has(1);
    // A producer that declares no count uses that of the topic.
    run(&at(&addresses, &["send", "t"]), b"1\n2\n3\n4\n5\n6\n7\n8\n").succeeded();
    assert_each_partition_has(2);
    for server in &servers {
        let expected: Vec<u64> = lengths(server, 4).iter().map(|length| length + 1).collect();
        run(&["send", "t", "--broker", &server.address()], b"1\n2\n3\n4\n").succeeded();
        assert_eq!(lengths(server, 4), expected);
    }
    let before = stored();
    for number in ["8", "2"] {
        let said = run(&at(&addresses, &["send", "t", "hello", "--partitions", number]), b"");
        assert_eq!(said.code(), 1, "{said:?}");
        let both =
            ["has 4 partitions", &format!("this service declares {number}")].iter().all(|what| said.err.contains(what));
        assert!(both, "{said:?}");
    }
    assert_eq!(stored(), before, "nothing was stored");
}

#[test]
fn grow_starts_from_the_current_partition_count() {
    require_redis!();
    let redis = Redis::start();
    let servers = [redis.address()];
    let grow = |topic, to| run(&at(&servers, &["topic", "grow", topic, to]), b"").succeeded().text();
    run(&at(&servers, &["send", "t", "x"]), b"").succeeded();
    assert_eq!(grow("t", "1"), "topic t already has 1 partition\n");
    assert!(grow("t", "2").contains("from 1 to 2"));
    assert!(grow("unknown", "4").contains("created topic unknown with 4 partitions"));
}

#[test]
fn a_topic_grows_while_it_is_consumed_and_cannot_shrink() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    run(&at(&addresses, &["send", "t", "--partitions", "2"]), b"1\n2\n3\n4\n").succeeded();
    let consumer = Running::start(&at(&addresses, &["consume", "t", "-g", "g", "--json"]));
    for body in ["1", "2", "3", "4"] {
        consumer.until(|message| message["body"] == body);
    }

    let grown = run(&at(&addresses, &["topic", "grow", "t", "6", "--json"]), b"").succeeded().json();
    assert_eq!((&grown[0]["from"], &grown[0]["to"]), (&2.into(), &6.into()), "{grown:?}");
    assert_eq!(grown[0]["brokers"].as_array().map(Vec::len), Some(2), "{grown:?}");
    for server in &servers {
        assert_eq!(server.text(&["HMGET", "streaming:mq:topic:t:meta", "partitions", "version"]), "6 2");
    }
    // The group has its place in the new streams before anybody reads them.
    let groups = servers[0].text(&["XINFO", "GROUPS", "stream:topic:t:p:5"]);
    assert!(groups.contains("name g"), "{groups}");

    let bodies: Vec<String> = (10..22).map(|n| n.to_string()).collect();
    run(&at(&addresses, &["send", "t"]), format!("{}\n", bodies.join("\n")).as_bytes()).succeeded();
    for server in &servers {
        assert_timing!(lengths(server, 6)[2..] == [1; 4], "{:?}", lengths(server, 6));
    }
    for body in &bodies {
        consumer.until(|message| message["body"] == body.as_str());
    }
    for address in &addresses {
        run(&["send", "t", "--broker", address], &b"each\n".repeat(6)).succeeded();
        for partition in 0..6 {
            consumer.until(|it| it["body"] == "each" && it["broker"] == **address && it["partition"] == partition);
        }
    }
    // A producer that still declares the old count is accepted.
    run(&at(&addresses, &["send", "t", "late", "--partitions", "2"]), b"").succeeded();

    let said = run(&at(&addresses, &["topic", "grow", "t", "4"]), b"");
    assert_eq!(said.code(), 1, "{said:?}");
    assert!(said.err.contains("has 6 partitions") && said.err.contains("cannot shrink to 4"), "{said:?}");
}
