//! Follows "Coming from" under load. The Java side is the library if `FLOTA_JAVA_CLASSPATH` has it and `interop/java/Peer.java`,
//! and otherwise writes the library's format.

use std::io::{Write, pipe};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread;

use serde_json::Value;

use super::format::{Writer, body, number_in, payload};
use super::numbers;
use crate::support::{Redis, Running, eventually, require_redis, run};

#[test]
fn a_switch_handles_each_message_once() {
    require_redis!();
    let quarter: u32 = std::env::var("FLOTA_JAVA_MESSAGES").map_or(600, |count| count.parse().unwrap()) / 4;
    let (server, part) = (&Redis::start(), |nth| nth * quarter..(nth + 1) * quarter);
    let address = server.address();
    let workers = |more: &[&str]| {
        [(); 3].map(|()| Running::start(&[&["consume", "t", "-g", "g", "--json", "--broker", &address], more].concat()))
    };
    let stop = |workers: [Running; 3]| {
        workers.iter().for_each(|worker| worker.signal("TERM"));
        numbers(&workers.map(|worker| worker.ended().json()).concat())
    };

    produce(server, part(0));
    let (by_java, mut by_flota) = thread::scope(|scope| {
        let (running, is_running) = channel();
        let java = scope.spawn(move || consume(server, &is_running));
        eventually(|| server.count(&["XLEN", "stream:topic:t:dlq"]), |dead| *dead > u64::from(quarter / 20));
        let beside = workers(&["--claim-after", "5m"]);
        produce(server, part(1));
        // Java acknowledges an entry before it stores the retry, so an empty set alone proves nothing.
        let ended = || {
            server.count(&["XLEN", "stream:topic:t:dlq"]) + beside.iter().map(|it| it.lines().len() as u64).sum::<u64>()
        };
        eventually(|| ended() + server.count(&["LLEN", "handled"]), |count| *count >= u64::from(2 * quarter));
        assert_eq!(server.count(&["ZCARD", "streaming:mq:retry:t"]), 0);
        drop(running);
        java.join().unwrap();
        (server.ask(&["LRANGE", "handled", "0", "-1"]), stop(beside))
    });

    let ordered = workers(&["--order", "key"]);
    produce(server, part(2));
    let replayed = run(&["dlq", "replay", "t", "--all", "--broker", &address], b"").succeeded();
    run(&["send", "t", "--broker", &address], lines(part(3)).as_bytes()).succeeded();
    let left = 4 * quarter as usize - by_java.len() - by_flota.len();
    eventually(|| ordered.iter().map(|worker| worker.lines().len()).sum::<usize>(), |count| *count >= left);
    println!(
        "Java handled {}, and Flota {} beside it and {left} alone; {}",
        by_java.len(),
        by_flota.len(),
        replayed.text()
    );
    by_flota.extend(stop(ordered).into_iter().chain(by_java.iter().map(|number| number_in(number))));
    by_flota.sort_unstable();
    assert_eq!(by_flota, (0..4 * quarter).collect::<Vec<_>>());
    assert_eq!(server.count(&["XLEN", "stream:topic:t:dlq"]), 0);
}

fn lines(numbers: Range<u32>) -> String {
    numbers.map(|number| body(number) + "\n").collect()
}

fn peer(server: &Redis, role: &str) -> Option<(Running, impl Write + use<>)> {
    let (mut java, (input, writer)) = (Command::new("java"), pipe().unwrap());
    java.args(["-cp", &std::env::var("FLOTA_JAVA_CLASSPATH").ok()?, "Peer", &server.address(), role]);
    java.stdout(Stdio::piped()).stderr(Stdio::piped());
    Some((Running::reading(java, input), writer))
}

fn produce(server: &Redis, numbers: Range<u32>) {
    let Some((java, mut input)) = peer(server, "produce") else {
        let mut writer = Writer { connection: server.connect(), prefix: "" };
        return numbers.for_each(|number| writer.send(number, &payload(number)));
    };
    input.write_all(lines(numbers).as_bytes()).unwrap();
    drop(input);
    java.ended().succeeded();
}

/// Retries every seventh message twice, and dead-letters every thirteenth. The others go to the list `handled`.
fn consume(server: &Redis, is_running: &Receiver<()>) {
    if let Some((java, input)) = peer(server, "consume") {
        is_running.recv().unwrap_err();
        drop(input);
        return drop(java.ended().succeeded());
    }
    let (mut redis, mut writer) = (server.connect(), Writer { connection: server.connect(), prefix: "" });
    let streams = [0, 1, 2, 3].map(|partition| format!("stream:topic:t:p:{partition}"));
    streams.iter().for_each(|stream| drop(redis.ask(&["XGROUP", "CREATE", stream, "g", "0"])));
    for stream in streams.iter().cycle().take_while(|_| is_running.try_recv() == Err(TryRecvError::Empty)) {
        let entry =
            redis.ask(&["XREADGROUP", "GROUP", "g", "java", "COUNT", "1", "BLOCK", "1", "STREAMS", stream, ">"]);
        let [_, id, _, headers, _, text, _, retries, ..] = &entry[..] else { continue };
        let payload = match serde_json::from_str::<Value>(headers).unwrap()["x-payload-hash-ref"].as_str() {
            Some(key) => serde_json::from_str(&redis.ask(&["GETDEL", key])[0]).unwrap(),
            None => Value::from(text.as_str()),
        };
        match (number_in(&payload.to_string()), retries.parse().unwrap()) {
            (number, retries @ 0..2) if number % 7 == 0 => writer.retry(number, &payload, retries + 1),
            (number, retries) if number % 13 == 0 => writer.dead_letter(number, &payload, retries),
            (number, _) => drop(redis.ask(&["RPUSH", "handled", &number.to_string()])),
        }
        redis.ask(&["XACK", stream, "g", id]);
    }
}
