//! Stopping an announcer: `--drain-on-stop`, the return to service, and the report of messages that stay.

mod records;
mod targets;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::support::{
    Folder, Redis, Running, Said, broadcast_address, create_group, eventually, flota, free_tcp_port, free_udp_port,
    require_redis, run, stream_of,
};

const MARK: &str = "streaming:mq:draining";
/// A drain that has moved everything waits for producers to notice the mark, and logs nothing meanwhile.
const SILENT_DRAIN: Duration = Duration::from_secs(30);

/// Announcers on one UDP port, and a watcher that sees them.
struct Network {
    to: String,
    watcher: Running,
}

impl Network {
    fn new() -> Self {
        let port = free_udp_port();
        let to = broadcast_address(port);
        Self { watcher: Running::watching(flota(&["watch", "--json", "--discover", &to]), port), to }
    }

    fn announce(&self, server: &Redis, flags: &[&str]) -> Running {
        let address = server.address();
        let announcer = Running::start(
            &[&["announce", "--redis", &address, "--advertise", &address, "--to", &self.to], flags].concat(),
        );
        self.wait_for("announced", server);
        announcer
    }

    fn announce_with_drain(&self, server: &Redis, limit: &str) -> Running {
        self.announce(server, &["--drain-on-stop", limit, "--discover", &self.to])
    }

    fn wait_for(&self, event: &str, server: &Redis) {
        self.watcher.until(|change| change["event"] == event && change["address"] == server.address().as_str());
    }

    /// Waits for the announcer to exit, and for the watcher to hear its `down`.
    fn drained(&self, server: &Redis, announcer: Running) -> Said {
        let said = announcer.ended_after(SILENT_DRAIN);
        self.wait_for("withdrawn", server);
        said
    }
}

/// Starts an announcer and sends it SIGTERM. An unmarked server gets an old mark, so that the drain waits for no producer.
fn start_drain(server: &Redis, targets: &[&Redis], limit: &str) -> Running {
    server.ask(&["SET", MARK, "1", "NX"]);
    let targets: Vec<String> = targets.iter().map(|target| target.address()).collect();
    let announcer = Network::new().announce(server, &["--drain-on-stop", limit, "--broker", &targets.join(",")]);
    announcer.signal("TERM");
    announcer
}

fn on(server: &str, args: &[&str], input: &str) -> Said {
    run(&[args, &["--broker", server]].concat(), input.as_bytes()).succeeded()
}

fn numbered(prefix: &str, count: usize) -> String {
    (0..count).map(|n| format!("{prefix}{n}\n")).collect()
}

fn distinct(text: &str) -> BTreeSet<String> {
    text.lines().map(String::from).collect()
}

fn topic(server: &str, name: &str) -> Value {
    on(server, &["topics", name, "--json"], "").json().remove(0)
}

/// Stores 30 messages in backlog, 7 scheduled messages, 5 dead letters and 11 list messages.
fn fill(server: &str) {
    on(server, &["send", "t"], &numbered("dead", 5));
    on(server, &["consume", "t", "-g", "g", "--max", "5", "--max-deliveries", "1", "--exec", "false"], "");
    on(server, &["send", "t"], &numbered("m", 30));
    on(server, &["send", "t", "--delay", "1h"], &numbered("later", 7));
    on(server, &["push", "mail"], &numbered("", 11));
}

fn assert_filled(server: &str) {
    let report = topic(server, "t");
    assert_eq!([&report["lag"], &report["scheduled"], &report["dead"]], [30, 7, 5], "{report}");
    let bodies = on(server, &["consume", "t", "-g", "g", "--max", "30"], "").text();
    assert_eq!(distinct(&bodies), distinct(&numbered("m", 30)));
    assert_eq!(on(server, &["pop", "mail", "--max", "11"], "").text().lines().count(), 11);
}

const FILLED: &str = "53 messages (30 in backlog or in flight, 7 scheduled, 5 dead-lettered, 11 in list queues)";

