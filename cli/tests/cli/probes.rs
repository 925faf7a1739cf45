//! `--metrics`: `/metrics`, `/healthz` and `/readyz` of long-running commands.

#![cfg(feature = "monitoring")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::support::{
    Folder, PATIENCE, Redis, Running, broadcast_address, eventually, free_tcp_port, free_udp_port, require_redis, run,
};

struct Monitored {
    process: Running,
    address: String,
}

impl Monitored {
    fn start(args: &[&str]) -> Self {
        let process = Running::start(&[args, &["--metrics", "127.0.0.1:0"]].concat());
        let address = process.until_said("serving /metrics").split("http://").nth(1).unwrap().to_string();
        Self { process, address }
    }

    fn get(&self, path: &str) -> (u16, String) {
        let (mut stream, mut response) = (TcpStream::connect(&self.address).unwrap(), String::new());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_string())
    }

    /// Waits for a response with this status whose body contains `text`.
    fn expect(&self, path: &str, status: u16, text: &str) -> String {
        eventually(|| self.get(path), |(got, body)| *got == status && body.contains(text)).1
    }
}

#[test]
fn a_consumer_counts_its_messages_and_is_ready_only_while_it_can_read() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address);
    let consumer = Monitored::start(&["consume", "t", "-g", "g", &broker]);
    consumer.expect("/readyz", 200, "healthy");
    run(&["send", "t", &broker], b"a\nb\nc\n").succeeded();
    let metrics = consumer.expect("/metrics", 200, "flota_messages_acknowledged_total{topic=\"t\",group=\"g\"} 3\n");
    assert!(metrics.contains("\nflota_process_ready 1\n"), "{metrics}");
    assert_eq!(consumer.get("/").0, 404);

    server.text(&["ACL", "SETUSER", "default", "-xreadgroup"]);
    assert!(consumer.expect("/readyz", 503, "not_consuming").contains("NOPERM"));
    assert_eq!(consumer.get("/healthz").0, 200);
    drop(server);
    consumer.expect("/readyz", 503, "no_broker");
    assert_eq!(consumer.get("/healthz").0, 200);
}

#[test]
fn every_long_running_command_serves_the_probes() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address);
    for args in [&["pop", "q"][..], &["subscribe", "c"], &["tail", "t"], &["watch"], &["serve", "s", "--exec=cat"]] {
        let command = Monitored::start(&[args, &[&broker]].concat());
        command.expect("/readyz", 200, "healthy");
        if args[0] == "serve" {
            run(&["call", "s", "a", "--timeout=1m", &broker], b"").succeeded();
            command.expect("/metrics", 200, "flota_handler_duration_seconds_bucket{");
        }
        command.process.signal("TERM");
        command.process.ended().succeeded();
    }
}

#[test]
fn commands_that_keep_timing_out_make_a_worker_unready() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address);
    run(&["send", "t", &broker], b"a\nb\nc\n").succeeded();
    let worker = Monitored::start(&["consume", "t", "-g", "g", "--exec=sleep 60", "--handler-timeout=100ms", &broker]);
    worker.expect("/readyz", 503, "handlers_stuck");
    assert_eq!(worker.get("/healthz").0, 200);
}

#[test]
fn a_worker_that_finishes_its_message_is_live_but_not_ready() {
    require_redis!();
    let server = Redis::start();
    let broker = format!("--broker={}", server.address);
    run(&["send", "t", "a", &broker], b"").succeeded();
    let exec = "--exec=echo begun >&2; sleep 3600";
    let worker = Monitored::start(&["consume", "t", "-g", "g", exec, "--handler-timeout=1h", &broker]);
    worker.process.until_said("begun");
    worker.process.signal("TERM");
    worker.expect("/readyz", 503, "shutting_down");
    assert_eq!(worker.get("/healthz").0, 200);
}

#[test]
fn an_announcer_counts_its_own_server_once_and_as_ready_even_if_it_is_a_replica() {
    require_redis!();
    let (server, other) = (Redis::start(), Redis::start());
    let (address, to) = (server.address(), broadcast_address(free_udp_port()));
    let drain = ["--drain-on-stop=30s", "--broker", &other.address()];
    let announcer = Monitored::start(
        &[&["announce", "--redis", &address, "--advertise", &address, "--to", &to], &drain[..]].concat(),
    );
    for can_send in [1, 0] {
        let series = format!("\nflota_client_broker_ready{{broker=\"{address}\"}} {can_send}\n");
        announcer.expect("/metrics", 200, "\nflota_announcer_unprocessed_messages 0\n");
        announcer.expect("/metrics", 200, &series);
        let metrics = announcer.expect("/metrics", 200, "\nflota_client_brokers{state=\"ready\"} 1\n");
        assert!(metrics.contains(&series) && !metrics.contains(&other.address()), "{metrics}");
        server.text(&["REPLICAOF", "127.0.0.1", &other.address.port().to_string()]);
    }
}

