//! Consumers and admin commands in a fleet with replicas.

use super::announcers::wait_for_redials;
use super::{Network, promote, replica_of, replicate, server};
use crate::support::{Folder, Redis, Running, eventually, require_redis, run};

#[test]
fn commands_treat_a_listed_replica_and_its_primary_as_one_broker() {
    require_redis!();
    let primary = server(&[]);
    let replica = replica_of(primary.address);
    // The replica knows its primary as 127.0.0.1, so with the second list only the store id relates them.
    for name in [primary.address(), format!("localhost:{}", primary.address.port())] {
        let both = format!("{},{name}", replica.address);
        let on_both = |args: &[&str]| {
            let said = run(&[args, &["--broker", &both]].concat(), b"").succeeded();
            assert!(!said.err.contains("replica"), "{said:?}");
            said
        };
        on_both(&["send", "t", "m"]);
        replicate(&primary, &replica);
        let topic = on_both(&["topics", "t", "--json"]).json().remove(0);
        assert!(topic["length"] == 1 && topic["partial"].is_null(), "{topic}");
        assert_eq!(on_both(&["consume", "t", "--group", "g", "--idle", "5s"]).text(), "m\n");
        on_both(&["topic", "delete", "t", "--yes", "--force"]);
    }
}

#[test]
fn a_replica_whose_primary_is_not_listed_makes_results_partial() {
    require_redis!();
    let (primary, other) = (server(&[]), server(&[]));
    let replica = replica_of(primary.address);
    for server in [&primary, &other] {
        run(&["send", "t", "m", "--broker", &server.address()], b"").succeeded();
    }
    replicate(&primary, &replica);
    let brokers = format!("{},{}", replica.address, other.address);
    let topic = run(&["topics", "t", "--json", "--broker", &brokers], b"").succeeded().json().remove(0);
    assert_eq!(topic["unavailable"][0]["address"], replica.address().as_str(), "{topic}");
    let consumer = Running::start(&["consume", "t", "--group", "g", "--broker", &brokers]);
    assert!(consumer.until_said("broker_unavailable").contains(&primary.address()));
}

#[test]
fn a_consumer_that_discovers_brokers_carries_on_at_the_promoted_replica() {
    require_redis!();
    let (network, primary) = (Network::new(), server(&[]));
    let replica = replica_of(primary.address);
    let _announcers = [network.announce(&primary, &[]), network.announce_replica(&replica, &[])];
    let old = primary.address();
    let consumer = carry_on(primary, &replica, &["--discover", &network.to, "--partitioned"], |consumer| {
        consumer.until_said("broker_unavailable");
    });
    assert!(consumer.until_said("has taken over the broker's data").contains(&old));
    consumer.signal("TERM");
    let log = consumer.ended().err;
    assert!(!log.contains("duplicate_store") && !log.contains("broker_gone"), "{log}");
}

#[test]
fn a_consumer_with_both_addresses_carries_on_at_the_promoted_replica() {
    require_redis!();
    let primary = server(&[]);
    let replica = replica_of(primary.address);
    let both = format!("{},{}", primary.address, replica.address);
    let consumer = carry_on(primary, &replica, &["--broker", &both], |_| {});
    consumer.signal("TERM");
    let log = consumer.ended().err;
    assert!(!log.contains("duplicate_store"), "{log}");
}

#[test]
fn a_service_does_not_warn_about_the_replica_of_a_ready_primary() {
    require_redis!();
    let primary = server(&[]);
    let replica = replica_of(primary.address);
    let both = format!("{},{}", primary.address, replica.address);
    let consumer = Running::start(&["consume", "t", "--group", "g", "--broker", &both]);
    wait_for_redials(&replica);
    consumer.signal("TERM");
    let log = consumer.ended().err;
    assert!(!log.contains("replica"), "{log}");
}

/// Fails over while one message is in flight and one is scheduled, and checks that the consumer handles each message
/// once. `outage` runs between the primary's death and the promotion.
fn carry_on(primary: Redis, replica: &Redis, flags: &[&str], outage: impl FnOnce(&Running)) -> Running {
    let folder = Folder::new();
    let (handled, gate) = (folder.path().join("handled"), folder.path().join("gate"));
    let handler =
        format!("echo \"$(cat)\" >>'{}'; until [ -e '{}' ]; do sleep 0.05; done", handled.display(), gate.display());
    let handled = || std::fs::read_to_string(&handled).unwrap_or_default();
    let send = |server: &Redis, args: &[&str]| {
        run(&[&["send", "t", "--broker", &server.address()], args].concat(), b"").succeeded();
    };
    // With these limits, only the consumer's own acknowledgement can settle the message in flight.
    let limits = ["--in-flight", "1", "--claim-after", "5m", "--handler-timeout", "4m"];
    let consumer =
        Running::start(&[&["consume", "t", "--group", "g", "--exec", &handler], &limits[..], flags].concat());
    send(&primary, &["in flight"]);
    eventually(handled, |handled| handled == "in flight\n");
    send(&primary, &["scheduled", "--delay", "3s"]);
    replicate(&primary, replica);
    assert!(replica.pending("t", "g") >= 1);

    drop(primary);
    outage(&consumer);
    promote(replica);
    std::fs::write(&gate, "").unwrap();
    send(replica, &["after"]);
    let all = eventually(handled, |handled| handled.lines().count() >= 3);
    eventually(|| replica.pending("t", "g"), |pending| *pending == 0);
    let mut all: Vec<_> = all.lines().collect();
    all.sort_unstable();
    assert_eq!(all, ["after", "in flight", "scheduled"]);
    consumer
}
