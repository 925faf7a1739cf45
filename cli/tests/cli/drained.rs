//! Services stay quiet about a broker that was drained and then stopped, and only about such a broker.

use std::io::Write;
use std::time::Duration;

use crate::support::{
    Redis, Running, broadcast_address, eventually, flota, free_udp_port, repeating, require_redis, run, stream_of,
};

const NAMESPACE: &str = "--namespace=shop";

#[test]
fn only_the_broker_whose_drain_was_cancelled_is_reported_when_it_stops() {
    require_redis!();
    let [mut drained, mut cancelled, staying] = [Redis::start(), Redis::start(), Redis::start()];
    let fleet = format!("--broker={},{},{}", drained.address(), cancelled.address(), staying.address());
    let flota = |args: &[&str]| Running::start(&[args, &[&fleet, NAMESPACE]].concat());
    let services = [
        flota(&["consume", "orders", "-g", "billing", "-v"]),
        flota(&["pop", "mail", "-v"]),
        flota(&["subscribe", "news", "-v"]),
        flota(&["serve", "sums", "--exec", "cat", "-v"]),
    ];
    let drains = [&drained, &cancelled].map(|server| flota(&["drain", &server.address()]));
    for drain in drains {
        drain.ended_after(Duration::from_secs(60)).succeeded();
    }
    let receipts = || staying.text(&["HVALS", "shop:streaming:mq:roster"]).matches(" drained ").count();
    assert_eq!(receipts(), 2);
    run(&["drain", "--cancel", &cancelled.address(), &fleet, NAMESPACE], b"").succeeded();
    assert_eq!(receipts(), 1);

    drained.kill();
    services.iter().for_each(|service| drop(service.until_said("unready: refused")));
    cancelled.kill();
    for service in services {
        // Stalls are reported in the order in which they began.
        let warning = service.until_said("broker_unavailable");
        assert!(warning.contains(&cancelled.address()), "{warning}");
        service.signal("TERM");
        let log = service.ended().err;
        let mut warnings = log.lines().filter(|line| line.contains("WARN") && !line.contains("risky_setting"));
        assert!(warnings.all(|line| !line.contains(&drained.address())), "{log}");
    }
}

#[test]
fn an_idle_consumer_succeeds_after_a_listed_broker_has_drained_on_stop() {
    require_redis!();
    let (mut leaving, staying) = (Redis::start(), Redis::start());
    let (address, to) = (leaving.address(), broadcast_address(free_udp_port()));
    let fleet = format!("--broker={address},{}", staying.address());
    let announcer = Running::start(&[
        "announce",
        "--redis",
        &address,
        "--advertise",
        &address,
        "--to",
        &to,
        "--drain-on-stop=28s",
        &fleet,
    ]);
    announcer.until_said("announcing");
    let consumer = Running::start(&["consume", "orders", "-g", "billing", "--idle=3s", "-v", &fleet]);
    consumer.until_said(&format!("{address}: ready"));
    let keep_busy = || drop(run(&["send", "orders", "x", "--broker", &staying.address()], b""));
    repeating(keep_busy, || {
        announcer.signal("TERM");
        announcer.ended_after(Duration::from_secs(60)).succeeded();
        leaving.kill();
    });
    let log = consumer.ended().succeeded().err;
    assert!(log.contains("unready: refused") && !log.contains("broker_unavailable"), "{log}");
}

#[test]
fn keys_that_leave_a_draining_broker_cause_no_warning() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let fleet = format!("--broker={},{}", servers[0].address(), servers[1].address());
    let (input, lines) = std::io::pipe().unwrap();
    let producer = Running::reading(flota(&["send", "orders", "--key=k", "-v", &fleet]), input);
    let send = || (&lines).write_all(b"x\n").unwrap();
    let report = repeating(send, || {
        let has_key = |server: &Redis| server.count(&["XLEN", &stream_of("orders")]) > 0;
        let home = eventually(|| servers.iter().position(has_key), Option::is_some).unwrap();
        let _drain = Running::start(&["drain", &servers[home].address(), &fleet]);
        producer.until_said("keys_moved")
    });
    assert!(report.contains("INFO") && report.contains("of 1 key(s)"), "{report}");
}

#[test]
fn an_announcer_does_not_warn_about_an_empty_server_that_stops() {
    require_redis!();
    let mut server = Redis::start();
    let (address, to) = (server.address(), broadcast_address(free_udp_port()));
    let announcer = Running::start(&["announce", "--redis", &address, "--advertise", &address, "--to", &to, "-vv"]);
    announcer.until_said("counted no messages");
    server.kill();
    let report = announcer.until_said("when last counted");
    assert!(report.contains("INFO") && !report.contains("messages_stranded"), "{report}");
}

#[test]
fn a_suggested_command_keeps_the_namespace_and_works_for_a_name_like_a_flag() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address());
    let flota = |args: &[&str], input: &[u8]| run(&[args, &[&broker, NAMESPACE, "--", "-t"]].concat(), input);
    flota(&["send"], b"x\n").succeeded();
    let log = flota(&["consume", "-g", "g", "--max", "1", "--exec", "exit 9", "--reject-exit", "9"], b"").err;
    let suggested = log.split('`').find_map(|part| part.strip_prefix("flota dlq show ")).expect(&log);
    let args: Vec<&str> = ["dlq", "show", &broker].into_iter().chain(suggested.split(' ')).collect();
    run(&args, b"").succeeded();
}
