//! Taking a broker out for good, and what is kept of a topic.

use crate::support::{Redis, Running, assert_timing, create_group, require_redis, run, stream_of};

fn at<'a>(servers: &'a [String], args: &[&'a str]) -> Vec<&'a str> {
    args.iter().copied().chain(servers.iter().flat_map(|server| ["--broker", server])).collect()
}

#[test]
fn drain_reports_unconsumed_messages_moves_them_on_request_and_ends_when_empty() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    let leaves = addresses[0].clone();
    let bodies: Vec<String> = (0..20).map(|n| n.to_string()).collect();
    create_group(&servers.each_ref(), "t", "idle");
    run(&at(&addresses, &["send", "t"]), format!("{}\n", bodies.join("\n")).as_bytes()).succeeded();
    run(&at(&addresses, &["send", "t", "later", "--delay", "3600"]), b"").succeeded();
    let share = servers[0].count(&["XLEN", &stream_of("t")]);
    assert_timing!(share == 10, "{share}");
    let watcher = Running::start(&at(&addresses, &["watch", "--json"]));

    let stuck = run(&at(&addresses, &["drain", &leaves, "--json"]), b"");
    assert_eq!(stuck.code(), 1, "{stuck:?}");
    assert!(stuck.err.contains("not_empty") && stuck.err.contains("--move"), "{stuck:?}");
    let last = stuck.json().pop().unwrap_or_default();
    assert_eq!((&last["event"], &last["left"][0]["messages"]), (&"stuck".into(), &share.into()), "{last}");
    watcher.until(|change| change["reason"] == "draining" && change["address"] == leaves.as_str());
    let topics = run(&at(&addresses, &["topics", "t"]), b"").succeeded().text();
    assert!(topics.contains(&format!("{leaves} (draining)")), "{topics}");

    let empty = run(&at(&addresses, &["drain", &leaves, "--move"]), b"").succeeded().text();
    assert!(empty.contains("is empty"), "{empty}");
    let only = [addresses[1].clone()];
    let consumer = Running::start(&at(&only, &["consume", "t", "-g", "idle", "--json"]));
    for body in &bodies {
        consumer.until(|message| message["body"] == body.as_str());
    }
    assert!(run(&at(&only, &["topics", "t", "--json"]), b"").succeeded().json()[0]["scheduled"] == 1);

    let back = run(&at(&addresses, &["drain", &leaves, "--cancel"]), b"").succeeded().text();
    assert!(back.contains("no longer draining"), "{back}");
    watcher.until(|change| change["event"] == "ready" && change["address"] == leaves.as_str());
}

#[test]
fn topic_retain_sets_the_retention_on_every_broker() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    for address in &addresses {
        run(&["send", "t", "--broker", address], "x\n".repeat(20).as_bytes()).succeeded();
    }
    let nothing = run(&at(&addresses, &["topic", "retain", "t"]), b"").succeeded().text();
    assert!(nothing.contains("(default)"), "{nothing}");
    let said = run(&at(&addresses, &["topic", "retain", "t", "--max-len", "5", "--json"]), b"").succeeded().json();
    assert_eq!((&said[0]["removed"], &said[0]["dropped"]), (&30.into(), &0.into()), "{said:?}");
    for server in &servers {
        assert_eq!(server.text(&["XLEN", &stream_of("t")]), "5");
    }
    let rule = run(&at(&addresses, &["topic", "retain", "t"]), b"").succeeded().text();
    assert_eq!(rule.matches("handled or not, at most 5 messages per partition").count(), 2, "{rule}");
}
