//! A real Prometheus scrapes a producer and two consumers, and its counters equal an independent count.

use std::io::Write;

use crate::prometheus::{Prometheus, assert_promtool_accepts, has_prometheus, http_get};
use crate::support::{Folder, Redis, Running, eventually, flota, free_tcp_port, require_redis};

/// Logs each attempt. `flaky` fails once, and `poison` always.
const HANDLER: &str = r#"case $(cat):$FLOTA_ATTEMPT in
    flaky:1 | poison:*) echo failed >>attempts; exit 1 ;;
    *) echo succeeded >>attempts ;;
esac"#;

/// Makes the slow log record every command, also those of scripts.
const LOG_COMMANDS: [&str; 4] = ["--slowlog-log-slower-than", "0", "--slowlog-max-len", "1000000"];

/// The number of entries that consumers have released on this server.
fn releases(redis: &Redis) -> usize {
    let words = redis.ask(&["SLOWLOG", "GET", LOG_COMMANDS[3]]);
    words.windows(4).filter(|command| command[0] == "XCLAIM" && command[3] == "@free").count()
}

#[test]
fn counters_in_prometheus_equal_the_handler_log_and_the_brokers() {
    require_redis!(has_prometheus());
    let targets = [(); 3].map(|()| format!("127.0.0.1:{}", free_tcp_port()));
    let prometheus = Prometheus::scraping(&targets);
    let (servers, folder) = ([(); 2].map(|()| Redis::with(&LOG_COMMANDS)), Folder::new());
    let brokers = servers.each_ref().map(Redis::address).join(",");
    let command = |args: &[&str], target: &str| {
        let mut command = flota(args);
        command.args(["--broker", &brokers, "--metrics", target]).current_dir(folder.path());
        command
    };
    let consume = ["consume", "orders", "-g", "billing", "--max-deliveries", "2", "--exec", HANDLER];
    let _consumers = [&targets[1], &targets[2]].map(|target| Running::of(command(&consume, target)));
    // The producer runs for as long as its input is open.
    let (input, mut lines) = std::io::pipe().unwrap();
    let _producer = Running::reading(command(&["send", "orders"], &targets[0]), input);
    let bodies = ["ok\n".repeat(60), "flaky\n".repeat(7), "poison\n".repeat(3)].concat();
    lines.write_all(bodies.as_bytes()).unwrap();

    let logged = |outcome: &str| {
        let log = std::fs::read_to_string(folder.path().join("attempts")).unwrap_or_default();
        log.lines().filter(|line| *line == outcome).count()
    };
    let dead_letters =
        || servers.iter().map(|redis| redis.text(&["XLEN", "stream:topic:orders:dlq"]).parse::<usize>().unwrap()).sum();
    let (succeeded, failed, dead) =
        eventually(|| (logged("succeeded"), logged("failed"), dead_letters()), |counts| *counts == (67, 13, 3));
    // A consumer that happens to get the failures in a row counts as broken, and releases its retries to the other.
    let released = servers.iter().map(releases).sum();

    let billing = r#"{topic="orders",group="billing"}"#;
    for (series, expected) in [
        (r#"flota_messages_produced_total{topic="orders"}"#.into(), bodies.lines().count()),
        (r#"flota_send_duration_seconds_count{topic="orders"}"#.into(), bodies.lines().count()),
        (r#"flota_messages_send_failed_total{topic="orders"}"#.into(), 0),
        (format!("flota_messages_consumed_total{billing}"), succeeded + failed),
        (format!("flota_handler_duration_seconds_count{billing}"), succeeded + failed),
        (format!("flota_messages_acknowledged_total{billing}"), succeeded),
        (format!("flota_messages_retried_total{billing}"), failed - dead),
        (format!("flota_messages_dead_lettered_total{billing}"), dead),
        (format!("flota_messages_claimed_total{billing}"), released),
        (format!("flota_messages_in_flight{billing}"), 0),
        ("flota_client_broker_ready".into(), targets.len() * servers.len()),
    ] {
        eventually(|| (&series, prometheus.value(&format!("sum({series})"))), |(_, sum)| *sum == Some(expected as f64));
    }
    targets.iter().for_each(|target| assert_promtool_accepts(&http_get(target, "/metrics").unwrap()));
}
