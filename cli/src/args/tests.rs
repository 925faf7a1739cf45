//! Tests of argument parsing.

use std::time::Duration;

use clap::CommandFactory;
use flota_core::op::Retention;

use super::fleet::DISCOVER;
use super::*;

fn parse(args: &[&str]) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(with_discover_joined(["flota"].iter().chain(args).map(Into::into)))
}

fn sent(args: &[&str]) -> SendArgs {
    match parse(args).unwrap().command {
        Command::Send(args) => args,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn discover_takes_only_a_socket_address_as_its_value() {
    for args in [
        &["send", "--discover", "127.0.0.1:7000", "orders", "hello"][..],
        &["send", "--discover=127.0.0.1:7000", "orders", "hello"],
        &["send", "orders", "--discover", "127.0.0.1:7000", "hello"],
    ] {
        let send = sent(args);
        assert_eq!(send.fleet.discover, Some("127.0.0.1:7000".parse().unwrap()), "{args:?}");
        assert_eq!((send.topic.as_str(), send.body.unwrap().to_str()), ("orders", Some("hello")), "{args:?}");
    }
    for args in [
        &["send", "--discover", "orders", "hello"][..],
        &["send", "orders", "--discover", "hello"],
        &["send", "orders", "hello", "--discover"],
    ] {
        let send = sent(args);
        assert_eq!(send.fleet.discover, Some(DISCOVER.parse().unwrap()), "{args:?}");
        assert_eq!((send.topic.as_str(), send.body.unwrap().to_str()), ("orders", Some("hello")), "{args:?}");
    }
    assert_eq!(sent(&["send", "--discover", "[::]:7000", "t"]).fleet.discover, Some("[::]:7000".parse().unwrap()));
    assert!(parse(&["send", "--discover", "example.com:7000", "t"]).is_err(), "a name is no address to listen on");
    let send = sent(&["send", "t", "--", "--discover"]);
    assert_eq!((send.fleet.discover, send.body.unwrap().to_str()), (None, Some("--discover")));
}

#[test]
fn a_destination_is_an_address_or_a_name_with_a_port() {
    for good in ["10.0.0.7:1", "10.0.0.7:0", "[fe80::1%2]:1", "my_app:1", "a.ns.svc.cluster.local.:1", "3com.example:1"]
    {
        let Command::Announce(args) = parse(&["announce", "--to", good]).unwrap().command else { panic!() };
        assert_eq!(args.to[0].to_string(), good);
    }
    for bad in ["", "app", "app:0", "app:65536", ":1", "10.0.7:1", "10.0.0.256:1", "a:1,b:1", "udp://a:1", "fd00::7:1"]
    {
        assert!(parse(&["announce", "--to", bad]).is_err(), "{bad:?}");
    }
}

#[test]
fn names_are_checked_before_anything_runs() {
    for bad in ["", "a:b", "a b"] {
        assert!(parse(&["send", bad, "x"]).is_err(), "{bad:?}");
        assert!(parse(&["consume", "t", "--group", bad]).is_err(), "{bad:?}");
    }
    assert!(parse(&["consume", "t"]).is_err(), "no group");
    assert!(parse(&["send", "t", "x", "--header", "=v"]).is_err());
}

#[test]
fn groups_are_shown_by_topic_and_changed_by_name() {
    for (args, topic) in [("orders", "orders"), ("list orders", "orders"), ("list", "list")] {
        let args: Vec<&str> = ["groups"].into_iter().chain(args.split(' ')).chain(["--json"]).collect();
        let Command::Groups(shown) = parse(&args).unwrap().command else { panic!() };
        assert_eq!((shown.common().0, shown.common().1, shown.change().is_none()), (topic, true, true));
    }
    let paused = parse(&["groups", "pause", "orders", "billing", "--json"]).unwrap().command;
    assert!(paused.json());
    assert!(parse(&["groups"]).is_err() && parse(&["groups", "pause", "orders"]).is_err());
    assert!(parse(&["groups", "reset", "orders", "billing"]).is_err(), "to where?");
    assert!(parse(&["groups", "reset", "orders", "billing", "--to", "1700000000000-5"]).is_ok());
}

#[test]
fn retain_flags_combine_into_one_retention_and_no_flags_is_a_query() {
    let rule = |more: &[&str]| match parse(&[&["topic", "retain", "t"], more].concat()).unwrap().command {
        Command::Topic(TopicArgs { command: TopicCommand::Retain(args) }) => args.retention(),
        other => panic!("{other:?}"),
    };
    assert_eq!(rule(&[]), None);
    assert_eq!(rule(&["--acked"]), Some(Retention::acked()));
    assert_eq!(rule(&["--acked", "--max-len", "5"]), Some(Retention::acked().and_max_len(5)));
    assert_eq!(rule(&["--max-age", "60"]), Some(Retention::max_age(Duration::from_secs(60))));
    assert_eq!(rule(&["--forever"]), Some(Retention::forever()));
    assert!(parse(&["topic", "retain", "t", "--forever", "--max-len", "5"]).is_err());
}

#[test]
fn dlq_all_conflicts_with_ids_and_filters() {
    assert!(parse(&["dlq", "drop", "t", "--all", "id"]).is_err());
    assert!(parse(&["dlq", "drop", "t", "--all"]).is_ok());
    assert!(parse(&["dlq", "replay", "t", "id"]).is_ok());
    assert!(parse(&["dlq", "drop", "t", "--group", "g"]).is_ok(), "a filter says which");
    assert!(parse(&["dlq", "drop", "t", "--group", "g", "--all"]).is_err(), "all of which?");
}

#[test]
fn every_duration_flag_takes_units_and_shows_an_example() {
    fn check(command: &clap::Command, flags: &mut usize) {
        let duration = clap::builder::ValueParser::new(values::seconds).type_id();
        for arg in command.get_arguments().filter(|arg| arg.get_value_parser().type_id() == duration) {
            *flags += 1;
            assert_eq!(arg.get_value_names().unwrap(), ["DURATION"], "{}", arg.get_id());
            let help = format!("{} {:?}", arg.get_help().unwrap(), arg.get_default_values());
            let is_example = |word: &str| word.ends_with(char::is_alphabetic) && values::seconds(word).is_ok();
            assert!(help.split(|c: char| !c.is_alphanumeric()).any(is_example), "{help}");
            let alone = clap::Arg::new("value").value_parser(arg.get_value_parser().clone());
            let alone = clap::Command::new("flota").arg(alone);
            for text in ["90", "90s", "1m 30s"] {
                let parsed = alone.clone().get_matches_from(["flota", text]);
                assert_eq!(parsed.get_one("value"), Some(&Duration::from_secs(90)), "{help}");
            }
        }
        command.get_subcommands().for_each(|command| check(command, flags));
    }
    let mut flags = 0;
    check(&Cli::command(), &mut flags);
    assert!(flags > 30, "{flags}");
}

#[test]
fn a_group_cannot_be_reset_to_the_future() {
    assert!(values::position("2999-01-01").unwrap_err().contains("future"));
    assert!(values::position("1900-01-01").is_ok());
}

#[test]
fn every_count_keyword_and_listen_address_is_read_alike() {
    fn check(command: &clap::Command, checked: &mut usize) {
        for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
            let (parser, flag) = (arg.get_value_parser(), format!("{} {}", command.get_name(), arg.get_id()));
            let alone = clap::Command::new("flota").arg(clap::Arg::new("value").value_parser(parser.clone()));
            let accepts = |text| alone.clone().try_get_matches_from(["flota", text]).is_ok();
            if arg.get_value_names().is_some_and(|names| names[0] == "N") && accepts("1000") {
                assert!(["1,000", "1_000", "1 000"].into_iter().all(accepts) && !accepts("1,0"), "{flag}: use `count`");
            } else if parser.type_id() == clap::builder::ValueParser::new(flota_core::parse::listen_address).type_id() {
                assert!(accepts("localhost:1"), "{flag}: use `listen_address`");
            } else if parser.possible_values().is_some() {
                assert!(arg.is_ignore_case_set(), "{flag}: set `ignore_case`");
            } else {
                continue;
            }
            *checked += 1;
        }
        command.get_subcommands().filter(|command| !command.is_hide_set()).for_each(|command| check(command, checked));
    }
    let (mut command, mut checked) = (Cli::command(), 0);
    command.build();
    check(&command, &mut checked);
    assert!(checked > 50, "{checked}");
}

#[test]
fn every_command_that_deletes_messages_accepts_yes() {
    for command in [
        "dlq drop t --all",
        "scheduled cancel t --all",
        "groups delete t g",
        "groups reset t g --to now",
        "topic retain t",
    ] {
        assert!(parse(&command.split(' ').chain(["--yes"]).collect::<Vec<_>>()).is_ok(), "{command}");
    }
}