#[test]
fn an_announcer_is_ready_while_it_announces() {
    require_redis!();
    let (port, to) = (free_tcp_port(), broadcast_address(free_udp_port()));
    let address = format!("127.0.0.1:{port}");
    let announcer =
        Monitored::start(&["announce", "--redis", &address, "--advertise", &address, "--to", &to, "--interval=0.1"]);
    announcer.expect("/readyz", 503, "no_broker");
    let server = Redis::on_port(port, &[]);
    announcer.expect("/readyz", 200, "healthy");
    let metrics = announcer.expect("/metrics", 200, "\nflota_announcer_unprocessed_messages 0\n");
    assert!(metrics.contains("\nflota_announcer_destinations 1\n"), "{metrics}");
    server.text(&["CLIENT", "PAUSE", "600000"]);
    announcer.expect("/readyz", 503, "not_announcing");
    assert_eq!(announcer.get("/healthz").0, 200);
}

#[test]
fn an_announcer_with_another_name_or_key_than_its_fleet_is_degraded() {
    require_redis!();
    let (servers, folder) = (Redis::several(5, &[]), Folder::new());
    let [key, wrong_key] = ["1", "2"].map(|digit| {
        std::fs::write(folder.path().join(digit), digit.repeat(64)).unwrap();
        format!("--announce-key-file={}", folder.path().join(digit).display())
    });
    let via = format!("--bootstrap={}", servers[0].address);
    let announce = |at: usize, flags: &[&str]| {
        Monitored::start(&[&["announce", "--redis", &servers[at].address(), &via], flags].concat())
    };
    let (member, _second) = (announce(0, &[&key]), crate::bootstrap::join(&servers[1], &servers[0], &[&key]));
    for (at, flags, cause) in [
        (2, &[&key, "--name=other"][..], "other brokers have another fleet name"),
        (3, &[], "other brokers sign their roster entries"),
    ] {
        let stranger = announce(at, flags);
        assert!(stranger.expect("/readyz", 200, cause).starts_with("degraded"));
        stranger.process.until_said(cause);
    }
    let stranger = announce(4, &[&wrong_key]);
    stranger.expect("/readyz", 200, "do not sign with this announcer's key");
    member.process.until_said("its signature is invalid");
    member.expect("/readyz", 200, "healthy");
    std::fs::copy(folder.path().join("1"), folder.path().join("2")).unwrap();
    stranger.expect("/readyz", 200, "healthy");
    eventually(|| crate::bootstrap::used(&servers[0].address(), &[&key], &servers), |used| used[4]);
}

#[test]
fn idle_connections_are_closed_to_make_room_for_probes() {
    let dev = Monitored::start(&["dev", "--brokers=1", "--to", &broadcast_address(free_udp_port())]);
    let mut idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&dev.address).unwrap()).collect();
    idle[99].write_all(b"GET /metr").unwrap();
    dev.expect("/readyz", 200, "healthy");
    idle[0].set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_busy_port_and_a_bad_address_are_errors_at_the_start() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, broker) =
        (taken.local_addr().unwrap().to_string(), format!("--broker=127.0.0.1:{}", free_tcp_port()));
    let busy = run(&["consume", "t", "-g", "g", "--metrics", &address, &broker], b"");
    assert!(busy.code() == 1 && busy.err.contains(&format!("cannot serve metrics on {address}")), "{busy:?}");
    let bad = run(&["consume", "t", "-g", "g", "--metrics", "9464", &broker], b"");
    assert!(bad.code() == 2 && bad.err.contains("expected IP:PORT"), "{bad:?}");
}

#[test]
#[cfg(target_os = "linux")]
fn the_probes_answer_while_the_process_is_out_of_descriptors() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    require_redis!();
    let server = Redis::start();
    let consumer = Monitored::start(&["consume", "t", "-g", "g", "--broker", &server.address()]);
    consumer.expect("/readyz", 200, "healthy");
    // The listener's reserve is opened before any broker connection, so a limit just above it leaves room for none.
    let is_reserved = |fd: &u64| {
        std::fs::read_link(format!("/proc/{}/fd/{fd}", consumer.process.id())).is_ok_and(|to| to.ends_with("null"))
    };
    let limit = (0..64).rfind(is_reserved).unwrap() + 1;
    let (pid, usual) = (Pid::from_raw(consumer.process.id().try_into().unwrap()), getrlimit(Resource::Nofile));
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(limit), ..usual }).unwrap();
    server.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
    consumer.expect("/readyz", 503, &format!("out of file descriptors (the limit is {limit})"));
    let _idle = [(); 8].map(|()| TcpStream::connect(&consumer.address).unwrap());
    consumer.expect("/healthz", 200, "out of file descriptors");
    prlimit(pid, Resource::Nofile, usual).unwrap();
    consumer.expect("/readyz", 200, "healthy");
}
