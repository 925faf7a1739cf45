//! `flota announce` on real networks: the choice of the address, limited broadcast, DNS names and absent hosts.
//!
//! Each test runs in network and mount namespaces of its own, so it can use the default addresses and ports.

#![cfg(target_os = "linux")]

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use crate::isolation::in_namespace;
use crate::support::{Folder, PATIENCE, Redis, Running, eventually, flota, require_redis, run};

const LOOPBACK: &str = "ip link set lo up";
/// This host is 10.77.0.1 on `eth0`. A veth pair joins it to 10.77.0.2 in the namespace `services`. There is no default
/// route.
const TWO_HOSTS: &str = "ip link set lo up && mount -t tmpfs none /var/run && ip netns add services \
    && ip link add eth0 type veth peer name eth0 netns services \
    && ip address add 10.77.0.1/24 dev eth0 && ip link set eth0 up \
    && nsenter --net=/var/run/netns/services sh -c 'ip address add 10.77.0.2/24 dev eth0 && ip link set eth0 up'";

fn on_network(setup: &str, body: impl FnOnce()) {
    require_redis!();
    in_namespace(setup, body);
}

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The kernel marks an interface as running shortly after it is set up.
fn wait_until_running(interface: &str) {
    eventually(|| shell(&format!("ip link show {interface}")), |link| link.contains("state UP"));
}

/// Adds an interface that leads to no other host.
fn add_interface(name: &str, address: &str) {
    shell(&format!("ip link add {name} type veth peer name {name}p && ip address add {address} dev {name}"));
    shell(&format!("ip link set {name}p up && ip link set {name} up"));
    wait_until_running(name);
}

fn open_server() -> Redis {
    Redis::on_port(6379, &["--bind", "0.0.0.0", "--protected-mode", "no"])
}

fn watch_from_other_host() -> Running {
    let mut command = Command::new("nsenter");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.args(["--net=/var/run/netns/services", env!("CARGO_BIN_EXE_flota"), "watch", "--json"]);
    Running::of(command)
}

