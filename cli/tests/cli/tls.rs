//! TLS flags and variables, the announcer's choice of listener, and moving a fleet to TLS.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::UdpSocket;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use flota_test_support::certs::Authority;

use crate::connect::run_with;
use crate::support::{
    PATIENCE, Redis, Running, broadcast, broadcast_address, eventually, flota, free_tcp_port, free_udp_port,
    require_redis,
};

const NAME: &str = "fleet.invalid";

struct Certificates {
    ca: Authority,
    /// The `FLOTA_TLS_*` variables for mutual TLS.
    variables: [(&'static str, String); 4],
}

impl Certificates {
    fn new() -> Self {
        let ca = Authority::new();
        let client = ca.issue("client", &[]);
        let variables = [
            ("FLOTA_TLS_CA", ca.ca()),
            ("FLOTA_TLS_CERT", client.cert),
            ("FLOTA_TLS_KEY", client.key),
            ("FLOTA_TLS_SERVER_NAME", NAME.to_string()),
        ];
        Self { ca, variables }
    }

    /// Opens a TLS listener on a running server and returns its port.
    fn listen(&self, server: &Redis) -> u16 {
        let port = free_tcp_port();
        for pair in self.ca.server_args(port, &self.ca.issue(&port.to_string(), &[NAME])).chunks(2).rev() {
            assert_eq!(server.text(&["CONFIG", "SET", &pair[0][2..], &pair[1]]), "OK");
        }
        port
    }

    fn command(&self, args: &[&str], is_tls: bool) -> Command {
        let mut command = flota(args);
        command.envs(self.variables.iter().filter(|_| is_tls).cloned());
        command
    }
}

#[test]
fn flags_and_both_sets_of_variables_connect_with_mutual_tls() {
    require_redis!();
    let (certificates, server) = (Certificates::new(), Redis::start());
    let broker = format!("127.0.0.1:{}", certificates.listen(&server));
    let [ca, cert, key, name] = certificates.variables.each_ref().map(|(_, value)| value.as_str());
    let send = ["send", "t", "a", "--broker", &broker];
    let flags = ["--tls-ca", ca, "--tls-cert", cert, "--tls-key", key, "--tls-server-name", name];
    run_with(&[&send[..], &flags].concat(), &[]).succeeded();
    assert!(certificates.command(&send, true).output().unwrap().status.success());
    let identity = [("IMQ_REDIS_TLS_CERT_FILE", cert), ("IMQ_REDIS_TLS_KEY_FILE", key)];
    let with = |more: &[(&str, &str)]| run_with(&send, &[&identity, more].concat());
    with(&[("IMQ_REDIS_TLS_CA_FILE", ca), ("IMQ_REDIS_TLS_SERVERNAME", name)]).succeeded();
    // The system's roots, as OpenSSL finds them.
    with(&[("SSL_CERT_FILE", ca), ("IMQ_REDIS_TLS_SERVERNAME", name)]).succeeded();
    assert!(with(&[("IMQ_REDIS_TLS_REJECT_UNAUTHORIZED", "0")]).succeeded().err.contains("not verified"));

    let wrong_name = with(&[("IMQ_REDIS_TLS_CA_FILE", ca)]);
    assert!(wrong_name.code() == 1 && wrong_name.err.contains("--tls-server-name"), "{wrong_name:?}");
    let missing = with(&[("IMQ_REDIS_TLS_CA_FILE", "/no/such/ca.crt")]);
    assert!(missing.code() == 2 && missing.err.contains("/no/such/ca.crt"), "{missing:?}");
    assert_eq!(server.text(&["XLEN", "stream:topic:t:p:0"]), "5");
}

#[test]
fn the_announcer_advertises_the_listener_that_is_open() {
    require_redis!();
    let (certificates, server) = (Certificates::new(), Redis::start());
    let start = |preference: &str| {
        let socket = UdpSocket::bind(("0.0.0.0", free_udp_port())).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let to = broadcast_address(socket.local_addr().unwrap().port());
        let args =
            ["announce", "--redis", &server.address(), "--advertise", "127.0.0.1", "--to", &to, "--interval", "0.1"];
        let mut command = flota(&args);
        command.env("REDIS_BROADCAST_TLS", preference);
        (Running::of(command), socket)
    };
    // The next announcement other than `previous`, as status, address and marker.
    let next = |socket: &UdpSocket, previous: &str| loop {
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).unwrap();
        let fields: Vec<_> = std::str::from_utf8(&buffer[..length]).unwrap().split('\t').collect();
        let summary = [&fields[2..4], fields.get(5..).unwrap_or_default()].concat().join(" ");
        if summary != previous {
            return summary;
        }
    };
    let (up, down) = (format!("up {} plain", server.address), format!("down {}", server.address));
    let [any, plain_only, tls_only] = ["", "0", "1"].map(start);
    assert_eq!([next(&any.1, ""), next(&plain_only.1, "")], [up.as_str(); 2]);
    tls_only.0.until_said("the server has no TLS listener");

    let tls_up = format!("up 127.0.0.1:{} tls", certificates.listen(&server));
    assert_eq!(next(&tls_only.1, ""), tls_up);

    assert_eq!(server.text(&["CONFIG", "SET", "port", "0"]), "OK");
    assert_eq!([next(&any.1, &up), next(&any.1, &down), next(&plain_only.1, &up)], [down.as_str(), &tls_up, &down]);
    plain_only.0.until_said("the server has no plaintext listener");
}

/// A `flota send` that gets a numbered line every few milliseconds.
struct Producer {
    stop: Sender<()>,
    thread: JoinHandle<Vec<String>>,
}

impl Producer {
    fn start(mut command: Command, name: &'static str) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            let mut sent = Vec::new();
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                sent.push(format!("{name}-{}", sent.len()));
                writeln!(child.stdin.as_ref().unwrap(), "{}", sent[sent.len() - 1]).unwrap();
            }
            drop(child.stdin.take());
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            sent
        });
        Self { stop, thread }
    }

    /// The messages sent, all confirmed.
    fn finish(self) -> Vec<String> {
        self.stop.send(()).unwrap();
        self.thread.join().unwrap()
    }
}