#[test]
fn sigterm_moves_every_kind_of_message_and_a_restart_returns_the_broker_to_service() {
    require_redis!();
    let (network, volume, port) = (Network::new(), Folder::new(), free_tcp_port());
    let settings = ["--dir", volume.path().to_str().unwrap(), "--appendonly", "yes", "--appendfsync", "always"];
    let from_volume = || Redis::on_port(port, &settings);
    let (leaving, staying) = (from_volume(), Redis::start());
    fill(&leaving.address());
    let announcer = network.announce_with_drain(&leaving, "1h");
    let _other = network.announce(&staying, &[]);

    announcer.signal("TERM");
    announcer.until_said("draining");
    announcer.signal("TERM");
    let said = network.drained(&leaving, announcer).succeeded();
    assert!(said.err.contains("is empty (53 messages moved)"), "{said:?}");
    assert_filled(&staying.address());

    drop(leaving);
    let restarted = from_volume();
    assert_eq!(restarted.text(&["EXISTS", MARK]), "1");
    let announcer = network.announce(&restarted, &[]);
    announcer.until_said("back in service");
    on(&restarted.address(), &["send", "new", "x"], "");
    assert_eq!(restarted.text(&["XLEN", &stream_of("new")]), "1");
}

#[test]
fn brokers_that_stop_together_move_everything_to_the_one_that_stays() {
    require_redis!();
    let (network, staying) = (Network::new(), Redis::start());
    let servers = [Redis::start(), Redis::start(), Redis::start()];
    create_group(&[&staying], "t", "g");
    let mut sent = String::new();
    for (server, prefix) in servers.iter().zip(["a", "b", "c"]) {
        create_group(&[server], "t", "g");
        on(&server.address(), &["send", "t", "--key", prefix], &numbered(prefix, 3_000));
        sent += &numbered(prefix, 3_000);
    }
    let announcers = servers.each_ref().map(|server| network.announce_with_drain(server, "1h"));
    let _other = network.announce(&staying, &[]);

    // The first has started to move messages to the others when they stop.
    announcers[0].signal("TERM");
    eventually(|| topic(&servers[0].address(), "t"), |report| report["lag"] != 3_000);
    announcers[1..].iter().for_each(|announcer| announcer.signal("TERM"));
    for (server, announcer) in servers.iter().zip(announcers) {
        network.drained(server, announcer).succeeded();
    }
    drop(servers);
    let backlog = topic(&staying.address(), "t")["lag"].to_string();
    let consumer = Running::start(&["consume", "t", "-g", "g", "--max", &backlog, "--broker", &staying.address()]);
    let received = consumer.ended().succeeded().text();
    assert_eq!(distinct(&received), distinct(&sent));
    for key in ["a", "b", "c"] {
        let numbers = received.lines().filter_map(|line| line.strip_prefix(key)?.parse::<u32>().ok());
        assert!(numbers.is_sorted(), "key {key} is out of order");
    }
}

#[test]
fn the_last_brokers_keep_their_messages_and_say_how_many() {
    require_redis!();
    let (network, server) = (Network::new(), Redis::start());
    fill(&server.address());
    let announcer = network.announce_with_drain(&server, "1h");
    announcer.signal("TERM");
    let said = announcer.ended();
    assert_eq!(said.code(), 1, "{said:?}");
    assert!(said.err.contains(FILLED) && said.err.contains("last broker"), "{said:?}");

    // The mark of the stopped broker keeps the next one from moving messages to it.
    let next = Redis::start();
    on(&next.address(), &["send", "t", "x"], "");
    let announcer = network.announce(&next, &["--drain-on-stop", "1h", "--broker", &server.address()]);
    announcer.signal("TERM");
    let said = announcer.ended();
    assert_eq!(said.code(), 1, "{said:?}");
    assert!(said.err.contains("stops with 1 message ") && said.err.contains("is stopping or draining"), "{said:?}");
    assert_filled(&server.address());
}

