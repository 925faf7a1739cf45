//! `--namespace` and `FLOTA_NAMESPACE`.

use crate::support::{Redis, flota, require_redis, run};

#[test]
fn the_flag_and_the_variable_confine_commands_to_the_keys_of_a_limited_user() {
    require_redis!();
    let redis = Redis::start();
    redis.text(&["ACL", "SETUSER", "shop", "on", ">pw", "~shop:*", "allchannels", "+@all"]);
    let shop = |variable: Option<&str>, args: &[&str]| {
        let mut command = flota(args);
        command.env("FLOTA_BROKERS", redis.address()).env("FLOTA_USER", "shop").env("FLOTA_PASSWORD", "pw");
        let output = command.envs(variable.map(|name| ("FLOTA_NAMESPACE", name))).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    shop(Some("shop"), &["send", "jobs", "one"]);
    shop(None, &["send", "jobs", "two", "--namespace", "shop:"]);
    shop(Some("other"), &["push", "mail", "three", "--namespace", "shop"]);
    assert!(shop(Some("shop"), &["topics"]).contains("jobs"));
    assert_eq!(shop(Some("shop"), &["consume", "jobs", "-g", "g", "--max", "2"]), "one\ntwo\n");
    assert!(shop(Some("shop"), &["pop", "mail", "--max", "1"]).contains("three"));
    assert_eq!(redis.text(&["ACL", "LOG"]), "");
    let keys = redis.text(&["KEYS", "*"]);
    assert!(keys.split(' ').all(|key| key.starts_with("shop:")), "{keys}");
    assert_eq!(run(&["topics", "--json", "--broker", &redis.address()], b"").succeeded().text(), "");
}

#[test]
fn a_drain_does_not_advise_to_stop_a_server_that_has_other_users() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let [first, second] = servers.each_ref().map(Redis::address);
    run(&["push", "mail", "x", "--namespace", "shop", "--broker", &first], b"").succeeded();
    // Old marks, so that the drains need not wait for producers to notice them.
    servers[0].text(&["MSET", "streaming:mq:draining", "1", "shop:streaming:mq:draining", "1"]);
    let drain = ["drain", &first, "--move", "--broker", &first, "--broker", &second];
    let lengths = || servers.each_ref().map(|server| server.text(&["LLEN", "shop:imq:mail"]));

    let plain = run(&drain, b"").succeeded();
    assert!(plain.text().contains("is empty outside its namespaces") && plain.err.contains("shop"), "{plain:?}");
    assert_eq!(lengths(), ["1", "0"]);
    let shop = run(&[&drain[..], &["--namespace", "shop"]].concat(), b"").succeeded();
    assert!(shop.text().contains("is empty in the namespace shop"), "{shop:?}");
    assert_eq!(lengths(), ["0", "1"]);
}

#[test]
fn an_invalid_namespace_is_refused() {
    let said = run(&["send", "jobs", "x", "--namespace", "shop:*", "--broker", "127.0.0.1:1"], b"");
    assert!(said.code() != 0 && said.err.contains("glob"), "{said:?}");
}
