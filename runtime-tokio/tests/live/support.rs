//! The shared fixtures, and helpers that connect clients and read server statistics.

use std::net::Ipv4Addr;

use flota_core::stats::Stats;
pub(crate) use flota_test_support::wait::{Deadline, eventually, eventually_async, within};
pub(crate) use flota_test_support::*;
use flota_tokio::config::{Config, Discovery};
use flota_tokio::{Client, Options, connect_with};

/// How often a server has run a command, and for how long.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) count: u64,
    pub(crate) mean_us: u64,
}

/// Whether a server has run a command.
pub(crate) fn has_run(server: &Redis, command: &str) -> bool {
    server.ask(&["INFO", "commandstats"])[0].contains(&format!("cmdstat_{command}:"))
}

/// A command's entry in `INFO commandstats`, since the last `CONFIG RESETSTAT`.
pub(crate) fn calls(server: &Redis, command: &str) -> Calls {
    let stats = server.ask(&["INFO", "commandstats"]).remove(0);
    let fields = stats.lines().find_map(|line| line.strip_prefix("cmdstat_")?.strip_prefix(command)?.strip_prefix(':'));
    let field = |name: &str| {
        let value = fields.unwrap().split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        value.unwrap().split('.').next().unwrap().parse().unwrap()
    };
    Calls { count: field("calls"), mean_us: field("usec_per_call") }
}

/// Resets the slow log, and returns its new threshold in microseconds: a quarter of the time that the server needed to do
/// the whole job in one command.
pub(crate) fn watch_for_slow(server: &Redis, all_at_once_us: u64) -> u64 {
    let slow_us = all_at_once_us / 4;
    server.ask(&["CONFIG", "SET", "slowlog-log-slower-than", &slow_us.to_string()]);
    server.ask(&["SLOWLOG", "RESET"]);
    server.ask(&["CONFIG", "RESETSTAT"]);
    slow_us
}

/// Asserts that no command has blocked the server. `calls` are the statistics of its longest command.
pub(crate) fn assert_all_short(server: &Redis, calls: &Calls, slow_us: u64) {
    let slow = server.count(&["SLOWLOG", "LEN"]);
    println!("{} scripts of {} us on average, {slow} commands over {slow_us} us", calls.count, calls.mean_us);
    assert_timing!(calls.mean_us < slow_us / 10, "{calls:?}");
    // A slow command is slow on every call. The margin allows for a preempted server.
    assert_timing!(slow <= calls.count / 1_000, "{slow} commands took longer than {slow_us} us: {calls:?}");
}

/// Waits until one of the client's counters has reached `count`.
pub(crate) async fn until_counted(client: &Client, counter: fn(&Stats) -> u64, count: u64) {
    eventually_async(async || counter(&client.inspect().await.unwrap().stats), |now| *now >= count).await;
}

/// Listens for announcements on this port.
pub(crate) fn discovery(port: u16) -> Config {
    let listen = (Ipv4Addr::UNSPECIFIED, port).into();
    Config { discovery: Some(Discovery { listen, ..Discovery::default() }), ..Config::default() }
}

/// A client of these servers, once all of them are ready.
pub(crate) async fn client_of(servers: &[Redis]) -> Client {
    client_with(config_of(servers)).await
}

pub(crate) fn config_of(servers: &[Redis]) -> Config {
    Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap()
}

/// A client whose configured brokers are all ready.
pub(crate) async fn client_with(options: impl Into<Options>) -> Client {
    let options = options.into();
    let brokers = options.config().brokers.len();
    let client = connect_with(options).await.unwrap();
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == brokers)).await.unwrap();
    client
}