#[test]
fn messages_of_stuck_consumers_are_moved_before_the_time_limit() {
    require_redis!();
    let (network, leaving, staying) = (Network::new(), Redis::start(), Redis::start());
    let address = leaving.address();
    on(&address, &["send", "t"], &numbered("m", 500));
    on(&address, &["push", "mail"], &numbered("", 500));
    on(&address, &["push", "mail", "0", "--delay", "1h"], "");
    let stuck = ["consume", "t", "-g", "g", "--exec", "sleep 3600", "--handler-timeout", "1h", "--broker", &address];
    let consumer = Running::start(&stuck);
    // A list consumer that holds one message, and takes no more.
    let mut list_consumer = TcpStream::connect(leaving.address).unwrap();
    let take = "CLIENT SETNAME imq:mail:reader:1\r\nLMOVE imq:mail imq:mail:worker:1:99999999999999 RIGHT LEFT\r\n";
    list_consumer.write_all(take.as_bytes()).unwrap();
    eventually(|| leaving.text(&["LLEN", "imq:mail"]), |length| length == "499");
    eventually(|| leaving.pending("t", "g"), |pending| *pending > 0);
    // The longest limit that gets the warning. Its last quarter is for the messages in flight.
    let announcer = network.announce(&leaving, &["--drain-on-stop", "19s", "--broker", &staying.address()]);
    announcer.until_said("allow at least 30s");

    announcer.signal("TERM");
    announcer.ended_after(SILENT_DRAIN).succeeded();
    drop((consumer, list_consumer, leaving));
    let received = on(&staying.address(), &["consume", "t", "-g", "g", "--max", "500"], "").text();
    assert_eq!(distinct(&received), distinct(&numbered("m", 500)));
    assert_eq!([["LLEN", "imq:mail"], ["ZCARD", "imq:mail:delayed"]].map(|words| staying.text(&words)), ["500", "1"]);
}

#[test]
fn every_namespace_and_database_is_drained_and_returned_to_service() {
    require_redis!();
    let (network, leaving, staying) = (Network::new(), Redis::start(), Redis::start());
    let spaces = [("0", "shop"), ("0", "shop:prod"), ("3", "shop"), ("5", "")];
    let in_space = |server: &Redis, (database, namespace): (&str, &str), args: &[&str]| {
        let flags: &[&str] = if namespace.is_empty() { &[] } else { &["--namespace", namespace] };
        on(&format!("redis://{}/{database}", server.address()), &[args, flags].concat(), "").text()
    };
    for space in spaces {
        in_space(&leaving, space, &["send", "t", &format!("{space:?}")]);
    }
    leaving.text(&["EVAL", "redis.call('SELECT', 9); redis.call('SET', 'cache', 1)", "0"]);
    // The list names the server itself by another address.
    let list = format!("{},{}", leaving.address().replace("127.0.0.1", "localhost"), staying.address());
    in_space(&leaving, ("0", ""), &["send", "t", "outside the announcer's namespace"]);
    let announcer = network.announce(&leaving, &["--drain-on-stop", "1h", "--broker", &list, "--namespace", "shop"]);
    announcer.signal("TERM");
    let said = announcer.ended_after(SILENT_DRAIN).succeeded();
    assert!(said.err.contains("5 messages moved"), "{said:?}");
    assert!(leaving.text(&["INFO", "keyspace"]).contains("db9:keys=1,"), "another application's database was changed");

    let announcer = network.announce(&leaving, &[]);
    announcer.until_said("back in service");
    for space in spaces {
        assert_eq!(in_space(&staying, space, &["consume", "t", "-g", "g", "--max", "1"]), format!("{space:?}\n"));
        in_space(&leaving, space, &["send", "t", "again"]);
    }
}

#[test]
fn a_namespace_that_the_announcer_may_not_read_does_not_count_as_empty() {
    require_redis!();
    let (network, leaving, staying, folder) = (Network::new(), Redis::start(), Redis::start(), Folder::new());
    for server in [&leaving, &staying] {
        server.text(&["ACL", "SETUSER", "shop", "on", ">pw", "~shop:*", "allchannels", "+@all"]);
    }
    for namespace in ["bank", "shop"] {
        on(&leaving.address(), &["send", "t", "x", "--namespace", namespace], "");
    }
    let password = folder.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    let shop = ["--namespace", "shop", "--user", "shop", "--password-file", password.to_str().unwrap()];
    let announcer =
        network.announce(&leaving, &[&shop[..], &["--drain-on-stop", "12s", "--broker", &staying.address()]].concat());
    announcer.signal("TERM");
    let said = announcer.ended();
    assert!(said.code() == 1 && said.err.contains("an unknown number in namespace bank"), "{said:?}");
    assert_eq!(staying.text(&["XLEN", &format!("shop:{}", stream_of("t"))]), "1", "{said:?}");
    network.announce(&leaving, &shop).until_said("back in service");
}

