//! `flota dlq` and `flota topics`.

use serde_json::Value;

use crate::support::{Redis, Running, Said, announce_for_discovery, eventually, flota, require_redis, run, stream_of};

fn at<'a>(redis: &'a str, args: &[&'a str]) -> Vec<&'a str> {
    [args, &["--broker", redis]].concat()
}

/// This many dead letters of one group, and nothing else.
fn bury(redis: &Redis, bodies: &[u8], count: usize) {
    let address = redis.address();
    run(&at(&address, &["send", "t"]), bodies).succeeded();
    let consume = ["consume", "t", "-g", "g", "--max-deliveries", "1", "--exec", "echo too bad >&2; exit 4"];
    let consumer = Running::start(&at(&address, &consume));
    eventually(|| redis.text(&["XLEN", "stream:topic:t:dlq"]), |dead| *dead == count.to_string());
    consumer.signal("TERM");
    consumer.ended().succeeded();
}

fn list(redis: &Redis) -> Vec<Value> {
    run(&at(&redis.address(), &["dlq", "list", "t", "--json"]), b"").succeeded().json()
}

#[test]
fn dead_letters_are_listed_shown_replayed_and_dropped_by_id() {
    require_redis!();
    let redis = Redis::start();
    let address = redis.address();
    bury(&redis, b"one\ntwo\n\xff\n", 3);

    let letters = list(&redis);
    assert_eq!(letters.len(), 3);
    let [one, two, three] = &letters[..] else { unreachable!() };
    assert_eq!((&one["body"], &three["body"]), (&"one".into(), &serde_json::json!({"base64": "/w=="})));
    assert_eq!(
        (&one["group"], &one["broker"], &one["reason"]),
        (&"g".into(), &address.clone().into(), &"exit status 4: too bad".into())
    );
    assert_eq!([&one["partition"], &one["deliveries"], &one["attempts"]], [0, 1, 1]);
    assert!(one["first_ms"].as_u64().unwrap() <= one["dead_ms"].as_u64().unwrap(), "{one}");
    let id = |letter: &Value| letter["id"].as_str().unwrap().to_string();

    let said = run(&at(&address, &["dlq", "show", "t", &id(two)]), b"").succeeded().text();
    assert!(said.contains("exit status 4: too bad") && said.contains("\ntwo\n") && !said.contains("\none\n"), "{said}");
    assert!(run(&at(&address, &["dlq", "list", "t"]), b"").succeeded().text().contains(&id(one)));

    let said = run(&at(&address, &["dlq", "replay", "t", &id(one), "--json"]), b"").succeeded();
    assert_eq!(said.json()[0], serde_json::json!({"replayed": 1, "gone": 0, "unknown": []}));
    let said = run(&at(&address, &["consume", "t", "-g", "g", "--max", "1", "--json"]), b"").succeeded();
    assert_eq!((&said.json()[0]["body"], &said.json()[0]["id"]), (&one["body"], &one["id"]));

    let said = run(&at(&address, &["dlq", "drop", "t", &id(two), &id(one), "--json"]), b"");
    assert_eq!(said.json()[0], serde_json::json!({"dropped": 1, "gone": 0, "unknown": [id(one)]}));
    assert!(said.code() == 1 && said.err.contains("not_found"), "{said:?}");
    run(&at(&address, &["dlq", "drop", "t", "--all"]), b"").succeeded();
    assert_eq!(list(&redis), [Value::Null; 0]);
}

#[test]
fn concurrent_replays_enqueue_a_dead_letter_once() {
    require_redis!();
    let redis = Redis::start();
    let address = redis.address();
    let lines: String = (0..500).map(|n| format!("{n}\n")).collect();
    bury(&redis, lines.as_bytes(), 500);
    let again = format!("{}:retry:g", stream_of("t"));
    let before: u64 = redis.text(&["XLEN", &again]).parse().unwrap();
    let replay = || {
        let mut command = flota(&at(&address, &["dlq", "replay", "t", "--all", "--json"]));
        command.stdout(std::process::Stdio::piped()).spawn().unwrap()
    };
    let (first, second) = (replay(), replay());
    let replayed: u64 = [first, second]
        .map(|child| {
            let output = child.wait_with_output().unwrap();
            let said = Said { status: output.status, out: output.stdout, err: String::new() }.succeeded();
            said.json()[0]["replayed"].as_u64().unwrap()
        })
        .iter()
        .sum();
    assert_eq!(replayed, 500);
    assert_eq!(redis.text(&["XLEN", "stream:topic:t:dlq"]), "0");
    let after: u64 = redis.text(&["XLEN", &again]).parse().unwrap();
    assert_eq!(after - before, 500);
    let said = run(&at(&address, &["send", "t", "later", "--delay", "3600"]), b"").succeeded();
    assert!(said.text().contains("sent 1 message"), "{said:?}");
    let said = run(&at(&address, &["topics", "t", "--json"]), b"").succeeded();
    assert_eq!(said.json()[0]["scheduled"], 1);
}

#[test]
fn topics_are_counted_per_broker_and_in_total() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    let both = ["--broker", &addresses[0], "--broker", &addresses[1]];
    let topics = |more: &[&str]| run(&[&["topics"], more, &both[..]].concat(), b"").succeeded();
    assert_eq!(topics(&["--json"]).text(), "");

    for address in &addresses {
        run(&at(address, &["send", "t", "--partitions", "2"]), "x\n".repeat(20).as_bytes()).succeeded();
        run(&at(address, &["consume", "t", "-g", "g", "--max", "5"]), b"").succeeded();
    }
    run(&at(&addresses[0], &["send", "other", "x"]), b"").succeeded();
    let all = topics(&["--json"]).json();
    assert_eq!(all.iter().map(|topic| topic["topic"].as_str().unwrap()).collect::<Vec<_>>(), ["other", "t"]);
    let one = &topics(&["t", "--json"]).json()[0];
    assert_eq!((&one["length"], &one["pending"]), (&all[1]["length"], &all[1]["pending"]));
    assert_eq!([&one["length"], &one["dead"], &one["scheduled"]], [40, 0, 0]);
    // What was read and given back is pending until somebody takes it.
    assert_eq!(one["pending"].as_u64().unwrap() + one["lag"].as_u64().unwrap(), 30, "{one}");
    let brokers = one["brokers"].as_array().unwrap();
    assert_eq!(brokers.len(), 2);
    let partitions: Vec<&Value> = brokers.iter().flat_map(|broker| broker["partitions"].as_array().unwrap()).collect();
    assert_eq!(partitions.len(), 4);
    assert_eq!(partitions.iter().map(|partition| partition["length"].as_u64().unwrap()).sum::<u64>(), 40);
    let groups: Vec<&Value> = partitions.iter().flat_map(|partition| partition["groups"].as_array().unwrap()).collect();
    for what in ["lag", "pending"] {
        assert_eq!(groups.iter().map(|group| group[what].as_u64().unwrap()).sum::<u64>(), one[what], "{one}");
    }
    assert!(groups.iter().all(|group| group["group"] == "g" && group["oldest_ms"].is_u64()), "{one}");

    let text = topics(&["t"]).text();
    assert!(text.starts_with("TOPIC") && text.contains(&addresses[0]) && text.contains(&addresses[1]), "{text}");
}

