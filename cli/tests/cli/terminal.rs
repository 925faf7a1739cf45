//! What people see on a terminal.

use std::io::Read;
use std::process::Stdio;
use std::sync::mpsc::channel;

use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::support::{Deadline, Redis, Running, flota, free_tcp_port, require_redis, run, stream_of};

/// Runs a command on a terminal until it has shown all of this, and returns all that it showed.
fn shown(args: &[&str], variables: &[(&str, &str)], wanted: &[&str]) -> String {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let name = ptsname(&controller, Vec::new()).unwrap();
    let terminal = || open(&*name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    let mut command = flota(args);
    command.env_remove("NO_COLOR").envs(variables.iter().copied());
    command.stdin(Stdio::null()).stdout(terminal()).stderr(terminal());
    let mut child = command.spawn().unwrap();
    drop(command);

    let mut screen = std::fs::File::from(controller);
    let (chunks, received) = channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        // Reading fails once the command has exited.
        while let Ok(length @ 1..) = screen.read(&mut buffer) {
            let _ = chunks.send(buffer[..length].to_vec());
        }
    });
    let (mut deadline, mut text) = (Deadline::new(), String::new());
    while !wanted.iter().all(|wanted| text.contains(wanted)) {
        let Ok(chunk) = received.recv_timeout(deadline.remaining()) else { break };
        text.push_str(&String::from_utf8_lossy(&chunk));
        deadline.postpone();
    }
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(wanted.iter().all(|wanted| text.contains(wanted)), "only this was shown: {text}");
    text
}

#[test]
fn watch_redraws_its_table_on_a_terminal() {
    require_redis!();
    let redis = Redis::start();
    let (ready, closed) = (redis.address(), format!("127.0.0.1:{}", free_tcp_port()));
    let args = ["watch", "--broker", &ready, "--broker", &closed];
    let wanted =
        ["\u{1b}[32mready\u{1b}[0m", "\u{1b}[31munready\u{1b}[0m", "refused: ", "1 of 2 brokers ready", "\u{1b}[4A"];
    let text = shown(&args, &[], &wanted);
    assert!(text.contains(&ready) && text.contains(&closed), "{text}");
    let plain = shown(&args, &[("NO_COLOR", "1")], &["1 of 2 brokers ready", "unready"]);
    assert!(!plain.contains("\u{1b}[3"), "{plain}");
}

#[test]
fn errors_are_in_colour_and_in_lines() {
    let closed = format!("127.0.0.1:{}", free_tcp_port());
    let args = ["send", "t", "x", "--wait", "0.2", "--broker", &closed];
    shown(&args, &[], &["\u{1b}[31merror:\u{1b}[0m no broker", "\r\n  ", "\u{1b}[32mhint:\u{1b}[0m"]);
}

const HOSTILE: &str = "<\u{1b}]0;title\u{7}\r\u{9b}2J\u{202e}>";
const ESCAPED: &str = r"<\u{1b}]0;title\u{7}\r\u009b2J\u202e>";

#[test]
fn control_characters_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    require_redis!();
    let redis = Redis::start();
    let address = redis.address();
    let at = |args: &[&str]| run(&[args, &["--broker", &address]].concat(), b"").succeeded();
    at(&["topic", "retain", "t", "--forever"]);
    at(&["send", "t", HOSTILE]);
    at(&["push", "q", HOSTILE]);
    at(&["consume", "t", "-g", "dead", "--max", "1", "--max-deliveries", "1", "--exec", "false"]);
    redis.text(&["XGROUP", "CREATE", &stream_of("t"), HOSTILE, "0"]);
    let _server = Running::start(&["serve", "s", "--exec", "cat", "--broker", &address]);
    for command in [
        "consume t -g a --max 1",
        "tail t --from start --max 1",
        "pop q --max 1",
        "dlq show t --all",
        "topics t",
        "groups t",
        "topic delete t",
        &format!("call s {HOSTILE} --timeout 30s"),
        &format!("dlq show t {HOSTILE}"),
        "consume t -g b --max 1 --exec cat>&2",
    ] {
        let args: Vec<&str> = command.split(' ').chain(["--broker", &address]).collect();
        let text = shown(&args, &[], &[ESCAPED]);
        assert!(!text.contains(['\u{7}', '\u{9b}', '\u{202e}']), "{command:?}: {text:?}");
    }
    let json = shown(&["consume", "t", "-g", "c", "--max", "1", "--json", "-q", "--broker", &address], &[], &["}\r\n"]);
    assert!(!json.contains('\u{9b}'), "{json:?}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["body"], HOSTILE);
    assert_eq!(at(&["consume", "t", "-g", "d", "--max", "1"]).text(), format!("{HOSTILE}\n"));
}

#[test]
fn log_lines_keep_their_colour_and_escape_server_replies() {
    use std::io::Write;
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in server.incoming().map_while(Result::ok) {
            let _ = client.read(&mut [0; 4096]);
            let _ = client.write_all("-ERR <\u{1b}]0;title\u{7}\u{b}>\r\n".repeat(10).as_bytes());
            let _ = std::io::copy(&mut client, &mut std::io::sink());
        }
    });
    let text = shown(&["consume", "t", "-g", "g", "--broker", &address], &[], &["\u{1b}[33m WARN", "title", ">"]);
    assert!(!text.contains(['\u{7}', '\u{b}']) && !text.contains("\u{1b}]"), "{text:?}");
}

#[test]
fn a_rejected_argument_is_not_echoed_as_a_terminal_command() {
    let text = shown(&["send", HOSTILE, "x"], &[], &["a name must be"]);
    assert!(!text.contains(['\u{7}', '\u{9b}', '\u{202e}']) && !text.contains("\u{1b}]"), "{text:?}");
}