#[test]
fn the_log_shows_settings_that_have_no_effect() {
    require_redis!();
    let (network, server) = (Network::new(), Redis::start());
    // The server is bound to 127.0.0.1 only.
    let mut command =
        flota(&["announce", "--redis", &server.address(), "--advertise", "127.0.0.2", "--to", &network.to]);
    command.env("FLOTA_DRAIN_ON_STOP", "60s");
    let announcer = Running::of(command);
    announcer.until_said("ignoring FLOTA_DRAIN_ON_STOP");
    announcer.until_said("unsigned, with no drain on SIGTERM");
    announcer.until_said("add it to the server's `bind` setting");

    let locked = Redis::with(&["--requirepass", "pw"]);
    let announcer = Running::start(&["announce", "--redis", &locked.address(), "--to", &network.to]);
    announcer.until_said("check --password-file");
}

#[test]
fn the_groups_and_retention_of_an_idle_topic_outlive_their_broker() {
    require_redis!();
    for is_by_hand in [false, true] {
        let (network, leaving, staying) = (Network::new(), Redis::start(), Redis::start());
        let (from, to) = (leaving.address(), staying.address());
        on(&from, &["send", "t", "x", "--partitions", "4"], "");
        on(&from, &["consume", "t", "-g", "nightly", "--max", "1"], "");
        on(&from, &["topic", "retain", "t", "--max-age", "7d"], "");
        let settings = |server: &Redis| {
            let meta = server.text(&["HMGET", "streaming:mq:topic:t:meta", "partitions", "retention"]);
            (meta, server.text(&["HGETALL", "streaming:mq:topic:t:groups"]))
        };
        // An old mark, so that the drain need not wait for producers to notice it.
        leaving.text(&["SET", MARK, "1"]);
        if is_by_hand {
            on(&from, &["drain", &from, "--broker", &to], "");
        } else {
            let announcer = network.announce(&leaving, &["--drain-on-stop", "1h", "--broker", &to]);
            announcer.signal("TERM");
            let said = announcer.ended().succeeded();
            assert!(said.err.contains("retention keeps 1 processed or moved message"), "{said:?}");
        }
        assert_eq!(settings(&staying), settings(&leaving));
        on(&to, &["send", "t", "y"], "");
        assert_eq!(topic(&to, "t")["lag"], 1, "the group does not get the message");
    }
}

#[test]
fn a_restart_does_not_cancel_an_operators_drain() {
    require_redis!();
    let (network, server, other) = (Network::new(), Redis::start(), Redis::start());
    server.text(&["SET", MARK, "1"]);
    server.text(&["SET", "shop:streaming:mq:store", "x"]);
    let announcer = network.announce(&server, &["--drain-on-stop", "10s", "--broker", &other.address()]);
    announcer.signal("TERM");
    announcer.ended().succeeded();
    network.announce(&server, &[]).until_said("back in service");
    assert_eq!([MARK, &format!("shop:{MARK}")].map(|key| server.text(&["EXISTS", key])), ["1", "0"]);
}

#[test]
fn a_drain_that_cannot_finish_fails_at_the_limit_and_loses_nothing() {
    require_redis!();
    let (network, server, full) = (Network::new(), Redis::start(), Redis::start());
    fill(&server.address());
    full.text(&["CONFIG", "SET", "maxmemory", "1"]);
    let announcer = network.announce(&server, &["--drain-on-stop", "12s", "--broker", &full.address(), "--json"]);
    announcer.signal("TERM");
    let said = announcer.ended();
    let error: Value = serde_json::from_str(said.err.lines().last().unwrap()).unwrap();
    assert_eq!((said.code(), &error["error"]["code"]), (1, &"not_empty".into()), "{said:?}");
    assert!(said.err.contains(FILLED) && said.err.matches("drain_target_failed").count() == 1, "{said:?}");
}

#[test]
fn an_announcer_listens_on_the_port_that_it_announces_to_and_warns_if_it_hears_no_other_broker() {
    require_redis!();
    let (network, server, other) = (Network::new(), Redis::start(), Redis::start());
    let (address, port) = (server.address(), free_udp_port());
    on(&address, &["send", "t", "x"], "");
    let to = format!("localhost:{port}");
    let announcer = Running::start(&[
        "announce",
        "--redis",
        &address,
        "--advertise",
        &address,
        "--to",
        &to,
        "--drain-on-stop",
        "10s",
    ]);
    announcer.until_said(&format!("no other broker has been announced on UDP 0.0.0.0:{port}"));
    let _other = network.announce(&other, &["--to", &broadcast_address(port)]);
    announcer.signal("TERM");
    announcer.ended().succeeded();
    assert_eq!(other.text(&["XLEN", &stream_of("t")]), "1");
}