fn listen(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Returns the statuses of the datagrams that have arrived.
fn take(socket: &UdpSocket) -> Vec<String> {
    socket.set_nonblocking(true).unwrap();
    let mut buffer = [0; 512];
    let mut next =
        || socket.recv(&mut buffer).ok().map(|length| String::from_utf8_lossy(&buffer[..length]).into_owned());
    let statuses = std::iter::from_fn(&mut next).map(|text| text.split('\t').nth(2).unwrap().into()).collect();
    socket.set_nonblocking(false).unwrap();
    statuses
}

/// Waits for three datagrams that arrive from now on.
fn keeps_hearing(socket: &UdpSocket) {
    take(socket);
    (0..3).for_each(|_| _ = socket.recv(&mut [0; 512]).unwrap());
}

fn stop(announcer: Running) -> String {
    announcer.signal("TERM");
    announcer.ended().succeeded().err
}

/// Replaces the resolver's files. Returns the folder with the new `hosts`. The name server is 127.0.0.1.
fn private_resolver() -> Folder {
    let folder = Folder::new();
    for (name, text) in [
        ("hosts", "127.0.0.1 localhost\n"),
        ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:30 attempts:5\n"),
        ("host.conf", "multi on\n"),
        ("nsswitch.conf", "hosts: files dns\n"),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
        shell(&format!("mount --bind '{}' /etc/{name}", folder.path().join(name).display()));
    }
    folder
}

#[test]
fn with_no_flags_another_host_discovers_the_broker_by_broadcast() {
    on_network(TWO_HOSTS, || {
        wait_until_running("eth0");
        add_interface("docker0", "172.17.0.1/16");
        let (_server, watch, announcer) = (open_server(), watch_from_other_host(), Running::start(&["announce"]));
        assert_eq!(watch.until(|line| line["event"] == "ready")["address"], "10.77.0.1:6379");
        let log = stop(announcer);
        assert!(log.contains("advertising 10.77.0.1 because") && !log.contains("cannot"), "{log}");
        watch.until(|line| line["event"] == "withdrawn");
    });
}

#[test]
fn broadcast_leaves_through_the_advertised_interface_and_not_the_default_route() {
    on_network(TWO_HOSTS, || {
        wait_until_running("eth0");
        add_interface("eth1", "10.88.0.1/24");
        shell("ip route add default dev eth1");
        let undecided = run(&["announce"], b"");
        assert_eq!(undecided.code(), 2);
        assert!(undecided.err.contains("10.77.0.1 (eth0), 10.88.0.1 (eth1)"), "{undecided:?}");
        assert!(undecided.err.contains("--advertise"), "{undecided:?}");

        let _server = open_server();
        let mut selected = flota(&["announce"]);
        selected.env("SELECTED_INTERFACES", "10.77.");
        for command in [
            flota(&["announce", "--advertise", "10.77.0.1"]),
            flota(&["announce", "--redis", "10.77.0.1"]),
            flota(&["announce", "--to", "10.77.0.255:63000"]),
            selected,
        ] {
            let (watch, _announcer) = (watch_from_other_host(), Running::of(command));
            assert_eq!(watch.until(|line| line["event"] == "ready")["address"], "10.77.0.1:6379");
        }
    });
}

#[test]
fn an_advertised_address_of_another_host_is_broadcast_by_the_default_route() {
    on_network(TWO_HOSTS, || {
        shell("ip route add default dev eth0");
        let (_server, watch) = (open_server(), watch_from_other_host());
        let _announcer = Running::start(&["announce", "--advertise", "192.0.2.7"]);
        // A broker that is announced while the watch starts gets no `announced` event.
        assert_eq!(watch.until(|line| line["guid"].is_string())["address"], "192.0.2.7:6379");
    });
}

#[test]
fn a_server_that_does_not_listen_on_the_chosen_address_is_reported() {
    on_network(TWO_HOSTS, || {
        wait_until_running("eth0");
        let (_server, announcer) = (Redis::on_port(6379, &[]), Running::start(&["announce"]));
        assert!(announcer.until_said("cannot use the advertised address 10.77.0.1:6379").contains("`bind`"));
    });
}

#[test]
fn a_server_in_protected_mode_is_reported() {
    on_network(TWO_HOSTS, || {
        let server = open_server();
        server.text(&["CONFIG", "SET", "protected-mode", "yes"]);
        Running::start(&["announce", "--advertise", "10.77.0.1"]).until_said("protected mode; set a password");
    });
}

#[test]
fn loopback_is_advertised_only_to_this_host() {
    on_network(LOOPBACK, || {
        let _server = Redis::on_port(6379, &[]);
        Running::start(&["announce", "--to", "127.255.255.255:63000"]).until_said("announcing 127.0.0.1:6379");
        let broadcast = run(&["announce"], b"");
        assert!(broadcast.code() == 2 && broadcast.err.contains("127.0.0.1 (lo)"), "{broadcast:?}");
    });
}

#[test]
fn a_broadcast_that_cannot_leave_the_host_is_reported() {
    on_network(LOOPBACK, || {
        let _server = Redis::on_port(6379, &[]);
        let announcer = Running::start(&["announce", "--advertise", "127.0.0.1"]);
        assert!(announcer.until_said("cannot send announcements").contains("unreachable"));
    });
}

#[test]
fn absent_hosts_and_missing_routes_do_not_delay_the_other_destinations() {
    on_network(TWO_HOSTS, || {
        // Datagrams to the absent hosts fill the send buffer. The destination that listens is sent to last.
        let absent = (0..1_000).map(|number| format!("--to=10.77.0.{}:{}", 100 + number % 20, 1_000 + number));
        let unrouted = (1..=1_000).map(|port| format!("--to=10.99.0.1:{port}"));
        let mut command = flota(&["announce", "--advertise", "10.77.0.1", "--to", "127.0.0.1:63000"]);
        command.args(absent.chain(unrouted));
        let (_server, socket, announcer) = (open_server(), listen("127.0.0.1:63000"), Running::of(command));
        keeps_hearing(&socket);
        let log = stop(announcer);
        assert_eq!(take(&socket).iter().filter(|status| *status == "down").count(), 3);
        assert_eq!(log.matches("cannot send announcements").count(), 4, "{log}");
    });
}

#[test]
fn a_name_is_resolved_again_and_keeps_its_addresses_while_it_fails() {
    on_network(LOOPBACK, || {
        let resolver = private_resolver();
        let set_hosts = |text: &str| fs::write(resolver.path().join("hosts"), text).unwrap();
        let [first, second, third] = ["127.0.0.2:63000", "127.0.0.3:63000", "127.0.0.4:63000"].map(listen);
        let _server = Redis::on_port(6379, &[]);
        let announcer =
            Running::start(&["announce", "--advertise", "127.0.0.1", "--interval=50ms", "--to=my_app:63000"]);
        announcer.until_said("cannot resolve --to my_app:63000");

        set_hosts("127.0.0.2 my_app\n127.0.0.3 my_app\n");
        keeps_hearing(&first);
        keeps_hearing(&second);
        announcer.until_said("my_app resolves");

        set_hosts("127.0.0.3 my_app\n127.0.0.4 my_app\n");
        keeps_hearing(&third);
        take(&first);
        keeps_hearing(&second);
        assert_eq!(take(&first), [""; 0]);

        set_hosts("");
        announcer.until_said("still announcing to its last addresses");
        keeps_hearing(&third);
        assert_eq!(stop(announcer).matches("cannot resolve").count(), 2);
    });
}

#[test]
fn a_lookup_that_hangs_delays_neither_other_names_nor_the_exit() {
    on_network(LOOPBACK, || {
        let (_resolver, _silent_name_server) = (private_resolver(), listen("127.0.0.1:53"));
        let (_server, socket) = (Redis::on_port(6379, &[]), listen("127.0.0.1:63000"));
        let to = ["--to=slow.test:63000", "--to=localhost:63000"];
        let announcer = Running::start(&[&["announce", "--advertise", "127.0.0.1"], &to[..]].concat());
        keeps_hearing(&socket);
        announcer.until_said("cannot resolve --to slow.test:63000: no answer within 5 s");
        stop(announcer);
    });
}

#[test]
fn a_draining_announcer_listens_on_the_port_of_a_name_or_of_the_pods() {
    on_network(LOOPBACK, || {
        let (_server, folder) = (Redis::on_port(6379, &[]), Folder::new());
        // Nothing answers at this address, so the announcer keeps retrying.
        let cluster = "{clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}], users: [{name: u, user: {}}], \
                       contexts: [{name: c, context: {cluster: c, user: u}}], current-context: c}";
        fs::write(folder.path().join("kubeconfig"), cluster).unwrap();
        let pods = cfg!(feature = "kubernetes").then_some(("--kubernetes", 7001));
        for (flag, port) in pods.into_iter().chain([("--to=localhost:7000", 7000)]) {
            let mut command = flota(&["announce", "--advertise=127.0.0.1", "--drain-on-stop=30s", flag]);
            command.envs([("REDIS_BROADCAST_PORT", "7001"), ("DEPLOYMENT_ENV", "shop")]);
            command.env("KUBECONFIG", folder.path().join("kubeconfig"));
            let announcer = Running::of(command);
            announcer.until_said("announcing 127.0.0.1:6379");
            assert!(UdpSocket::bind(("0.0.0.0", port)).is_err(), "{flag}: nothing listens on port {port}");
        }
    });
}
