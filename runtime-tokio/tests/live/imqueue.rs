//! List queues, with services in Node on the other side. They find two brokers by the announcements of ours.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use flota_core::announce::{Keys, Transport};
use flota_tokio::config::Announce;
use flota_tokio::topic::When;
use flota_tokio::{Client, Config, List, Mail, Options, connect, connect_with};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::{Redis, discovery, free_udp_port, require_redis, within};

const MANY: usize = 10_000;
const CALLS: usize = 1_000;

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Numbered {
    n: usize,
    text: String,
}

impl Numbered {
    fn new(n: usize) -> Self {
        Self { n, text: format!("message {n}: größer") }
    }
}

/// Whether Node and the packages of `interop/` are installed. If not, the test reports a skip.
fn has_node() -> bool {
    let has_packages = folder().join("node_modules/@imqueue/rpc").is_dir();
    if !has_packages {
        flota_test_support::report_missing("`npm ci` was not run in interop/", "FLOTA_REQUIRE_NODE");
    }
    has_packages && flota_test_support::has_program("node", "FLOTA_REQUIRE_NODE")
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../interop")
}

/// Two brokers, who speaks for them, and a client that has heard of them.
struct Fleet {
    port: u16,
    client: Client,
    brokers: Vec<Redis>,
    _announcers: Vec<Client>,
}

impl Fleet {
    async fn start() -> Self {
        let (brokers, port) = (Redis::several(2, &[]), free_udp_port());
        let mut announcers = Vec::new();
        for broker in &brokers {
            let announce = Announce {
                name: "imq-broker".into(),
                advertise: broker.address.into(),
                interval: Duration::from_secs(1),
                to: vec![(Ipv4Addr::new(127, 255, 255, 255), port).into()],
                transport: Transport::Plain,
            };
            let config = Config::brokers([broker.address.to_string()]).unwrap();
            announcers.push(connect(Config { announce: Some(announce), ..config }).await.unwrap());
        }
        let client = connect(discovery(port)).await.unwrap();
        within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2)).await.unwrap();
        Self { port, client, brokers, _announcers: announcers }
    }

    /// Starts a service and waits until it has found both brokers.
    fn peer(&self, mode: &str, queue: &str, count: usize, options: &[&str]) -> Peer {
        self.program("peer.mjs", mode, queue, count, options)
    }

    fn program(&self, program: &str, mode: &str, queue: &str, count: usize, options: &[&str]) -> Peer {
        let (port, count) = (self.port.to_string(), count.to_string());
        let mut process = Command::new("node")
            .arg(folder().join(program))
            .args([mode, queue, "--port", &port, "--brokers", "2", "--count", &count])
            .args(options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut peer = Peer { lines: BufReader::new(process.stdout.take().unwrap()), process };
        assert_eq!(peer.hear(), json!({ "connected": 2 }));
        peer
    }
}

/// A service in Node. It ends with this value.
struct Peer {
    process: Child,
    lines: BufReader<ChildStdout>,
}

impl Peer {
    /// The next thing it says.
    fn hear(&mut self) -> Value {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("the service has ended"))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn imqueue_reads_signed_announcements() {
    require_redis!(has_node());
    let (brokers, port) = (Redis::several(1, &[]), free_udp_port());
    let address = brokers[0].address;
    let announce = Announce {
        name: "imq-broker".into(),
        advertise: address.into(),
        interval: Duration::from_millis(200),
        to: vec![(Ipv4Addr::new(127, 255, 255, 255), port).into()],
        transport: Transport::Plain,
    };
    let config = Config { announce: Some(announce), ..Config::brokers([address.to_string()]).unwrap() };
    let announcer = connect_with(Options::new(config).announce_keys(Keys::new([[7; 32]]).unwrap())).await.unwrap();
    let mut node = Command::new("node");
    let mut process =
        node.arg(folder().join("discover.mjs")).arg(port.to_string()).stdout(Stdio::piped()).spawn().unwrap();
    let mut peer = Peer { lines: BufReader::new(process.stdout.take().unwrap()), process };
    assert_eq!(peer.hear(), json!({ "add": address.port() }));
    within(announcer.close(Duration::from_secs(2))).await.unwrap();
    assert_eq!(peer.hear(), json!({ "remove": address.port() }));
}

/// Our side, and the options of theirs.
type Variant = (fn(List) -> List, &'static [&'static str]);

/// Compressed or not, held while they are handled or not.
const VARIANTS: [Variant; 4] = [
    (List::at_most_once, &[]),
    (|list| list.at_most_once().gzip(), &["--gzip"]),
    (|list| list, &["--safe"]),
    (List::gzip, &["--gzip", "--safe"]),
];

