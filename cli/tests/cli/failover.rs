//! A primary and its replica, each with an announcer: promotion, demotion, and the loss of the primary's disk.

mod announcers;
mod delayed_link;
mod feed;
mod lost_disk;
mod promotion;
mod scale_in;
mod sentinel;
mod services;
mod tracked;

use std::net::SocketAddr;

use crate::support::{Redis, Running, broadcast_address, eventually, free_udp_port};

const STORE_ID: &str = "streaming:mq:store";

/// Starts a server that accepts a replica without the default pause of 5 s.
fn server(options: &[&str]) -> Redis {
    Redis::with(&[&["--repl-diskless-sync-delay", "0"], options].concat())
}

/// Starts a replica and waits until it has synchronised.
fn replica_of(primary: SocketAddr) -> Redis {
    let replica = server(&[]);
    follow(&replica, primary);
    replica
}

fn follow(replica: &Redis, primary: SocketAddr) {
    assert_eq!(replica.text(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]), "OK");
    wait_for_info(replica, "master_link_status:up");
}

fn promote(replica: &Redis) {
    assert_eq!(replica.text(&["REPLICAOF", "NO", "ONE"]), "OK");
}

/// Waits until the only replica has every write that the primary has made so far.
fn replicate(primary: &Redis, replica: &Redis) {
    let barrier = primary.text(&["INCR", "barrier"]);
    eventually(|| replica.text(&["GET", "barrier"]), |value| *value == barrier);
}

fn wait_for_info(server: &Redis, line: &str) {
    eventually(|| server.text(&["INFO", "replication"]), |info| info.contains(line));
}

/// Announcers on one UDP port, and a watcher that sees them.
struct Network {
    to: String,
    watcher: Running,
}

impl Network {
    fn new() -> Self {
        let to = broadcast_address(free_udp_port());
        Self { watcher: Running::start(&["watch", "--json", "--discover", &to]), to }
    }

    fn announce(&self, server: &Redis, flags: &[&str]) -> Running {
        let address = server.address();
        Running::start(&[&["announce", "--redis", &address, "--advertise", &address, "--to", &self.to], flags].concat())
    }

    /// Starts an announcer beside a replica, and waits until it has recognised the replica.
    fn announce_replica(&self, server: &Redis, flags: &[&str]) -> Running {
        let announcer = self.announce(server, flags);
        announcer.until_said("it is a replica");
        announcer
    }

    fn wait_for(&self, event: &str, server: &Redis) {
        self.watcher.until(|change| change["event"] == event && change["address"] == server.address().as_str());
    }

    fn has_heard_of(&self, server: &Redis) -> bool {
        self.watcher.lines().iter().any(|line| line.contains(&server.address()))
    }
}
