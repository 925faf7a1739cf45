//! What is sent from a shell is spread over the whole fleet, also when it is little.

use crate::support::{
    Redis, Running, announce_for_discovery, broadcast_address, free_udp_port, require_redis, run, stream_of,
};

/// One per broker. Routing skips a broker with late confirmations, so the shares of a longer burst depend on timing.
const LINES: usize = 3;

fn lines() -> Vec<u8> {
    (0..LINES).flat_map(|n| format!("{n}\n").into_bytes()).collect()
}

fn each_has_a_third(servers: &[Redis]) {
    for server in servers {
        let length: usize = server.text(&["XLEN", &stream_of("t")]).trim().parse().unwrap();
        assert_eq!(length, LINES / servers.len(), "{}", server.address());
    }
}

#[test]
fn sends_spread_evenly_over_a_fixed_fleet() {
    require_redis!();
    let servers: Vec<Redis> = (0..3).map(|_| Redis::start()).collect();
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    let mut command = vec!["send", "t", "--json"];
    command.extend(addresses.iter().flat_map(|address| ["--broker", address]));
    run(&command, &lines()).succeeded();
    each_has_a_third(&servers);
}

#[test]
fn sends_spread_evenly_over_an_announced_fleet() {
    require_redis!();
    let servers: Vec<Redis> = (0..3).map(|_| Redis::start()).collect();
    let port = free_udp_port();
    let to = broadcast_address(port);
    let announcers: Vec<Running> = servers.iter().map(|server| announce_for_discovery(server, &to)).collect();
    run(&["send", "t", "--json", "--discover", &to], &lines()).succeeded();
    each_has_a_third(&servers);
    drop(announcers);
}
