//! A server that loses its data is reported, however that happens.

use crate::bootstrap::join;
use crate::support::{Redis, Running, eventually, require_redis, run, stream_of};

/// Two announced servers. The second has 50 messages by the roster's count, of which a consumer is busy with one.
fn busy_fleet() -> (Vec<Redis>, [Running; 2], Running) {
    let servers = Redis::several(2, &[]);
    let announcers = [0, 1].map(|at| join(&servers[at], &servers[0], &[]));
    let worker = Running::start(&["consume", "t", "-g", "g", "--exec=sleep 600", "--bootstrap", &servers[0].address()]);
    eventually(|| servers[1].count(&["EXISTS", &stream_of("t")]), |exists| *exists == 1);
    send(&servers, 50, 50);
    (servers, announcers, worker)
}

fn send(servers: &[Redis], count: usize, total: usize) {
    run(&["send", "t", "--broker", &servers[1].address()], "x\n".repeat(count).as_bytes()).succeeded();
    let counted = format!(" {total} in t");
    eventually(|| servers[0].text(&["HVALS", "streaming:mq:roster"]), |roster| roster.contains(&counted));
}

fn until_the_doctor_misses(servers: &[Redis], messages: &str) {
    let doctor = || run(&["doctor", "--bootstrap", &servers[0].address()], b"");
    eventually(doctor, |said| said.code() == 1 && said.text().contains(&format!("vanished with {messages}")));
}

#[test]
fn a_flush_is_reported_until_the_operator_removes_it_even_if_the_store_id_is_restored() {
    require_redis!();
    let (servers, announcers, _worker) = busy_fleet();
    let store = servers[1].text(&["GET", "streaming:mq:store"]);
    servers[1].text(&[
        "EVAL",
        "redis.call('FLUSHALL') redis.call('SET', KEYS[1], ARGV[1])",
        "1",
        "streaming:mq:store",
        &store,
    ]);
    announcers[1].until_said("about 50 unprocessed messages");
    until_the_doctor_misses(&servers, "50 unprocessed messages");

    let via = format!("--bootstrap={}", servers[0].address());
    run(&["roster", "remove", &servers[1].address(), &via], b"").succeeded();
    assert!(!run(&["doctor", &via], b"").text().contains("vanished"));
    assert_eq!(run(&["roster", "--json", &via], b"").json().len(), 2);
}

#[test]
fn a_restart_from_an_older_snapshot_is_reported() {
    require_redis!();
    let (mut servers, announcers, _worker) = busy_fleet();
    servers[1].text(&["SAVE"]);
    send(&servers, 30, 80);
    servers[1].kill();
    servers[1].start_again();
    announcers[1].until_said("about 30 unprocessed messages");
    until_the_doctor_misses(&servers, "30 unprocessed messages");
}

#[test]
fn without_an_announcer_consumers_of_topics_and_lists_report_a_flush() {
    require_redis!();
    for (command, text) in
        [(&["consume", "t", "-g", "g"][..], "messages that waited there are lost"), (&["pop", "t"], "another store id")]
    {
        let server = Redis::start();
        let broker = format!("--broker={}", server.address());
        let consumer = Running::start(&[command, &[&broker]].concat());
        run(&[if command[0] == "pop" { "push" } else { "send" }, "t", "x", &broker], b"").succeeded();
        eventually(|| consumer.lines(), |lines| lines.len() == 1);
        server.text(&["FLUSHALL"]);
        consumer.until_said(text);
    }
}

#[test]
fn a_busy_consumer_reports_a_deleted_stream() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address());
    run(&["send", "t", &broker], "x\n".repeat(5_000).as_bytes()).succeeded();
    let worker = Running::start(&["consume", "t", "-g", "g", "--exec=sleep 0.1", &broker]);
    eventually(
        || server.text(&["XINFO", "CONSUMERS", &stream_of("t"), "g"]),
        |consumers| consumers.contains("pending"),
    );
    eventually(|| server.pending("t", "g"), |pending| *pending > 0);
    server.text(&["DEL", &stream_of("t")]);
    worker.until_said("a stream of topic t was deleted");
}
