//! Standard input as editors save it, and input without an end.

use std::fs::File;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::saved::utf16;
use crate::support::{Folder, Redis, Running, Said, flota, require_redis, run};

const LIMIT: usize = 16 << 20;

fn at(redis: &Redis, args: &[&str], input: &[u8]) -> Said {
    run(&[args, &["--broker", &redis.address()]].concat(), input)
}

/// The bodies that `verb` has stored under `name`, oldest first.
fn stored(redis: &Redis, verb: &str, name: &str) -> Vec<Value> {
    let key = match verb {
        "push" => format!("imq:{name}"),
        _ => redis.text(&["KEYS", &format!("*:{name}{}", if verb == "send" { ":p:0" } else { "" })]),
    };
    let script = "local out = {}
        if redis.call('TYPE', KEYS[1]).ok == 'list' then
          for _, m in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do table.insert(out, 1, cjson.decode(m).message) end
        else
          for _, e in ipairs(redis.call('XRANGE', KEYS[1], '-', '+')) do
            for i = 1, #e[2], 2 do if e[2][i] == 'payload' then out[#out + 1] = e[2][i + 1] end end
          end
        end
        return #out == 0 and '[]' or cjson.encode(out)";
    serde_json::from_str(&redis.text(&["EVAL", script, "1", &key])).unwrap()
}

/// Runs a command in 512 MiB of address space.
fn capped(redis: &Redis, args: &[&str], input: File) -> Said {
    let plain = flota(args);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v 524288; exec \"$@\"", "sh"]).arg(plain.get_program()).args(plain.get_args());
    for (name, _) in plain.get_envs() {
        command.env_remove(name);
    }
    let stderr = if args[0] == "consume" { Stdio::null() } else { Stdio::piped() };
    let output = command.env("FLOTA_BROKERS", redis.address()).stdin(input).stderr(stderr).output().unwrap();
    Said { status: output.status, out: output.stdout, err: String::from_utf8_lossy(&output.stderr).into_owned() }
}

#[test]
fn bom_crlf_and_blank_lines_are_handled_alike_by_every_command() {
    require_redis!();
    let redis = Redis::start();
    let input = "\u{feff}a\r\n\r\nb\r\n \r\n".as_bytes();
    for verb in ["send", "publish", "push"] {
        let name = |case: &str| format!("{verb}-{case}");
        let said = at(&redis, &[verb, &name("plain")], input).succeeded();
        assert_eq!(stored(&redis, verb, &name("plain")), ["a", "", "b", " "], "{verb}");
        for wanted in ["line 2 is blank", "--skip-blank", "2 lines in total"] {
            assert!(said.err.contains(wanted), "{said:?}");
        }
        assert_eq!(at(&redis, &[verb, &name("skip"), "--skip-blank"], input).succeeded().log(), "");
        assert_eq!(stored(&redis, verb, &name("skip")), ["a", "b"], "{verb}");
        assert_eq!(at(&redis, &[verb, &name("raw"), "--raw"], input).succeeded().log(), "");
        assert_eq!(stored(&redis, verb, &name("raw")), ["\u{feff}a\r", "\r", "b\r", " \r"], "{verb}");

        at(&redis, &[verb, &name("utf16")], &utf16("größe\n🍎\n")).succeeded();
        assert_eq!(stored(&redis, verb, &name("utf16")), ["größe", "🍎"], "{verb}");
        let cut = at(&redis, &[verb, &name("cut")], b"\xff\xfea\0b");
        assert!(cut.code() == 2 && cut.err.contains("not valid UTF-16"), "{cut:?}");
        assert!(!cut.err.contains("tail -n"), "nothing was sent, so there is nothing to resume: {cut:?}");
        assert!(stored(&redis, verb, &name("cut")).is_empty());
    }
    at(&redis, &["send", "whole", "-"], input).succeeded();
    assert_eq!(stored(&redis, "send", "whole"), [str::from_utf8(input).unwrap()]);
    at(&redis, &["send", "binary", "-"], &utf16("a")).succeeded();
    assert_eq!(at(&redis, &["tail", "binary", "--from", "START", "--max", "1"], b"").out, b"\xff\xfea\0\n");
    let decoded = run(&["decode", "--hex"], "\u{feff}00\r\n".as_bytes()).succeeded();
    assert_eq!(decoded.text(), run(&["decode", "--hex"], b"00\n").text());
}

#[test]
fn skipped_lines_count_towards_line_numbers() {
    require_redis!();
    let redis = Redis::start();
    let said = at(&redis, &["push", "q", "--skip-blank", "--json"], b"\na\n\n\nb\n\xff\nc\n");
    assert_eq!((&said.json()[0]["sent"], &said.json()[0]["stopped_at_line"]), (&json!(2), &json!(6)), "{said:?}");
    assert!(said.err.contains("line 6 is not UTF-8") && !said.err.contains("duplicates"), "{said:?}");
    assert!(said.err.contains("resume with `tail -n +6`"), "{said:?}");
}

