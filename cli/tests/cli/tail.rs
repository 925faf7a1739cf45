//! `flota tail` shows messages that stay where they are; `flota topic delete` removes them.

use crate::support::{Redis, Running, require_redis, run, stream_of};

fn at<'a>(servers: &'a [String], args: &[&'a str]) -> Vec<&'a str> {
    args.iter().copied().chain(servers.iter().flat_map(|server| ["--broker", server])).collect()
}

#[test]
fn messages_of_all_brokers_are_shown_and_not_consumed() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    let send = ["send", "t", "--partitions", "2", "--key", "k", "--header", "a=b"];
    run(&at(&addresses, &send), b"old\nolder\n").succeeded();
    let tail = Running::start(&at(&addresses, &["tail", "t", "--json", "-v"]));
    tail.until_said("tailing topic t");
    run(&at(&addresses, &["send", "t"]), b"1\n2\n3\n4\n").succeeded();
    for body in ["1", "2", "3", "4"] {
        tail.until(|message| message["body"] == body);
    }
    tail.signal("TERM");
    assert_eq!(tail.ended().succeeded().json().len(), 4);

    let all = run(&at(&addresses, &["tail", "t", "--from", "start", "--max", "6", "--json"]), b"").succeeded().json();
    assert_eq!((&all[0]["body"], &all[0]["key"], &all[0]["headers"]["a"]), (&"old".into(), &"k".into(), &"b".into()));
    let text = run(&at(&addresses, &["tail", "t", "--from", "start", "--idle", "5"]), b"").succeeded().text();
    assert_eq!(text.lines().count(), 6);
    for server in &servers {
        assert_eq!(server.text(&["XINFO", "GROUPS", &stream_of("t")]), "", "nobody consumes");
    }
}

#[test]
fn topic_delete_removes_all_keys_of_the_topic_and_no_others() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    for topic in ["t", "tt", "t.b"] {
        run(&at(&addresses, &["send", topic, "--partitions", "3"]), b"1\n2\n3\n4\n").succeeded();
        run(&at(&addresses, &["send", topic, "later", "--delay", "3600"]), b"").succeeded();
    }
    let fail = ["consume", "t", "-g", "g", "--exec", "exit 1"];
    let consumer = Running::start(&at(&addresses, &fail));
    consumer.until_said("will be retried");
    let said = run(&at(&addresses, &["topic", "delete", "t", "--yes"]), b"");
    assert!(said.code() == 1 && said.err.contains("is being consumed by") && said.err.contains("--force"), "{said:?}");
    consumer.signal("TERM");
    consumer.ended().succeeded();

    let before: Vec<String> = servers.iter().map(|server| server.text(&["DBSIZE"])).collect();
    let said = run(&at(&addresses, &["topic", "delete", "t"]), b"");
    assert!(said.code() == 2 && said.err.contains("4 messages") && said.err.contains("--yes"), "{said:?}");
    assert_eq!(servers.iter().map(|server| server.text(&["DBSIZE"])).collect::<Vec<_>>(), before);

    run(&at(&addresses, &["topic", "delete", "t", "--yes"]), b"").succeeded();
    for server in &servers {
        let left = server.text(&["KEYS", "*"]);
        let is_its = |key: &&str| key.ends_with(":t") || key.contains(":t:");
        assert_eq!(left.split(' ').find(is_its), None, "{left}");
        assert!(left.contains("stream:topic:tt:p:") && left.contains("stream:topic:t.b:p:"), "{left}");
    }
    let said = run(&at(&addresses, &["topic", "delete", "t", "--yes"]), b"").succeeded();
    assert!(said.text().contains("did not exist"), "{said:?}");
}

#[test]
fn topic_delete_says_that_it_keeps_a_channel() {
    require_redis!();
    let server = Redis::start();
    let addresses = [server.address()];
    run(&at(&addresses, &["publish", "c", "hello"]), b"").succeeded();

    let said = run(&at(&addresses, &["topic", "delete", "c", "--yes"]), b"").succeeded();
    assert!(said.err.contains("DEL stream:broadcast:c"), "{said:?}");
    assert_eq!(server.text(&["XLEN", "stream:broadcast:c"]), "1");
    let said = run(&at(&addresses, &["topic", "delete", "t", "--yes"]), b"").succeeded();
    assert!(!said.err.contains("channel"), "{said:?}");
}
