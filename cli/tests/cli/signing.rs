//! `--announce-key-file`: signed announcements between real processes.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use flota_core::announce::{Keys, Signature};
use serde_json::{Value, json};

use crate::support::{
    Folder, PATIENCE, PROBE, Redis, Running, announcement, broadcast, broadcast_address, eventually, flota,
    free_tcp_port, free_udp_port, repeating, require_redis, run,
};

const OLD: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const NEW: &str = "f00102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

#[test]
fn a_forged_datagram_gets_the_password_only_without_a_key() {
    require_redis!();
    let (redis, keys) = (Redis::with(&["--requirepass", "s3cret"]), KeyFile::new(OLD));
    let with_password = |mut command: Command| {
        command.env("FLOTA_PASSWORD", "s3cret");
        Running::of(command)
    };
    let stranger = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    stranger.set_nonblocking(true).unwrap();
    let forged = announcement(stranger.local_addr().unwrap(), 60);

    let port = free_udp_port();
    let _announcer = with_password(announcer(&redis, port, &keys));
    let protected = with_password(watch(port, &["--announce-key-file", &keys.path]));
    protected.until(|line| line["event"] == "ready" && line["address"] == redis.address());
    for (datagram, reason) in [(forged.clone(), "unsigned"), (signed(&forged, NEW, 0), "bad_signature")] {
        broadcast(port, &datagram);
        protected.until(|line| line["event"] == "refused" && line["reason"] == reason);
    }
    assert_eq!(stranger.accept().unwrap_err().kind(), ErrorKind::WouldBlock, "the listener dialled the stranger");

    let unprotected = with_password(watch(port, &[]));
    unprotected.until(|line| line["event"] == "ready" && line["address"] == redis.address());
    broadcast(port, &forged);
    let (mut connection, _) = eventually(|| stranger.accept(), Result::is_ok).unwrap();
    connection.set_nonblocking(false).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut handshake = [0; 4096];
    let length = connection.read(&mut handshake).unwrap();
    assert!(String::from_utf8_lossy(&handshake[..length]).contains("s3cret"));
}

#[test]
fn an_announcer_that_drains_on_stop_verifies_its_peers() {
    require_redis!();
    let (redis, peer, port, keys) = (Redis::start(), Redis::start(), free_udp_port(), KeyFile::new(OLD));
    let mut command = announcer(&redis, port, &keys);
    command.args(["--drain-on-stop", "30s", "--discover", &broadcast_address(port)]);
    let announcer = Running::of(command);
    announcer.until_said("announcing");
    let unsigned = || broadcast(port, &announcement(peer.address, 60));
    assert!(repeating(unsigned, || announcer.until_said("it is not signed")).contains(&peer.address()));
}

#[test]
fn a_key_is_rotated_without_an_outage() {
    require_redis!();
    let (redis, port) = (Redis::start(), free_udp_port());
    let (announcer_keys, listener_keys) = (KeyFile::new(OLD), KeyFile::new(OLD));
    let listener = Running::watching(watch(port, &["-v", "--announce-key-file", &listener_keys.path]), port);
    let first = Running::of(announcer(&redis, port, &announcer_keys));
    listener.until(|line| line["event"] == "ready");

    listener_keys.write("not a key");
    assert!(listener.until_said("keeping the previous announcement keys").contains("line 1"));
    listener_keys.write(&format!("{OLD}\n{NEW}\n"));
    listener.until_said("key file: 2 key(s)");

    let witness_keys = KeyFile::new(NEW);
    let witness = Running::of(watch(port, &["--announce-key-file", &witness_keys.path]));
    witness.until(|line| line["reason"] == "bad_signature");
    announcer_keys.write(&format!("{NEW}\n{OLD}\n"));
    witness.until(|line| line["event"] == "ready");
    listener_keys.write(NEW);
    listener.until_said("key file: 1 key(s)");

    // The `down` and the restarted announcer are both accepted, and the old key no longer is.
    first.signal("TERM");
    first.ended().succeeded();
    listener.until(|line| line["event"] == "withdrawn");
    let _second = Running::of(announcer(&redis, port, &announcer_keys));
    let events = || -> Vec<Value> {
        let lines = listener.lines().into_iter().map(|line| serde_json::from_str::<Value>(&line).unwrap());
        lines.filter(|line| line["example"] != PROBE).map(|line| line["event"].clone()).collect()
    };
    eventually(events, |events| events.len() >= 5);
    broadcast(port, &signed(&announcement(redis.address, 1), OLD, 0));
    listener.until(|line| line["reason"] == "bad_signature" && line["count"] == 1);
    assert_eq!(events(), ["announced", "ready", "withdrawn", "announced", "ready", "refused"]);
}

#[test]
fn clock_skew_is_named_by_watch_and_by_the_no_broker_error() {
    let (keys, port) = (KeyFile::new(OLD), free_udp_port());
    let up = announcement((Ipv4Addr::LOCALHOST, free_tcp_port()).into(), 1);
    let ahead = || broadcast(port, &signed(&up, OLD, 3_600));
    let listener = Running::of(watch(port, &["--announce-key-file", &keys.path]));
    let refused = repeating(ahead, || listener.until(|line| line["event"] == "refused"));
    assert_eq!(refused["reason"], "clock_skew");
    assert!((3_570_000..=3_600_000).contains(&refused["offset_ms"].as_i64().unwrap()), "{refused}");
    assert!(refused["sender"].as_str().unwrap().starts_with("127.0.0.1:"), "{refused}");

    let topics =
        ["topics", "-q", "--discover", &broadcast_address(port), "--wait", "3", "--announce-key-file", &keys.path];
    let said = repeating(ahead, || run(&topics, b""));
    for part in
        ["no broker was ready", "with clock skew", "s ahead of this host's clock", "hint: synchronise the clocks"]
    {
        assert!(said.err.contains(part), "{part}: {said:?}");
    }
}

