//! Which roster entries get a client's password and messages.

use flota_test_support::certs::Authority;

use super::{ROSTER, join, through, until_listed, used};
use crate::support::{
    Folder, Redis, Running, broadcast_address, eventually, free_tcp_port, free_udp_port, require_redis,
};

/// Writes both kinds of entry for `address`, as anyone with the password could.
fn forge(on: &Redis, address: &str) {
    let count = format!("1 member {address} 1000 0 ");
    on.text(&["HSET", ROSTER, &format!("@{address} imq-broker"), "1 up - -", "forged", &count]);
}

fn was_contacted(server: &Redis) -> bool {
    server.text(&["INFO", "commandstats"]).contains("cmdstat_hello")
}

#[test]
fn with_a_key_only_signed_entries_are_used_also_after_a_rotation() {
    require_redis!();
    let (servers, folder) = (Redis::several(3, &[]), Folder::new());
    let path = folder.path().join("keys");
    let write = |keys: &[&str]| {
        std::fs::write(path.with_extension("new"), keys.iter().map(|it| it.repeat(64) + "\n").collect::<String>())
            .unwrap();
        std::fs::rename(path.with_extension("new"), &path).unwrap();
    };
    write(&["1"]);
    let (key, [a, b, c]) =
        (format!("--announce-key-file={}", path.display()), [0, 1, 2].map(|at| servers[at].address()));
    let announcer = join(&servers[0], &servers[0], &[&key]);
    assert!(through(&a, &["roster", "add", &b]).err.contains("the roster is signed"));
    through(&a, &["roster", "add", &b, &key]).succeeded();
    forge(&servers[0], &c);
    announcer.until_said(&format!("ignoring the roster entry {c}: it is not signed"));

    write(&["1", "2"]);
    eventually(
        || servers[1].ask(&["HVALS", ROSTER]).iter().filter(|it| it.contains(',')).count(),
        |signed| *signed == 2,
    );
    write(&["2"]);
    assert_eq!(used(&b, &[&key], &servers), [true, true, false]);
    assert_eq!(used(&a, &[&key], &servers), [true, true, false]);
    through(&a, &["roster", "remove", &c, &key]).succeeded();
    assert_eq!(through(&a, &["topics", &key]).succeeded().log(), "");
    assert!(!was_contacted(&servers[2]));
}

#[test]
fn an_entry_outside_the_allowed_networks_is_reported_and_not_dialled() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let _announcer = join(&servers[0], &servers[0], &["--allow=10.0.0.0/8"]);
    forge(&servers[0], &servers[1].address());
    servers[0].text(&["HSET", ROSTER, "\x1b[2J", "junk"]);
    let said = through(&servers[0].address(), &["send", "orders", "--allow=10.0.0.0/8"]).succeeded();
    assert!(
        said.err.contains("allowed networks") && said.err.contains("malformed") && !said.err.contains('\x1b'),
        "{said:?}"
    );
    assert!(!was_contacted(&servers[1]));
}

#[test]
fn an_unsigned_datagram_does_not_become_an_entry() {
    require_redis!();
    let (servers, to) = (Redis::several(2, &[]), broadcast_address(free_udp_port()));
    let [real, rogue] = [0, 1].map(|at| servers[at].address());
    forge(&servers[1], &rogue);
    let announcer = join(&servers[0], &servers[0], &["--to", &to]);
    let _forger = Running::start(&["announce", "--redis", &rogue, "--to", &to, "--no-roster"]);
    let watch = Running::start(&["watch", "--json", "--bootstrap", &real, "--discover", &to]);
    watch.until(|line| line["event"] == "ready" && line["address"] == *rogue);
    // The announcer has read the rogue server's copy, and the client has made several polls.
    eventually(|| servers[1].ask(&["HVALS", ROSTER]).concat(), |entries| entries.contains(&real));
    drop(announcer);
    for _ in 0..3 {
        assert!(!servers[0].ask(&["HGETALL", ROSTER]).concat().contains(&rogue));
        servers[0].text(&["DEL", ROSTER]);
        until_listed(&servers[0], &servers[0], "up");
    }
    assert_eq!(used(&real, &[], &servers), [true, false]);
}

#[test]
fn tls_in_the_bootstrap_url_applies_to_every_listed_broker() {
    require_redis!();
    let ca = Authority::new();
    let (identity, ports) = (ca.issue("server", &["127.0.0.1"]), [free_tcp_port(), free_tcp_port()]);
    let servers = ports.map(|port| {
        let args = ca.server_args(port, &identity);
        Redis::with(&args.iter().map(String::as_str).chain(["--tls-auth-clients", "no"]).collect::<Vec<_>>())
    });
    let (plain, [a, b]) = (Redis::start(), ports.map(|port| format!("127.0.0.1:{port}")));
    [&a, &plain.address()].into_iter().for_each(|address| forge(&servers[0], address));
    let start = |args: &[&str]| {
        let mut command = crate::support::flota(args);
        command.env("FLOTA_BOOTSTRAP", format!("rediss://{a}")).env("FLOTA_TLS", "off").env("FLOTA_TLS_CA", ca.ca());
        Running::of(command)
    };
    let (_announcer, watch) = (start(&["announce", "--redis", &servers[1].address()]), start(&["watch", "--json"]));
    watch.until(|line| line["event"] == "ready" && line["address"] == *b);
    watch.until(|line| line["event"] == "unready" && line["address"] == *plain.address());
    assert!(!was_contacted(&plain));
}