#[test]
fn topics_also_lists_channels_and_list_queues() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    for address in servers.each_ref().map(Redis::address) {
        run(&at(&address, &["send", "same", "x"]), b"").succeeded();
        run(&at(&address, &["publish", "same"]), b"1\n2\n").succeeded();
        run(&at(&address, &["publish", "news"]), b"1\n2\n3\n").succeeded();
        run(&at(&address, &["push", "mail:client"]), b"1\n2\n").succeeded();
        run(&at(&address, &["push", "mail:client", "later", "--delay", "3600"]), b"").succeeded();
    }
    let brokers = servers.each_ref().map(Redis::address);
    let topics = |more: &[&str]| {
        run(&[&["topics", "--json", "--broker", &brokers[0], "--broker", &brokers[1]], more].concat(), b"").succeeded()
    };
    let told = |topic: &Value| {
        let what = ["topic", "kind", "length", "lag", "scheduled"].map(|field| topic[field].to_string());
        what.join(" ").replace('"', "")
    };
    let all: Vec<String> = topics(&[]).json().iter().map(told).collect();
    assert_eq!(all, ["same topic 2 0 0", "news channel 6 0 0", "same channel 4 0 0", "mail:client queue 4 4 2"]);
    let one = |name: &str| topics(&[name]).json().iter().map(told).collect::<Vec<_>>();
    assert_eq!(one("same"), ["same topic 2 0 0"], "a name means the topic");
    assert_eq!(one("news"), ["news channel 6 0 0"]);
    assert_eq!(one("mail:client"), ["mail:client queue 4 4 2"]);
    assert_eq!(one("mail"), [""; 0]);
}