#[test]
fn dev_signs_with_the_key_in_the_environment() {
    let (keys, socket) = (KeyFile::new(OLD), UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    let mut dev = flota(&["dev", "--brokers", "1", "--to", &socket.local_addr().unwrap().to_string()]);
    dev.env("FLOTA_ANNOUNCE_KEY_FILE", &keys.path);
    let _dev = Running::of(dev);
    let mut datagram = [0; 1024];
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let length = socket.recv(&mut datagram).unwrap();
    assert_eq!(Keys::parse(OLD).unwrap().verify(&Signature::parse(&datagram[..length]).unwrap()), Some(0));
}

#[test]
fn commands_run_by_exec_get_the_key_file() {
    require_redis!();
    let (redis, keys) = (Redis::start(), KeyFile::new(OLD));
    let flags = ["--broker", &redis.address(), "--announce-key-file", &keys.path];
    let _service =
        Running::start(&[&["serve", "env", "--exec", "printenv FLOTA_ANNOUNCE_KEY_FILE"], &flags[..]].concat());
    let answer = run(&[&["call", "env", "x", "--timeout", "25"], &flags[..]].concat(), b"").succeeded();
    assert_eq!(answer.text().trim(), keys.path);
}

#[test]
fn decode_shows_and_verifies_signatures() {
    let authentic = include_str!("../../../fuzz/corpus/announce/signed-up");
    let input = format!(
        "{authentic}\n{}\n{}\n",
        authentic.replace("16379", "16378"),
        announcement(([127, 0, 0, 1], 1).into(), 1)
    );
    let decode = |flags: &[&str]| -> Vec<Value> {
        let lines = run(&[&["decode"], flags].concat(), input.as_bytes()).succeeded().json();
        lines.iter().map(|line| json!([line["signature"], line["verified"]])).collect()
    };
    let time = json!({ "time_us": 1_700_000_000_000_000u64 });
    assert_eq!(decode(&[]), [json!([time, null]), json!([time, null]), json!([null, null])]);
    let keys = KeyFile::new(&format!("\u{feff}{NEW}\r\n{OLD}\r\n"));
    let second_key = json!({ "time_us": time["time_us"], "key": 2 });
    assert_eq!(
        decode(&["--announce-key-file", &keys.path]),
        [json!([second_key, true]), json!([time, false]), json!([null, false])]
    );
}

#[test]
fn a_bad_key_file_is_refused_without_showing_the_key() {
    let refuse = |path: &str, expected: &str| {
        let said = Running::of(watch(free_udp_port(), &["--announce-key-file", path])).ended();
        assert!(said.code() == 2 && said.err.contains(expected) && !said.err.contains("0a0b0c"), "{said:?}");
    };
    for (text, expected) in [
        (String::new(), "keys: there is no key"),
        (format!("{OLD}\r\n{NEW}0\r\n"), "keys, line 2: the key has an odd number"),
        (format!("# old\nkey={OLD}"), "keys, line 2: the key is not hexadecimal"),
        (OLD[..30].to_string(), "keys, line 1: the key is shorter than 16 bytes"),
    ] {
        refuse(&KeyFile::new(&text).path, expected);
    }
    let folder = Folder::new();
    refuse(folder.path().to_str().unwrap(), "this is a directory");
    refuse(folder.path().join("none").to_str().unwrap(), "the file does not exist");
    refuse(OLD, "not the key itself");
}

pub(crate) struct KeyFile {
    pub(crate) path: String,
    folder: Folder,
}

impl KeyFile {
    pub(crate) fn new(text: &str) -> Self {
        let folder = Folder::new();
        let file = Self { path: folder.path().join("keys").to_str().unwrap().into(), folder };
        file.write(text);
        file
    }

    /// Replaces the file atomically, as Kubernetes does.
    fn write(&self, text: &str) {
        let next = self.folder.path().join("next");
        std::fs::write(&next, text).unwrap();
        std::fs::rename(next, &self.path).unwrap();
    }
}

pub(crate) fn announcer(redis: &Redis, port: u16, keys: &KeyFile) -> Command {
    let (address, to) = (redis.address(), broadcast_address(port));
    let mut command =
        flota(&["announce", "--redis", &address, "--advertise", &address, "--interval", "0.2", "--to", &to]);
    command.args(["--announce-key-file", &keys.path]);
    command
}

fn watch(port: u16, flags: &[&str]) -> Command {
    flota(&[&["watch", "--json", "--discover", &broadcast_address(port)], flags].concat())
}

fn signed(text: &str, key: &str, ahead_s: u64) -> String {
    let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    let mut datagram = text.as_bytes().to_vec();
    Keys::parse(key).unwrap().sign(&mut datagram, (now_ms + ahead_s * 1000) * 1000);
    String::from_utf8(datagram).unwrap()
}