/// The steps of `docs/tls.md`, while messages flow.
#[test]
fn a_fleet_moves_from_plaintext_to_tls_without_losing_a_message() {
    require_redis!();
    let (certificates, servers, port) = (Certificates::new(), [Redis::start(), Redis::start()], free_udp_port());
    let (to, discover) = (broadcast_address(port), format!("--discover=0.0.0.0:{port}"));
    let announcer = |port: u16, is_tls: bool| {
        let address = format!("127.0.0.1:{port}");
        let running = Running::of(
            certificates.command(&["announce", "--redis", &address, "--advertise", &address, "--to", &to], is_tls),
        );
        running.until_said(&format!("announcing {address}"));
        running
    };
    let consumer =
        |is_tls| Running::of(certificates.command(&["consume", "t", "-g", "g", "--json", &discover], is_tls));
    let producer = |name, is_tls| Producer::start(certificates.command(&["send", "t", &discover], is_tls), name);
    let field = |line: &str, name: &str| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()[name].as_str().unwrap().to_string()
    };
    // Waits until the consumer gets new messages of this producer through each of these ports.
    let flows = |consumer: &Running, from: &str, ports: &[u16]| {
        let before = consumer.lines().len();
        let brokers = || {
            let lines = consumer.lines().split_off(before);
            lines
                .iter()
                .filter(|line| field(line, "body").starts_with(from))
                .map(|line| field(line, "broker"))
                .collect()
        };
        let wanted: BTreeSet<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        // The count shows progress while the consumer works through a backlog.
        eventually(
            || (consumer.lines().len(), brokers()),
            |(_, seen): &(_, BTreeSet<String>)| seen.is_superset(&wanted),
        );
    };
    let stop = |running: Running| {
        running.signal("TERM");
        running.ended().succeeded().text()
    };

    let plain_ports = servers.each_ref().map(|server| server.address.port());
    let plain_announcers = plain_ports.map(|port| announcer(port, false));
    let (old_consumer, old_producer) = (consumer(false), producer("old", false));
    flows(&old_consumer, "old", &plain_ports);

    // 1. Both listeners are open and announced.
    let tls_ports = servers.each_ref().map(|server| certificates.listen(server));
    let _tls_announcers = tls_ports.map(|port| announcer(port, true));

    // 2. Services are replaced one at a time; old and new ones exchange messages.
    let (new_consumer, new_producer) = (consumer(true), producer("new", true));
    flows(&new_consumer, "old", &tls_ports);
    flows(&old_consumer, "new", &plain_ports);
    let mut sent = old_producer.finish();
    let mut handled = stop(old_consumer);

    // 3. Plaintext is no longer announced, and then closed.
    drop(plain_announcers.map(stop));
    for server in &servers {
        server.text(&["CLIENT", "KILL", "LADDR", &server.address()]);
        assert_eq!(server.text(&["CONFIG", "SET", "port", "0"]), "OK");
    }
    flows(&new_consumer, "new", &tls_ports);
    sent.extend(new_producer.finish());

    let missing = || {
        let lines = new_consumer.lines();
        let seen: BTreeSet<_> =
            handled.lines().chain(lines.iter().map(String::as_str)).map(|line| field(line, "body")).collect();
        sent.iter().filter(|body| !seen.contains(*body)).count()
    };
    eventually(missing, |missing| *missing == 0);
    handled += &stop(new_consumer);
    println!("{} sent, {} handled", sent.len(), handled.lines().count());
}

#[test]
fn output_names_the_port_in_use_after_a_switch() {
    require_redis!();
    let (certificates, servers, port) = (Certificates::new(), [Redis::start(), Redis::start()], free_udp_port());
    let tls = servers.each_ref().map(|server| format!("127.0.0.1:{}", certificates.listen(server)));
    let discover = format!("--discover=0.0.0.0:{port}");
    let consumer = Running::of(certificates.command(&["consume", "t", "-g", "g", "--json", &discover], true));
    let deliver = |at: usize, announced: [&str; 2]| {
        servers[at].text(&["XADD", "stream:topic:t:p:0", "*", "payload", "a"]);
        let announce = || {
            for (guid, address) in announced.iter().enumerate() {
                broadcast(port, &format!("imq-broker\t{guid:08x}-0000-4000-8000-000000000000\tup\t{address}\t1"));
            }
            consumer.lines().len()
        };
        eventually(announce, |lines| *lines > at);
    };
    // The second broker is first known by its plaintext port.
    deliver(0, [&tls[0], &servers[1].address()]);
    deliver(1, [&tls[0], &tls[1]]);
    assert!(consumer.lines()[1].contains(&tls[1]), "{:?}", consumer.lines());
}