#[test]
fn no_send_reaches_a_broker_after_its_announcer_has_exited_with_success() {
    require_redis!();
    for (limit, knows_other) in [("1h", false), ("10s", true)] {
        let (network, leaving, staying) = (Network::new(), Redis::start(), Redis::start());
        let (from, to) = (leaving.address(), staying.address());
        let peers = if knows_other { ["--broker", &to] } else { ["--discover", &network.to] };
        let announcer = network.announce(&leaving, &[&["--drain-on-stop", limit][..], &peers].concat());
        create_group(&[&leaving, &staying], "t", "g");
        // A producer trusts its registration for 10 s.
        let (reader, mut input) = std::io::pipe().unwrap();
        let producer = Running::reading(flota(&["send", "t", "--broker", &from, "--broker", &to]), reader);
        input.write_all(numbered("early", 10).as_bytes()).unwrap();
        on(&from, &["consume", "t", "-g", "g", "--max", "10", "--broker", &to], "");

        announcer.signal("TERM");
        announcer.ended_after(SILENT_DRAIN).succeeded();
        let before = staying.count(&["XLEN", &stream_of("t")]);
        input.write_all(numbered("late", 100).as_bytes()).unwrap();
        drop(input);
        producer.ended().succeeded();
        assert_eq!(staying.count(&["XLEN", &stream_of("t")]), before + 100);
    }
}

#[test]
fn an_empty_broker_keeps_its_disk_if_it_cannot_rule_out_producers_or_unknown_groups() {
    require_redis!();
    let (network, server, other) = (Network::new(), Redis::start(), Redis::start());
    let silent = format!("127.0.0.1:{}", free_tcp_port());
    let announcer = network.announce(&server, &["--drain-on-stop", "1h", "--broker", &silent]);
    announcer.signal("TERM");
    let said = network.drained(&server, announcer);
    assert!(said.code() == 1 && said.err.contains("its groups could not be compared"), "{said:?}");

    let server = Redis::start();
    server.text(&["ACL", "SETUSER", "default", "-client|list"]);
    let announcer = network.announce(&server, &["--drain-on-stop", "4s", "--broker", &other.address()]);
    announcer.signal("TERM");
    let said = announcer.ended();
    assert!(said.code() == 1 && said.err.contains("producers can still send"), "{said:?}");
}

#[test]
fn sigint_ends_a_drain() {
    require_redis!();
    let (network, server, other) = (Network::new(), Redis::start(), Redis::start());
    let announcer = network.announce(&server, &["--drain-on-stop", "1h", "--broker", &other.address()]);
    announcer.signal("TERM");
    eventually(|| server.text(&["EXISTS", MARK]), |marked| marked == "1");
    announcer.signal("INT");
    assert_eq!(network.drained(&server, announcer).code(), 130);
}

#[test]
fn an_announcer_without_a_drain_reports_the_messages_that_stay() {
    require_redis!();
    let (network, server) = (Network::new(), Redis::start());
    fill(&server.address());
    let announcer = network.announce(&server, &[]);
    announcer.signal("TERM");
    let said = announcer.ended().succeeded();
    assert!(said.err.contains(FILLED), "{said:?}");
}

#[test]
fn the_last_count_is_reported_when_the_server_stops_first() {
    require_redis!();
    let (network, server) = (Network::new(), Redis::start());
    fill(&server.address());
    let announcer = network.announce(&server, &["--drain-on-stop", "1h", "--discover", &network.to, "-vv"]);
    announcer.until_said("counted 53 messages");
    drop(server);
    announcer.until_said(&format!("held {FILLED} when last counted"));
    announcer.signal("TERM");
    let said = announcer.ended();
    assert!(said.code() == 1 && said.err.contains("the server is unavailable"), "{said:?}");
}

#[test]
fn flags_that_cannot_work_are_refused() {
    let announce = ["announce", "--redis", "127.0.0.1:1", "--advertise", "127.0.0.1:1", "--to", "127.255.255.255:1"];
    for (flags, expected) in [
        (&["--broker", "127.0.0.1:2"][..], "--drain-on-stop"),
        (&["--drain-on-stop", "0"], "greater than 0"),
        (&["--drain-on-stop", "30s", "--broker", "redis://127.0.0.1:2/4"], "has database 4"),
    ] {
        let said = run(&[&announce[..], flags].concat(), b"");
        assert!(said.code() == 2 && said.err.contains(expected), "{said:?}");
    }
}