#[tokio::test(flavor = "multi_thread")]
async fn flota_receives_every_message_from_an_imqueue_service() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    for (variant, options) in VARIANTS {
        let list = variant(fleet.client.list("Flota"));
        let mut peer = fleet.peer("send", "Flota", MANY, options);
        let mut mails = within(list.subscribe()).await.unwrap();
        let mut seen = BTreeSet::new();
        while seen.len() < MANY {
            let mail = within(mails.next()).await.unwrap();
            let message: Numbered = mail.json().unwrap();
            assert_eq!((&message, mail.from()), (&Numbered::new(message.n), "Peer"));
            assert!(seen.insert(message.n), "{} came twice", message.n);
            mail.done();
        }
        assert_eq!(peer.hear(), json!({ "sent": MANY }));
        within(mails.close(Duration::from_secs(1))).await.unwrap();
        for broker in &fleet.brokers {
            let mut left = broker.ask(&["KEYS", "*Flota*"]);
            left.iter().for_each(|key| assert_ne!(broker.text(&["PTTL", key]), "-1", "{key} must expire"));
            // Only one of the brokers has it.
            left.retain(|key| key != "streaming:mq:list:imq:Flota:success");
            assert_eq!(left, ["streaming:mq:list:imq:Flota:consumers:left"], "{options:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imqueue_service_receives_every_message_from_flota() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    for (variant, options) in VARIANTS {
        let list = variant(fleet.client.list("Node"));
        let mut peer = fleet.peer("take", "Node", MANY, options);
        let pushes = (0..MANY).map(|n| {
            let list = list.clone();
            tokio::spawn(async move { list.push(&Numbered::new(n)).await })
        });
        for push in pushes.collect::<Vec<_>>() {
            within(push).await.unwrap().unwrap();
        }
        assert_eq!(peer.hear(), json!({ "distinct": MANY, "from": "flota" }), "{options:?}");
        drop(peer.process.stdin.take());
        assert_eq!(peer.hear(), json!({ "taken": MANY, "distinct": MANY }), "{options:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_work_in_both_directions() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    let mut mails = within(fleet.client.list("Later").subscribe()).await.unwrap();
    let begun = Instant::now();
    let _peer = fleet.peer("delay", "Later", 2, &["--ms", "1500"]);
    for _ in 0..2 {
        within(mails.next()).await.unwrap().done();
        assert!(begun.elapsed() >= Duration::from_millis(1_500), "{:?}", begun.elapsed());
    }
    let mut peer = fleet.peer("take", "Waiting", 2, &[]);
    let begun = Instant::now();
    for n in 0..2 {
        let when = When::After(Duration::from_secs(1));
        within(fleet.client.list("Waiting").push_when(&Numbered::new(n), when)).await.unwrap();
    }
    assert_eq!(peer.hear()["distinct"], 2);
    assert!(begun.elapsed() >= Duration::from_secs(1), "{:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_the_namespace_in_its_prefix_shares_the_queues() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    let client = connect_with(Options::from(discovery(fleet.port)).namespace("shop")).await.unwrap();
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2)).await.unwrap();
    let mut mails = within(client.list("Flota").subscribe()).await.unwrap();
    for delay_ms in ["0", "200"] {
        let _peer = fleet.peer("send", "Flota", 4, &["--prefix", "shop:imq", "--ms", delay_ms]);
        for _ in 0..4 {
            let mail = within(mails.next()).await.unwrap();
            assert_eq!(mail.from(), "Peer");
            within(mail.done()).await.unwrap();
        }
    }
    let mut peer = fleet.peer("take", "Node", 4, &["--prefix", "shop:imq"]);
    for n in 0..4 {
        within(client.list("Node").push(&Numbered::new(n))).await.unwrap();
    }
    assert_eq!(peer.hear(), json!({ "distinct": 4, "from": "flota" }));
}

/// What services of `@imqueue/rpc` make of list queues: a request says where its answer is to go, and the answer which
/// request it is for.
#[tokio::test(flavor = "multi_thread")]
async fn flota_calls_an_imqueue_rpc_service() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    let _greeter = fleet.program("rpc.mjs", "serve", "Greeter", 0, &[]);
    let (greeter, answers) = (fleet.client.list("Greeter"), "Flota-1:client");
    let mut mails = within(fleet.client.list(answers).subscribe()).await.unwrap();
    let mut open = BTreeMap::new();
    for n in 0..CALLS {
        let request = json!({ "from": answers, "method": "greet", "args": [n.to_string()] });
        open.insert(within(greeter.push(&request)).await.unwrap().id.to_string(), n);
    }
    while !open.is_empty() {
        let mail = within(mails.next()).await.unwrap();
        let answer: Value = mail.json().unwrap();
        let n = open.remove(answer["to"].as_str().unwrap()).unwrap();
        assert_eq!(answer["data"], json!({ "greeting": format!("Hello, {n}!") }), "{answer}");
        mail.done();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flota_serves_an_imqueue_rpc_client() {
    require_redis!(has_node());
    let fleet = Fleet::start().await;
    let client = fleet.client.clone();
    let answer = move |mail: Mail| {
        let client = client.clone();
        async move {
            let request: Value = mail.json().unwrap();
            let numbers = request["args"].as_array().into_iter().flatten().filter_map(Value::as_i64);
            let (data, error) = match request["method"].as_str() {
                Some("add") => (json!(numbers.sum::<i64>()), Value::Null),
                _ => (Value::Null, json!({ "code": "IMQ_RPC_NO_METHOD", "message": "there is no such method" })),
            };
            let answer = json!({ "to": mail.id(), "data": data, "error": error, "request": request });
            client.list(request["from"].as_str().unwrap()).push(&answer).await.map(drop)
        }
    };
    let run = tokio::spawn(fleet.client.list("Adder").run(answer));
    let mut peer = fleet.program("rpc.mjs", "call", "Adder", CALLS, &[]);
    assert_eq!(peer.hear(), json!({ "right": CALLS, "failure": "IMQ_RPC_NO_METHOD" }));
    run.abort();
}
