//! Files as editors save them, variables as env files pass them, and times as the dashboard prints them.

use std::fs;
use std::process::Command;

use flota_core::driver::Moment;
use flota_core::parse;
use flota_core::time::Wall;

use crate::connect::run_with;
use crate::support::{
    Folder, Redis, Running, broadcast_address, flota, free_udp_port, has_program, require_redis, run,
};

/// A text as PowerShell's `>` writes it.
pub(crate) fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_password_keeps_its_spaces_and_quotes_and_a_rejection_points_them_out() {
    require_redis!();
    let (redis, folder) = (Redis::start(), Folder::new());
    redis.text(&["ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@all"]);
    redis.text(&["ACL", "SETUSER", "padded", "on", ">secret ", "~*", "+@all"]);
    let (address, file) = (redis.address(), folder.path().join("password"));
    let login = |user: &str, contents: &[u8]| {
        fs::write(&file, contents).unwrap();
        let (user, file) = (format!("'{user}'"), format!("\"{}\"", file.display()));
        run_with(&["topics", "--broker", &address], &[("FLOTA_USER", &user), ("FLOTA_PASSWORD_FILE", &file)])
    };
    login("plain", &utf16("secret\n")).succeeded();
    login("plain", b"secret\n \t\n\n").succeeded();
    login("padded", b"secret \r\n").succeeded();
    for (contents, cause) in [("secret \r\n", "white space"), ("\"secret\"\n", "quotes"), ("\n", "is empty")] {
        let said = login("plain", contents.as_bytes());
        assert!(said.code() == 1 && said.err.contains(cause) && !said.err.contains("secret"), "{said:?}");
    }
}

#[test]
fn a_key_file_and_a_request_may_be_utf16() {
    require_redis!();
    let (redis, folder) = (Redis::start(), Folder::new());
    let (address, file) = (redis.address(), folder.path().join("keys"));
    fs::write(&file, utf16(&format!("{}\n", "ab".repeat(32)))).unwrap();
    run_with(&["decode"], &[("FLOTA_ANNOUNCE_KEY_FILE", &format!("\"{}\"", file.display()))]).succeeded();
    let _server = Running::start(&["serve", "echo", "--exec", "cat", "--broker", &address]);
    let reply = run(&["call", "echo", "--timeout", "30s", "--broker", &address], &utf16("größe")).succeeded();
    assert_eq!(reply.text().trim_end(), "größe");
}

#[test]
fn a_quoted_namespace_keeps_its_keys_and_warns_despite_another_programs_rust_log() {
    require_redis!();
    let redis = Redis::start();
    let variables = [("FLOTA_NAMESPACE", "\"shop\""), ("RUST_LOG", "\"myapp=debug\"")];
    let said = run_with(&["send", "t", "x", "--broker", &redis.address()], &variables).succeeded();
    assert!(said.err.contains("quoted_namespace"), "{said:?}");
    assert_eq!(redis.count(&["XLEN", "\"shop\":stream:topic:t:p:0"]), 1);
}

#[test]
fn quotes_around_the_fleet_name_do_not_hide_brokers() {
    require_redis!();
    let redis = Redis::start();
    for (announced, wanted) in [("\"blue\"", "blue"), ("blue", "\"blue\""), ("'blue'", "'blue'")] {
        let (address, to) = (redis.address(), broadcast_address(free_udp_port()));
        let start = |args: &[&str], name| {
            let mut command = flota(args);
            command.env("REDIS_BROADCAST_NAME", name);
            Running::of(command)
        };
        let _announcer = start(&["announce", "--redis", &address, "--advertise", &address, "--to", &to], announced);
        start(&["watch", "--json", "--discover", &to], wanted).until(|line| line["address"] == address);
    }
}

#[test]
fn times_and_ages_on_the_dashboard_are_read_back() {
    require_redis!(has_program("node", "FLOTA_REQUIRE_NODE"));
    const NOW_MS: i64 = 1_769_884_205_000;
    let format = include_str!("../../assets/dash/format.js");
    let redis = Redis::start();
    for (ms, zone) in [(0, "UTC"), (45_000, "Asia/Kolkata"), (18_120_000, "America/Denver"), (86_400_000_000, "UTC")] {
        let script = format!(
            "{format}\nconst [ms, now] = [{ms}, {NOW_MS}];
             console.log([duration(ms), relative(now - ms, now), utc(now), `${{utc(now)}} (${{relative(now + ms, now)}})`,
               clock(now), relative(now + ms, now)].join('\\n'));"
        );
        let node = Command::new("node").args(["--input-type=module", "-e", &script]).env("TZ", zone).output().unwrap();
        let printed = String::from_utf8(node.stdout).unwrap();
        let [duration, age, time, with_age, clock, due] = printed.lines().collect::<Vec<_>>()[..] else {
            panic!("{printed}{}", String::from_utf8_lossy(&node.stderr))
        };
        let value = std::time::Duration::from_millis(ms);
        assert_eq!((parse::duration(duration), parse::moment(age)), (Ok(value), Ok(Moment::Ago(value))), "{printed}");
        for text in [time, with_age] {
            assert_eq!(parse::moment(text), Ok(Moment::At(Wall(NOW_MS))), "{text}");
        }
        let Ok(Moment::At(Wall(at))) = parse::moment(&format!("2026-01-31 {clock}")) else { panic!("{clock}") };
        assert_eq!((at - NOW_MS) % 86_400_000, 0, "{clock}");
        run(&["dlq", "list", "t", "--since", clock, "--before", due, "--broker", &redis.address()], b"").succeeded();
    }
}
