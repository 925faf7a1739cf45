//! A server that refuses Flota's scripts gets no message, and the remedy is named.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::support::{Redis, require_redis, run, stream_of};

#[test]
fn a_sharded_server_is_refused() {
    require_redis!();
    let refuse = |words: &[String]| {
        (words[2].parse::<u32>().unwrap() > 1).then_some("CROSSSLOT Keys in request don't hash to the same slot")
    };
    assert_refused(refuse, "NoCluster");
}

#[test]
fn a_server_that_requires_declared_keys_is_refused() {
    require_redis!();
    let refuse = |words: &[String]| {
        let has = |word: &String| word.contains("streaming:mq:draining");
        (has(&words[1]) && !words[3..].iter().any(has)).then_some("ERR script tried accessing undeclared key")
    };
    assert_refused(refuse, "allow-undeclared-keys");
}

fn assert_refused(refuse: fn(&[String]) -> Option<&'static str>, remedy: &str) {
    let server = Redis::start();
    let broker = format!("--broker={}", stand_in(&server, refuse));
    let sent = run(&["send", "t", "x", "--wait=3", &broker], b"");
    assert!(sent.code() == 1 && sent.err.contains(remedy) && !sent.err.contains("ACL"), "{sent:?}");
    assert_eq!(server.count(&["EXISTS", &stream_of("t")]), 0);
    let doctor = run(&["doctor", &broker], b"");
    assert!(doctor.code() == 1 && doctor.text().contains(remedy), "{doctor:?}");
}

/// The address of a proxy that answers `EVAL` with the error that `refuse` returns.
fn stand_in(server: &Redis, refuse: fn(&[String]) -> Option<&'static str>) -> String {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.address);
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut upstream = TcpStream::connect(server).unwrap();
            let (mut from, mut to) = (upstream.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || {
                let mut commands = BufReader::new(client);
                while let Some(mut words) = read_command(&mut commands) {
                    if let Some(error) = (words[0] == "EVAL").then(|| refuse(&words)).flatten() {
                        words = ["EVAL", "return {err = ARGV[1]}", "0", error].map(String::from).into();
                    }
                    let body: Vec<String> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
                    upstream.write_all(format!("*{}\r\n{}", words.len(), body.concat()).as_bytes())?;
                }
                upstream.shutdown(Shutdown::Both)
            });
        }
    });
    address
}

fn read_command(from: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    let length = |from: &mut BufReader<TcpStream>| from.lines().next()?.ok()?.get(1..)?.parse::<usize>().ok();
    let word = |from: &mut BufReader<TcpStream>| {
        let mut bytes = vec![0; length(from)? + 2];
        from.read_exact(&mut bytes).ok()?;
        String::from_utf8(bytes[..bytes.len() - 2].into()).ok()
    };
    (0..length(from)?).map(|_| word(from)).collect()
}
