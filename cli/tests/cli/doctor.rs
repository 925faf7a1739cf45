//! `flota doctor`: its output and exit status. The library's live tests cover each check.

use serde_json::{Value, json};

use crate::support::{Redis, Running, broadcast_address, free_tcp_port, free_udp_port, require_redis, run};

fn find<'a>(lines: &'a [Value], code: &str) -> &'a Value {
    lines.iter().find(|line| line["code"] == code).unwrap_or_else(|| panic!("no {code} in {lines:#?}"))
}

#[test]
fn an_evicting_policy_is_an_error_until_its_fix_is_applied() {
    require_redis!();
    let servers = [(); 2].map(|()| Redis::with(&["--maxmemory-policy", "allkeys-lru"]));
    let brokers = format!("--broker={},{}", servers[0].address, servers[1].address);
    let output = run(&["doctor", &brokers], b"");
    assert_eq!((output.code(), output.err.as_str()), (1, ""), "{output:?}");
    let text = output.text();
    let headings: Vec<&str> = text.lines().filter(|line| line.starts_with("error")).collect();
    assert!(headings.len() == 1 && servers.iter().all(|server| headings[0].contains(&server.address())), "{text}");
    assert!(
        text.contains("permissions, clocks") && text.lines().last().unwrap().starts_with("UNHEALTHY: 1 error"),
        "{text}"
    );

    let lines = run(&["doctor", "--json", &brokers], b"").json();
    for (line, server) in
        lines.iter().take(2).map(|line| (line, servers.iter().find(|of| line["broker"] == of.address())))
    {
        assert_eq!((&line["level"], &line["code"]), (&json!("error"), &json!("eviction_policy")));
        let fix: Vec<&str> = line["hint"].as_str().unwrap().split('`').nth(1).unwrap().split(' ').collect();
        assert_eq!(server.unwrap().text(&fix), "OK");
    }
    assert!(run(&["doctor", &brokers], b"").succeeded().text().contains("AT RISK: no errors"));
}

#[test]
fn development_brokers_are_healthy_and_show_a_poison_message() {
    let port = free_udp_port();
    let dev = Running::start(&["dev", "--json", "--brokers=1", "--to", &broadcast_address(port)]);
    let broker = format!("--broker={}", dev.until(|line| line["event"] == "listening")["address"].as_str().unwrap());
    let findings = || {
        let mut lines = run(&["doctor", "--json", &broker], b"").succeeded().json();
        // A loaded machine can delay any broker.
        lines.retain(|line| line["code"] != "broker_slow");
        lines
    };
    assert_eq!(findings(), [Value::Null; 0]);
    run(&["send", "orders", "poison", &broker], b"").succeeded();
    let handler = "echo 'no such price' >&2; exit 1";
    run(&["consume", "orders", "-g", "billing", "--max=1", "--max-deliveries=1", "--exec", handler, &broker], b"")
        .succeeded();
    let lines = findings();
    let dead = find(&lines, "dead_letters");
    assert_eq!((lines.len(), &dead["topic"], &dead["group"]), (1, &json!("orders"), &json!("billing")));
    assert!(dead["message"].as_str().unwrap().contains("no such price"), "{dead}");
    for command in dead["hint"].as_str().unwrap().split('`').skip(1).step_by(2) {
        run(&command.split(' ').skip(1).chain([&*broker]).collect::<Vec<_>>(), b"").succeeded();
    }
    assert!(!run(&["doctor", &broker], b"").text().contains("persistence"));
}

#[test]
fn a_frozen_broker_does_not_hide_the_others() {
    require_redis!();
    let (frozen, working) = (Redis::start(), Redis::start());
    assert_eq!(frozen.text(&["CLIENT", "PAUSE", "600000"]), "OK");
    let output = run(&["doctor", "--json", "--broker", &frozen.address(), "--broker", &working.address()], b"");
    let lines = output.json();
    assert_eq!(output.code(), 1, "{output:?}");
    assert_eq!(find(&lines, "broker_unavailable")["broker"], frozen.address());
    assert!(find(&lines, "broker_unavailable")["hint"].as_str().unwrap().contains("frozen"));
    assert_eq!(find(&lines, "no_persistence")["broker"], working.address());
}

