//! Announcements that were recorded from the Redis modules that other fleets use. Only their port is changed.

use flota_tokio::config::{Config, Discovery};
use flota_tokio::connect;

use crate::support::{Broadcaster, Redis, discovery, free_udp_port, require_redis, within};

/// A process with two addresses announces both, under one GUID.
const UP: &str = "696d712d62726f6b65720934616266626439312d373733332d343234382d396638342d663436616530306561626664097570\
                  093132372e302e302e313a31363337390931";
const UP_ELSEWHERE: &str = "696d712d62726f6b65720934616266626439312d373733332d343234382d396638342d66343661653030656162\
                            66640975700931302e37372e302e313a31363337390931";
/// One that takes TLS alone, of before that was told: it names no port.
const UP_NOWHERE: &str = "696d712d62726f6b65720966633037346135642d643638612d343638632d383935302d6462373238313037646633\
                          32097570093132372e302e302e313a300931";
/// A later generation, with one more field; its goodbye has none of them.
const UP_PLAIN: &str = "696d712d62726f6b65720965666539376635302d323565372d343337352d623637342d353362666263363234333535\
                        097570093132372e302e302e313a3136333739093109706c61696e";
const DOWN_PLAIN: &str = "696d712d62726f6b65720965666539376635302d323565372d343337352d623637342d3533626662633632343335\
                          3509646f776e093132372e302e302e313a3136333739";

/// Decodes a recorded announcement, and replaces the recorded port with the port of `server`.
fn announcement(hex: &str, server: &Redis) -> String {
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let recorded = String::from_utf8(hex.as_bytes().chunks(2).map(byte).collect()).unwrap();
    recorded.replace(":16379", &format!(":{}", server.address.port()))
}

#[tokio::test]
async fn brokers_with_a_module_are_discovered_and_withdrawn() {
    require_redis!();
    let server = Redis::start();
    for (up, down) in [(vec![UP_NOWHERE, UP_ELSEWHERE, UP], None), (vec![UP_PLAIN], Some(DOWN_PLAIN))] {
        let port = free_udp_port();
        // Nothing else is to be dialled here.
        let here = Discovery { allow: vec!["127.0.0.0/8".parse().unwrap()], ..discovery(port).discovery.unwrap() };
        let client = connect(Config { discovery: Some(here), ..Config::default() }).await.unwrap();
        let broadcaster = Broadcaster::to(port);
        up.iter().for_each(|datagram| broadcaster.send(announcement(datagram, &server)));
        within(client.until(|fleet| fleet.iter().any(|broker| broker.ready))).await.unwrap();
        let found: Vec<String> = client.fleet().iter().map(|broker| broker.address.to_string()).collect();
        assert_eq!(found, [server.address.to_string()]);
        within(client.topic("orders").send("4 apples")).await.unwrap();
        if let Some(down) = down {
            broadcaster.send(announcement(down, &server));
            within(client.until(|fleet| fleet.iter().all(|broker| broker.leaving))).await.unwrap();
        }
    }
}
