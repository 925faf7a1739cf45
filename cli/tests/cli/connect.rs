//! Broker URLs, passwords and the commands that give up at once.

use std::process::{Command, Stdio};

use crate::support::{Redis, Said, flota, require_redis};

pub(crate) fn run_with(args: &[&str], variables: &[(&str, &str)]) -> Said {
    let mut command: Command = flota(args);
    let output = command.envs(variables.iter().copied()).stdin(Stdio::null()).output().unwrap();
    Said { status: output.status, out: output.stdout, err: String::from_utf8_lossy(&output.stderr).into_owned() }
}

#[test]
fn a_url_works_and_its_password_reaches_neither_logs_nor_handlers() {
    require_redis!();
    let server = Redis::with(&["--user", "app", "on", ">s3cret#pw", "~*", "&*", "+@all"]);
    let url = format!("redis://app:s3cret%23pw@{}/3", server.address);
    let variables = [("FLOTA_BROKERS", url.as_str()), ("REDIS_CLUSTER", &url), ("FLOTA_TLS_KEY_PASSPHRASE", "s3cret")];
    let sent = run_with(&["-vvv", "send", "t", "a"], &variables).succeeded();
    let keyspace = server.text(&["INFO", "keyspace"]);
    assert!(keyspace.contains("db3:") && !keyspace.contains("db0:"), "{keyspace}");
    let consumed =
        run_with(&["-vvv", "consume", "t", "-g", "g", "--max", "1", "--exec", "env"], &variables).succeeded();
    let shown = format!("{}{}{}", sent.err, consumed.text(), consumed.err);
    assert!(shown.contains(&format!("FLOTA_BROKERS=redis://{}/3\n", server.address)), "{shown}");
    assert!(!shown.contains("s3cret"), "{shown}");
}

#[test]
fn a_usage_error_does_not_show_a_password() {
    let (good, bad) = ("rediss://app:s3cret@127.0.0.1:1", "rediss://app:s3,cret@127.0.0.1:99999");
    let by_equals = format!("--wait={good}");
    for args in [
        &["topics", "--broker", bad][..],
        &["topics", good],
        &["topics", "t", good],
        &["topics", &by_equals],
        &["announce", "--redis", bad],
        &["announce", "--advertise", good],
        &["drain", bad],
        &[good],
    ] {
        for json in [&[][..], &["--json"]] {
            let said = run_with(&[args, json].concat(), &[]);
            assert!(said.code() == 2 && said.err.contains("rediss://***@") && !said.err.contains("cret"), "{said:?}");
        }
    }
    let said = run_with(&["topics"], &[("FLOTA_BROKERS", bad)]);
    assert!(said.code() == 2 && said.err.contains("FLOTA_BROKERS=") && !said.err.contains("cret"), "{said:?}");
}

#[test]
fn discovery_off_without_brokers_is_a_usage_error() {
    let said = run_with(&["topics"], &[("FLOTA_DISCOVER", "off")]);
    assert!(said.code() == 2 && said.err.contains("discovery is off and no broker is configured"), "{said:?}");
    assert_eq!(run_with(&["topics", "--broker", ""], &[]).code(), 2);
}

#[test]
fn one_shot_commands_do_not_wait_if_every_broker_rejects_the_password() {
    require_redis!();
    let [one, two] = ["right", "other"].map(|password| Redis::with(&["--requirepass", password]));
    let brokers = format!("{},{}", one.address, two.address);
    let run = |args: &[&str], password| run_with(args, &[("FLOTA_BROKERS", &brokers), ("FLOTA_PASSWORD", password)]);
    for args in [&["topics"][..], &["send", "t", "a"], &["push", "l", "1"], &["publish", "c", "a"], &["call", "s", "a"]]
    {
        let said = run(args, "wrong");
        // After waiting, the message would be "no broker was ready after 30 s".
        assert!(said.code() == 1 && said.err.contains("no broker can be used with these settings"), "{said:?}");
        assert_eq!(said.err.matches("is not ready: auth: WRONGPASS").count(), 2, "{said:?}");
    }
    run(&["send", "t", "one broker is enough"], "right\n").succeeded();
}

#[test]
fn a_secret_in_the_wrong_setting_is_not_shown() {
    let ca = flota_test_support::certs::Authority::new();
    let client = ca.issue("client", &[]);
    let key = std::fs::read_to_string(&client.key).unwrap();
    let secret = &key.lines().nth(2).unwrap()[..20];
    let (user, topics) = (format!("app:{secret}"), ["topics", "--broker", "127.0.0.1:1", "--tls-cert", &client.cert]);
    for (more, variables, expected) in [
        (&[][..], &[("FLOTA_TLS_KEY", key.as_str())][..], "not its contents"),
        (&["--tls-key", &key], &[], "pass the path"),
        (&["--user", &user], &[], "has no password"),
    ] {
        let said = run_with(&[&topics, more].concat(), variables);
        assert!(said.code() == 2 && said.err.contains(expected) && !said.err.contains(secret), "{said:?}");
    }
}

#[test]
fn a_handler_inherits_the_namespace_flag() {
    require_redis!();
    let server = Redis::start();
    let variables = [("FLOTA_BROKERS", &*server.address()), ("FLOTA", env!("CARGO_BIN_EXE_flota"))];
    run_with(&["send", "t", "a", "--namespace", "shop"], &variables).succeeded();
    let consume = ["consume", "t", "-g", "g", "--max", "1", "--namespace", "shop", "--exec", r#""$FLOTA" send next b"#];
    run_with(&consume, &variables).succeeded();
    assert_eq!(server.text(&["KEYS", "*next:p:0"]), "shop:stream:topic:next:p:0");
}