#[test]
fn a_broker_that_is_not_announced_is_missed_only_if_it_is_expected() {
    let to = broadcast_address(free_udp_port());
    let dev = Running::start(&["dev", "--json", "--brokers=1", "--to", &to]);
    dev.until(|line| line["event"] == "announced");
    let doctor = |more: &[&str]| run(&[&["doctor", "--discover", &to], more].concat(), b"");
    assert!(doctor(&["--wait=30"]).succeeded().text().contains("pass --expect-brokers N"));
    assert!(!doctor(&["--wait=30", "--expect-brokers=1"]).succeeded().text().contains("--expect-brokers"));
    let missing = doctor(&["--expect-brokers=2", "--json"]);
    assert_eq!(missing.code(), 1, "{missing:?}");
    assert!(find(&missing.json(), "brokers_missing")["message"].to_string().contains("of 2 expected brokers"));
}

#[test]
fn no_broker_is_a_finding() {
    let port = free_udp_port();
    let unheard = run(&["doctor", "--json", "--discover", &broadcast_address(port)], b"");
    assert_eq!(unheard.code(), 1, "{unheard:?}");
    let message = find(&unheard.json(), "no_broker")["message"].to_string();
    assert!(message.contains("after 3 s") && message.contains(&port.to_string()), "{message}");
    let refused = run(&["doctor", "--broker", &format!("127.0.0.1:{}", free_tcp_port())], b"");
    assert!(refused.code() == 1 && refused.text().contains("broker_unavailable"), "{refused:?}");
    assert!(!refused.text().contains("passed"), "{refused:?}");
}

#[test]
fn every_suggested_command_works_when_pasted() {
    require_redis!();
    let server = Redis::start();
    let flags = ["--broker", &server.address(), "--namespace", "shop", "--prefix", "app"];
    let flota = |args: &[&str], flags: &[&str]| run(&[args, flags].concat(), b"").succeeded();
    for group in ["old", "new"] {
        flota(&["consume", "orders", "-g", group, "--idle=1"], &flags[..4]);
    }
    flota(&["send", "orders", "x"], &flags[..4]);
    flota(&["consume", "orders", "-g", "new", "--max=1"], &flags[..4]);
    flota(&["send", "ordres", "x"], &flags[..4]);
    flota(&["push", "jobs", "1"], &flags);
    server.text(&["RPUSH", "shop:streaming:mq:list:app:jobs:rejected", "rejected"]);

    let lines = flota(&["doctor", "--json"], &flags).json();
    for code in ["abandoned_group", "no_consumers", "dead_letters", "memory_unlimited", "no_persistence"] {
        find(&lines, code);
    }
    for command in lines.iter().flat_map(|line| line["hint"].as_str().unwrap().split('`').skip(1).step_by(2)) {
        match &command.split(' ').collect::<Vec<_>>()[..] {
            ["flota", args @ ..] => drop(flota(args, &[])),
            words @ ["LRANGE", ..] => assert_eq!(server.ask(words), ["rejected"]),
            words @ ["CONFIG", ..] => assert_eq!(server.text(words), "OK", "{command}"),
            _ => {}
        }
    }
}

#[test]
fn protected_mode_is_not_taken_for_another_program() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // A real server sends this only to other hosts.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = std::io::Write::write_all(&mut stream, b"-DENIED Redis is running in protected mode because\r\n");
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
        }
    });
    let lines = run(&["doctor", "--json", "--wait=30", "--broker", &address], b"").json();
    assert!(find(&lines, "broker_unavailable")["hint"].as_str().unwrap().contains("requirepass"), "{lines:?}");
}
