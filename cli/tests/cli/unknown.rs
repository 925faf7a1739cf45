//! Mistyped names of topics, groups and list queues.

use crate::support::{Redis, Said, assert_timing, free_tcp_port, require_redis, run};

/// Commands on the topic `NAME`, with their exit status if it does not exist. The last ones create or delete it.
const COMMANDS: [(&str, i32); 15] = [
    ("topics NAME", 0),
    ("groups NAME", 0),
    ("groups list NAME --json", 0),
    ("groups resume NAME billing", 1),
    ("groups reset NAME billing --to start --dry-run", 1),
    ("dlq list NAME", 0),
    ("dlq show NAME --group billing", 0),
    ("dlq replay NAME --all", 0),
    ("dlq drop NAME --all", 0),
    ("scheduled list NAME", 0),
    ("scheduled cancel NAME --all", 0),
    ("tail NAME --idle 100ms", 0),
    ("topic retain NAME", 0),
    ("topic delete NAME --dry-run", 0),
    ("topic grow NAME 2", 0),
];

fn on(brokers: &str, command: &str) -> Said {
    run(&command.split(' ').chain(["--broker", brokers]).collect::<Vec<_>>(), b"")
}

#[test]
fn every_command_reports_a_mistyped_topic_and_accepts_one_that_a_single_broker_has() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (first, both) = (servers[0].address(), format!("{},{}", servers[0].address(), servers[1].address()));
    on(&first, "send orders x").succeeded();
    on(&first, "consume orders -g billing --max 1").succeeded();
    for (command, status) in COMMANDS {
        let said = on(&both, &command.replace("NAME", "ordres"));
        assert_eq!(said.code(), status, "{command}: {said:?}");
        assert!(said.err.contains("ordres") && said.err.contains("did you mean orders?"), "{command}: {said:?}");
        let said = on(&both, &command.replace("NAME", "orders")).succeeded();
        assert!(!said.err.contains("unknown_"), "{command}: {said:?}");
    }
}

#[test]
fn a_topic_with_only_settings_or_scheduled_messages_exists() {
    require_redis!();
    let redis = Redis::start();
    let at = |command: &str| on(&redis.address(), command).succeeded().err;
    for create in ["topic grow t 4", "topic retain t --forever", "send t x --delay 1h"] {
        at(create);
        assert_eq!([at("topics t"), at("groups t"), at("topic delete t --yes")], [""; 3], "{create}");
        assert!(at("topic delete t --yes").contains("unknown_topic"), "{create}");
    }
}

#[test]
fn a_deleted_group_is_known_while_it_has_dead_letters() {
    require_redis!();
    let redis = Redis::start();
    let at = |command: &str| on(&redis.address(), command).succeeded().err;
    at("send t x");
    at("consume t -g billing --max 1 --max-deliveries 1 --exec false");
    assert!(at("dlq list t -g biling").contains("did you mean billing?"));
    at("groups delete t billing --force");
    assert_eq!(at("dlq drop t -g billing"), "");
    assert!(at("dlq drop t -g billing").contains("unknown_group"));
}

#[test]
fn a_list_queue_is_suggested_and_told_from_a_topic() {
    require_redis!();
    let redis = Redis::start();
    let at = |command: &str| on(&redis.address(), command).succeeded().err;
    at("push mail 1");
    assert!(at("clear mial --yes").contains("did you mean mail?") && at("topics mial").contains("did you mean mail?"));
    assert!(at("dlq list mail").contains("a list queue has this name"));
    assert_eq!([at("topics mail"), at("clear mail --yes")], [""; 2]);
}

#[test]
fn creating_a_name_that_resembles_another_is_reported_once() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (first, both) = (servers[0].address(), format!("{},{}", servers[0].address(), servers[1].address()));
    on(&first, "send orders x").succeeded();
    on(&first, "consume orders -g billing --max 1").succeeded();
    for (command, warning) in [
        ("send ordres x", "creating topic ordres; did you mean orders?"),
        ("consume Orders -g billing --idle 100ms", "creating topic Orders; did you mean orders?"),
        ("consume orders -g biling --idle 100ms", "creating group biling of topic orders; did you mean billing?"),
    ] {
        let said = on(&first, command).succeeded();
        assert!(said.err.contains(warning), "{command}: {said:?}");
        assert!(!on(&first, command).succeeded().err.contains("creating"), "{command}");
    }
    for command in ["send invoices x", "consume orders -g audit --idle 100ms", "consume mail -g billing --idle 100ms"] {
        assert!(!on(&both, command).succeeded().err.contains("creating"), "{command}");
    }
}

#[test]
fn a_send_to_an_existing_topic_does_not_search_for_similar_names() {
    require_redis!();
    let redis = Redis::start();
    on(&redis.address(), "send orders x").succeeded();
    redis.text(&["CONFIG", "RESETSTAT"]);
    on(&redis.address(), "send orders x").succeeded();
    let commands = redis.text(&["INFO", "commandstats"]);
    assert!(commands.contains("cmdstat_xadd:"), "{commands}");
    assert!(!commands.contains("cmdstat_scan:") && !commands.contains("cmdstat_type:"), "{commands}");
}

#[test]
fn the_search_for_similar_names_does_not_extend_the_wait_for_a_broker() {
    let said = on(&format!("127.0.0.1:{}", free_tcp_port()), "send orders x --wait 2s");
    assert_eq!(said.code(), 1, "{said:?}");
    assert_timing!(said.err.contains("after 2"), "{said:?}");
}

#[test]
fn an_empty_list_of_topics_names_the_other_namespaces() {
    require_redis!();
    let redis = Redis::start();
    let at = |command: &str| on(&redis.address(), command).succeeded().log();
    assert_eq!(at("topics"), "");
    at("send orders x --namespace prod");
    at("send orders x --namespace staging");
    for command in ["topics", "topics --namespace prdo"] {
        assert!(at(command).contains("the namespaces prod, staging;"), "{command}");
    }
    assert_eq!(at("topics --namespace prod"), "");
}