#[test]
fn an_unreachable_broker_is_named() {
    require_redis!();
    let redis = Redis::start();
    let closed = format!("127.0.0.1:{}", crate::support::free_tcp_port());
    let said = run(&at(&redis.address(), &["topics", "--broker", &closed]), b"").succeeded();
    assert!(said.err.contains(&format!("skipping unavailable broker {closed}: refused")), "{said:?}");
    let said = run(&at(&redis.address(), &["topics", "--json", "--broker", &closed]), b"").succeeded();
    let line: Value = serde_json::from_str(&said.err).expect("one object");
    assert_eq!(line["log"]["level"], "warn");
    assert!(
        line["log"]["message"].as_str().unwrap().starts_with(&format!("skipping unavailable broker {closed}: ")),
        "{line}"
    );
    let said = run(&["topics", "--broker", &closed, "--wait", "0.5", "--json"], b"");
    assert!(said.code() == 1 && said.err.contains("no_broker"), "{said:?}");
}

#[test]
fn announced_brokers_are_waited_for() {
    require_redis!();
    let port = crate::support::free_udp_port();
    let servers = [Redis::start(), Redis::start(), Redis::start()];
    let _announcers = servers.each_ref().map(|redis| {
        run(&at(&redis.address(), &["send", "t", "x"]), b"").succeeded();
        announce_for_discovery(redis, &crate::support::broadcast_address(port))
    });
    let said = run(&["topics", "t", "--json", "--discover", &crate::support::broadcast_address(port)], b"").succeeded();
    assert_eq!((&said.json()[0]["length"], said.json()[0]["brokers"].as_array().unwrap().len()), (&3.into(), 3));
}

/// Dead letters as consumers leave them: number `n` is of group `a` or `b` in turn, and of partition `n mod 4`.
fn lay(redis: &Redis, count: usize) {
    let script = "for n = 0, ARGV[1] - 1 do redis.call('XADD', KEYS[1], '*', 'payload', n, 'id', 'm' .. n, 'key', 'k' .. n, \
                  'h:n', n, 'dead-group', n % 2 == 0 and 'a' or 'b', 'dead-partition', n % 4, 'dead-origin', '5-' .. n, \
                  'dead-reason', n % 10 == 0 and 'it timed out' or 'no', 'dead-attempts', 5, 'dead-deliveries', 5) end";
    assert_eq!(redis.text(&["EVAL", script, "1", "stream:topic:t:dlq", &count.to_string()]), "");
}

#[test]
fn filters_select_the_dead_letters_to_list_replay_and_drop() {
    require_redis!();
    let redis = Redis::start();
    let address = redis.address();
    lay(&redis, 40);
    let listed = |filter: &[&str]| {
        let said = run(&at(&address, &[&["dlq", "list", "t", "--json"], filter].concat()), b"").succeeded();
        said.json().iter().map(|letter| letter["body"].as_str().unwrap().parse().unwrap()).collect::<Vec<u32>>()
    };
    assert_eq!(listed(&["--group", "b", "--partition", "1"]), (0..10).map(|n| 4 * n + 1).collect::<Vec<_>>());
    assert_eq!(listed(&["--reason", "timed"]), [0, 10, 20, 30]);
    assert_eq!(listed(&["--since", "1h"]).len(), 40);
    assert_eq!(listed(&["--before", "1h"]), [0; 0]);
    assert_eq!(listed(&["--since", "2020-01-01", "--before", "2021-01-01T00:00:00Z"]), [0; 0]);

    let shown = run(&at(&address, &["dlq", "show", "t", "m7", "--json"]), b"").succeeded().json();
    assert_eq!((&shown[0]["key"], &shown[0]["headers"]), (&"k7".into(), &serde_json::json!({"n": "7"})));
    let shown = run(&at(&address, &["dlq", "show", "t", "m7"]), b"").succeeded().text();
    assert!(shown.contains("key        k7\n") && shown.contains("header     n=7\n"), "{shown}");

    let said = run(&at(&address, &["dlq", "replay", "t", "--reason", "timed", "--partition", "2", "--json"]), b"");
    assert_eq!(said.succeeded().json()[0]["replayed"], 2);
    assert_eq!(redis.text(&["XLEN", "stream:topic:t:p:2:retry:a"]), "2");
    let said = run(&at(&address, &["dlq", "drop", "t", "--group", "a", "--json"]), b"").succeeded();
    assert_eq!(said.json()[0]["dropped"], 18);
    assert_eq!(listed(&[]), (0..20).map(|n| 2 * n + 1).collect::<Vec<_>>());
    // An id that is there, but not of that group.
    let said = run(&at(&address, &["dlq", "drop", "t", "m1", "--group", "a"]), b"");
    assert!(said.code() == 1 && said.err.contains("m1"), "{said:?}");
}