#[test]
fn json_is_pushed_and_popped_unchanged() {
    require_redis!();
    let redis = Redis::start();
    let input = "{\"z\": 1.10, \"a\": 25000000000000000001, \"a\": \"\\u00e4\"}\n[-117.83372319034365,1e999,-0]\n";
    for gzip in [&[][..], &["--gzip"]] {
        assert_eq!(at(&redis, &[&["push", "q"], gzip].concat(), input.as_bytes()).succeeded().log(), "");
        assert_eq!(at(&redis, &["pop", "q", "--max", "2"], b"").succeeded().text(), input);
    }
    for format in [&[][..], &["--json"]] {
        at(&redis, &["push", "q", "-"], "\u{feff}{\r\n  \"a\": \" 1\\n\"\r\n}\r\n".as_bytes()).succeeded();
        let popped = at(&redis, &[&["pop", "q", "--max", "1"], format].concat(), b"").succeeded().text();
        assert!(popped.lines().count() == 1 && popped.contains(r#"{"a": " 1\n"}"#), "{popped}");
    }
}

#[test]
fn broken_json_is_pushed_as_a_string_with_a_warning() {
    require_redis!();
    let redis = Redis::start();
    let said = at(&redis, &["push", "q"], b"{\"a\":1}\nhello\n{\"a\":\n").succeeded();
    assert!(said.err.contains("line 2 is not JSON") && said.err.contains("line 3 looks like broken JSON"), "{said:?}");
    assert_eq!(stored(&redis, "push", "q"), [json!({"a": 1}), json!("hello"), json!("{\"a\":")]);
    assert_eq!(at(&redis, &["push", "text"], b"hello\n17\n[INFO] ready\n").succeeded().log(), "");
    assert!(at(&redis, &["push", "comment"], b"// orders\n{}\n").succeeded().err.contains("line 1 is not JSON"));
    let many = at(&redis, &["push", "many"], "{\n".repeat(500).as_bytes()).succeeded();
    assert!(many.log().lines().count() == 11 && many.err.contains("500 lines in total"), "{many:?}");
}

#[test]
fn indented_json_is_sent_line_by_line_with_one_warning() {
    require_redis!();
    let redis = Redis::start();
    for verb in ["send", "publish"] {
        for input in ["[\n  {\n    \"id\": 1\n  }\n]\n", "{\r\n  \"id\": 1\r\n}\r\n", "[{\n  \"id\": 1\n}]\n"] {
            let said = at(&redis, &[verb, "t"], input.as_bytes()).succeeded();
            assert!(said.log().lines().count() == 1 && said.err.contains("line 1 starts a JSON value"), "{said:?}");
            assert_eq!(at(&redis, &[verb, "t", "-"], input.as_bytes()).succeeded().log(), "");
            assert_eq!(at(&redis, &[verb, "t", "--raw"], input.as_bytes()).succeeded().log(), "");
        }
        assert_eq!(at(&redis, &[verb, "t"], b"{}\n[]\n{\"id\":1}\n[INFO] ready\n").succeeded().log(), "");
    }
}

#[test]
fn an_oversized_line_fails_alone() {
    require_redis!();
    let redis = Redis::start();
    let input = format!("a\n\n{}\nb\n", "x".repeat(LIMIT + 100));
    for args in [&["send", "t"][..], &["push", "t", "--gzip"]] {
        let said = at(&redis, &[args, &["--skip-blank", "--json"]].concat(), input.as_bytes());
        assert!(said.code() == 1 && said.err.contains("first at line 3: the body is larger"), "{said:?}");
        let summary = said.json().remove(0);
        assert_eq!(
            (&summary["sent"], &summary["failed"], summary.get("stopped_at_line")),
            (&json!(2), &json!(1), None)
        );
    }
}

#[test]
fn endless_input_is_refused_in_bounded_memory() {
    require_redis!();
    let redis = Redis::start();
    let zeros = || File::open("/dev/zero").unwrap();
    for args in ["send t", "send t -", "send t --raw", "publish c", "push q", "push q -", "call s", "decode"] {
        let said = capped(&redis, &args.split(' ').collect::<Vec<_>>(), zeros());
        assert!(said.code() == 1 && said.err.contains(&format!("larger than {LIMIT} bytes")), "{args}: {said:?}");
    }
    at(&redis, &["send", "t", "x"], b"").succeeded();
    let noisy = "head -c 600000000 /dev/zero >&2";
    capped(&redis, &["consume", "t", "-g", "g", "--max", "1", "--exec", noisy], zeros()).succeeded();
}

#[test]
fn large_lines_are_not_read_far_ahead() {
    require_redis!();
    let (redis, folder) = (Redis::start(), Folder::new());
    // A sparse file of 640 MiB. The broker refuses writes, so the reader runs ahead as far as it may.
    let path = folder.path().join("lines");
    let file = File::create(&path).unwrap();
    for line in 1..=80 {
        std::os::unix::fs::FileExt::write_at(&file, b"\n", line * (8 << 20)).unwrap();
    }
    redis.text(&["CONFIG", "SET", "maxmemory", "1"]);
    let said = capped(&redis, &["send", "t", "--wait", "3s", "--json"], File::open(&path).unwrap());
    assert_eq!(said.code(), 1, "{said:?}");
    assert_eq!(said.json()[0]["stopped_at_line"], 1);
}

#[test]
fn an_endless_answer_fails_without_waiting_for_the_handler_timeout() {
    require_redis!();
    let redis = Redis::start();
    let exec = "cat /dev/zero; sleep 3600";
    let _server =
        Running::start(&["serve", "s", "--exec", exec, "--handler-timeout", "1h", "--broker", &redis.address()]);
    let said = at(&redis, &["call", "s", "x", "--timeout", "1m"], b"");
    assert!(said.code() == 1 && said.err.contains(&format!("reply is larger than {LIMIT} bytes")), "{said:?}");
}
