//! Every messaging pattern on every supported server, unrestricted and under the restrictions of managed servers
//! (`docs/managed-servers.md`).
//!
//! Redis 7.0 comes from `PATH`. For the others, run `sim/servers.sh FOLDER` and set `FLOTA_SERVERS=FOLDER`.

mod fleet;
mod patterns;

use std::time::Duration;

use fleet::{Fleet, Restriction};
use flota_tokio::config::Announce;
use flota_tokio::{BrokerInfo, Config, connect};

use crate::support::versions::{self, Version};
use crate::support::{Redis, eventually, require_redis, stream, within};

#[test]
fn missing_servers_are_reported() {
    for name in versions::missing() {
        flota_test_support::report_skip(format_args!(
            "smoke suite on {name}; run sim/servers.sh FOLDER and set FLOTA_SERVERS=FOLDER"
        ));
    }
    if std::env::var_os("FLOTA_REQUIRE_SERVERS").is_some() {
        assert_eq!(versions::missing(), [""; 0]);
    }
}

#[test]
fn all_patterns_work_unrestricted() {
    all_patterns(Restriction::default());
}

#[test]
fn all_patterns_work_without_dangerous_commands() {
    all_patterns(Restriction::acl("~* &* +@all -@dangerous"));
}

#[test]
fn all_patterns_work_with_client_forbidden() {
    all_patterns(Restriction::acl("~* &* +@all -client"));
}

#[test]
fn all_patterns_work_with_info_forbidden() {
    all_patterns(Restriction::acl("~* &* +@all -info"));
}

#[test]
fn all_patterns_work_with_config_forbidden() {
    all_patterns(Restriction::acl("~* &* +@all -config"));
}

#[test]
fn all_patterns_work_with_client_renamed() {
    all_patterns(Restriction::default().without(&["CLIENT"]));
}

#[test]
fn all_patterns_work_with_info_renamed() {
    all_patterns(Restriction::default().without(&["INFO"]));
}

#[test]
fn all_patterns_work_with_config_renamed() {
    all_patterns(Restriction::default().without(&["CONFIG"]));
}

#[test]
fn all_patterns_work_with_an_idle_timeout() {
    all_patterns(Restriction::default().with_idle_timeout());
}

#[test]
fn all_patterns_work_with_all_restrictions_at_once() {
    let restriction = Restriction::acl("~* &* +@all -@dangerous").without(&["CLIENT", "INFO", "CONFIG"]);
    all_patterns(restriction.with_idle_timeout());
}

#[test]
fn the_documented_acl_is_enough() {
    let page = include_str!("../../../docs/managed-servers.md");
    let rules = page.split("ACL SETUSER flota on >PASSWORD").nth(2).unwrap();
    all_patterns(Restriction::acl(rules.split("```").next().unwrap()));
}

/// With a read that blocked for all of `timing.block`, closing would take ten minutes.
#[test]
fn a_consumer_that_cannot_be_woken_still_leaves_its_group() {
    for restriction in [Restriction::acl("~* &* +@all -@dangerous"), Restriction::default().without(&["CLIENT"])] {
        on_each_server(async |version| {
            let fleet = Fleet::start(version, restriction);
            let mut config = fleet.config();
            config.timing.block = Duration::from_secs(600);
            let client = fleet.client_with(config).await;
            let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
            for body in ["a", "b"] {
                within(client.topic("t").send(body)).await.unwrap();
                within(within(jobs.next()).await.unwrap().done()).await.unwrap();
            }
            within(jobs.close(Duration::from_secs(600))).await.unwrap();
            for server in &fleet.servers {
                assert_eq!(server.ask(&["XINFO", "CONSUMERS", &stream("t", 0), "g"]), [""; 0]);
            }
            client.close(&[]).await;
        });
    }
}

#[test]
fn an_announcer_never_withdraws_a_restricted_server() {
    let restriction = Restriction::default().without(&["CLIENT", "INFO", "CONFIG"]).with_idle_timeout();
    on_each_server(async |version| {
        let fleet = Fleet::start(version, restriction);
        let (address, port) = (fleet.servers[0].address.to_string(), crate::support::free_udp_port());
        let listener = connect(crate::support::discovery(port)).await.unwrap();
        let mut diagnostics = listener.diagnostics();
        let mut config = Config::brokers([&address]).unwrap();
        config.announce = Some(Announce {
            name: "imq-broker".into(),
            advertise: address.parse().unwrap(),
            interval: Duration::from_secs(60),
            to: vec![([127, 255, 255, 255], port).into()],
            transport: flota_core::announce::Transport::Plain,
        });
        let _announcer = connect(config).await.unwrap();
        within(listener.ready()).await.unwrap();
        fleet.idle().await;
        fleet.idle().await;
        within(listener.close(Duration::ZERO)).await.unwrap();
        while let Some(diagnostic) = within(diagnostics.next()).await {
            assert_ne!(diagnostic.code(), "broker_withdrawn");
        }
    });
}

#[test]
fn a_cluster_node_is_refused_by_name_and_stores_nothing() {
    for without_info in [&[][..], &["--rename-command", "INFO", ""]] {
        on_each_server(async |version| {
            let node = cluster_node(version, without_info).await;
            let plain = Redis::of(&version.program, &[]);
            let config = Config::brokers([node.address.to_string(), plain.address.to_string()]).unwrap();
            let client = connect(config).await.unwrap();
            let is_refused =
                |broker: &BrokerInfo| broker.unready.as_ref().is_some_and(|why| why.detail.contains("cluster mode"));
            within(client.until(|fleet| fleet.iter().any(is_refused))).await.unwrap();
            for n in 0..10 {
                within(client.topic("t").send(n.to_string())).await.unwrap();
            }
            assert_eq!((node.count(&["DBSIZE"]), plain.count(&["XLEN", &stream("t", 0)])), (0, 10));
        });
    }
}

/// A cluster of one node that owns all slots and accepts writes.
async fn cluster_node(version: &Version, options: &[&str]) -> Redis {
    let node = Redis::cluster_node(&version.program, options);
    let slots: Vec<String> = (0..16_384).map(|slot| slot.to_string()).collect();
    let command: Vec<&str> = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str)).collect();
    assert_eq!(node.ask(&command), ["OK"]);
    eventually(|| node.ask(&["CLUSTER", "INFO"]).remove(0), |info| info.contains("cluster_state:ok")).await;
    node
}

/// Runs the patterns on each server that is installed. A failure names the server as its thread.
fn all_patterns(restriction: Restriction) {
    on_each_server(async |version| patterns::all(&Fleet::start(version, restriction)).await);
}

fn on_each_server(test: impl AsyncFn(&Version) + Sync) {
    require_redis!();
    std::thread::scope(|scope| {
        for version in versions::installed() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (test, thread) = (&test, std::thread::Builder::new().name(version.name.clone()));
            thread.spawn_scoped(scope, move || runtime.block_on(test(version))).unwrap();
        }
    });
}