#[test]
fn a_replay_that_is_killed_loses_and_doubles_nothing() {
    require_redis!();
    const COUNT: usize = 5_000;
    let redis = Redis::start();
    let address = redis.address();
    lay(&redis, COUNT);
    let retries = ["0:retry:a", "1:retry:b", "2:retry:a", "3:retry:b"].map(|rest| format!("stream:topic:t:p:{rest}"));
    let length = |key: &str| redis.text(&["XLEN", key]).parse::<usize>().unwrap();
    let back = || retries.iter().map(|key| length(key)).sum::<usize>();

    // At this rate, the signal has 45 s to arrive.
    let replay = Running::start(&at(&address, &["dlq", "replay", "t", "--all", "--rate", "100"]));
    eventually(back, |back| *back > COUNT / 10);
    replay.signal("KILL");
    assert!(!replay.ended().status.success());
    // The server may still be running the commands of the killed process.
    eventually(|| redis.info("clients", "connected_clients"), |clients| *clients == 1);
    let left = length("stream:topic:t:dlq");
    assert!(left > 0 && back() + left == COUNT, "{} and {left}", back());

    let said = run(&at(&address, &["dlq", "replay", "t", "--all", "--json"]), b"").succeeded();
    assert_eq!(said.json()[0]["replayed"], left);
    assert_eq!((back(), length("stream:topic:t:dlq")), (COUNT, 0));
    let distinct = "local seen, count = {}, 0 for _, k in ipairs(KEYS) do for _, e in ipairs(redis.call('XRANGE', k, '-', '+')) do \
                    for i = 1, #e[2], 2 do if e[2][i] == 'id' and not seen[e[2][i + 1]] then seen[e[2][i + 1]] = true; \
                    count = count + 1 end end end end return count";
    let keys = retries.each_ref().map(String::as_str);
    assert_eq!(redis.text(&[&["EVAL", distinct, "4"], &keys[..]].concat()), COUNT.to_string());
}

#[test]
fn a_replay_keeps_to_its_rate() {
    require_redis!();
    let redis = Redis::start();
    lay(&redis, 60);
    let begun = std::time::Instant::now();
    let said = run(&at(&redis.address(), &["dlq", "replay", "t", "--all", "--rate", "40", "--json"]), b"").succeeded();
    assert_eq!(said.json()[0]["replayed"], 60);
    // The last ones need not be waited for.
    assert!(begun.elapsed().as_millis() >= 1_400, "{:?}", begun.elapsed());
}

#[test]
fn output_that_missed_a_broker_is_marked() {
    require_redis!();
    let redis = Redis::start();
    let stopped = Redis::start().address();
    redis.text(&["XGROUP", "CREATE", "stream:topic:t:p:0", "g", "0", "MKSTREAM"]);
    redis.text(&["XADD", "stream:topic:t:dlq", "*", "payload", "x"]);
    let flota = |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["--broker", &stopped]).collect();
        run(&at(&redis.address(), &words), b"")
    };
    for read in ["topics t", "groups t"] {
        assert_eq!(flota(&format!("{read} --json")).json()[0]["lag_is_lower_bound"], true);
        assert!(flota(read).text().contains("0+"));
    }
    assert_eq!(flota("tail t --idle 0.1").code(), 1);
    let succeed = ["topics", "groups t", "dlq list t", "groups pause t g", "topic grow t 2", "topic retain t --acked"];
    let fail = ["dlq replay t --all", "dlq drop t --all", "clear q --yes", "topic delete t --yes"];
    for command in succeed.into_iter().chain(fail) {
        let (json, human, code) =
            (flota(&format!("{command} --json")), flota(command), i32::from(fail.contains(&command)));
        assert_eq!((json.code(), human.code()), (code, code), "{command}: {json:?}");
        let line = &json.json()[0];
        assert!(line["partial"] == true && line["unavailable"][0]["address"] == stopped, "{command}: {line}");
        assert!((human.text() + &human.err).contains("partial "), "{command}: {human:?}");
    }
}
