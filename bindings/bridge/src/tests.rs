//! The behaviour that a host cannot provoke. The tests of the packages cover the rest.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use serde_json::{Value, json};

use crate::events::Kind;
use crate::runners::Role;
use crate::{Bridge, Bytes, Dialect, Failure, Outcome, TestBrokers, Token};

struct Host {
    bridge: Bridge,
    woken: Receiver<()>,
    brokers: Arc<TestBrokers>,
}

/// The kind, the token, the length of the body and the value.
type Event = (u8, u64, usize, Value);

impl Host {
    fn new() -> Self {
        Self::on(Arc::new(TestBrokers::start(1).expect("a broker")))
    }

    fn on(brokers: Arc<TestBrokers>) -> Self {
        let (wake, woken) = channel();
        let options = json!({ "brokers": brokers.brokers()[0].address().to_string() }).to_string();
        let bridge = Bridge::connect(Dialect::JavaScript, &options, HashMap::new(), move || _ = wake.send(()));
        Self { bridge: bridge.expect("a client"), woken, brokers }
    }

    fn result(&self, request: Result<Token, Failure>) -> Result<Value, Value> {
        let token = request.expect("a valid request");
        let (kind, _, _, value) = self.wait_for(|event| event.1 == token.0);
        if kind == Kind::Resolved as u8 { Ok(value) } else { Err(value) }
    }

    fn next_job(&self) -> Token {
        Token(self.wait_for(|event| event.0 == Kind::Handle as u8).1)
    }

    fn wait_for(&self, is_wanted: impl Fn(&Event) -> bool) -> Event {
        self.bridge.flush();
        loop {
            self.woken.recv_timeout(Duration::from_secs(60)).expect("an event");
            if let Some(event) = self.take().into_iter().find(&is_wanted) {
                return event;
            }
        }
    }

    fn take(&self) -> Vec<Event> {
        let Some(batch) = self.bridge.take() else { return Vec::new() };
        serde_json::from_slice(&batch[..batch.len() - 4]).expect("events without bodies")
    }

    /// Blocks the client's thread until the returned value is dropped.
    fn block_thread(&self) -> Sender<()> {
        let ((blocked, is_blocked), (resume, resumed)) = (channel(), channel());
        let block = async move { (blocked.send(()), resumed.recv()) };
        self.bridge.request(async |_| Ok(tokio::spawn(block).is_finished())).expect("a request");
        self.bridge.flush();
        is_blocked.recv_timeout(Duration::from_secs(60)).expect("a blocked thread");
        while !self.take().is_empty() {}
        resume
    }
}

#[test]
fn the_host_writes_a_lone_send_itself() {
    let producer = Host::new();
    let consumer = Host::on(Arc::clone(&producer.brokers));
    let [to, from] = [&producer, &consumer].map(|host| host.bridge.topic("t", "").expect("a topic"));
    consumer.bridge.consume(&consumer.bridge.group(&from, "g", "", None).expect("a group")).expect("a runner");
    assert!(producer.result(producer.bridge.send(&to, Bytes::new(), "")).is_ok());
    consumer.next_job();

    let _blocked = producer.block_thread();
    producer.bridge.send(&to, Bytes::new(), "").expect("a valid send");
    producer.bridge.flush();
    consumer.next_job();
}

#[test]
fn the_host_takes_a_prefetched_job_itself() {
    let host = Host::new();
    let bridge = &host.bridge;
    let topic = bridge.topic("t", "").expect("a topic");
    assert!(host.result(bridge.send_all(&topic, std::iter::repeat_n((Bytes::new(), ""), 4))).is_ok());
    let group = bridge.group(&topic, "g", r#"{"concurrency": 1, "inFlight": 4}"#, None).expect("a group");
    bridge.consume(&group).expect("a runner");
    let first = host.next_job();
    assert!(bridge.begin(first));

    let _blocked = host.block_thread();
    bridge.settle(first, Outcome::Done(Bytes::new()));
    assert!(bridge.begin(host.next_job()));
}

#[test]
fn a_panic_fails_only_its_own_operation() {
    let (host, expected) = (Host::new(), json!(["internal", "internal error in Flota: a bug; please report it", true]));
    let bridge = &host.bridge;
    assert_eq!(Failure::catch::<()>(|| panic!("a bug")).expect_err("a panic").to_json(), expected.to_string());
    assert_eq!(host.result(bridge.request::<(), _>(async |_| panic!("a bug"))), Err(expected.clone()));
    let stopper = bridge.shared.client.topic("t").group("g").run(async |_| ()).stopper();
    let runner = bridge.start(bridge.shared.token(), Role::Consumer, None, stopper, async { panic!("a bug") });
    assert_eq!(host.result(runner), Err(expected));

    let topic = bridge.topic("t", "").expect("a topic");
    assert!(host.result(bridge.send(&topic, "1".into(), "")).is_ok());
    assert_eq!(host.result(bridge.close("")), Ok(json!(0)));
}

/// A panic of the client's driver has the same effect as this close.
#[test]
fn a_runner_fails_if_its_client_stops_unasked() {
    let host = Host::new();
    let bridge = &host.bridge;
    let group = bridge.group(&bridge.topic("t", "").expect("a topic"), "g", "", None).expect("a group");
    let runner = bridge.consume(&group);
    bridge.request(async |shared| Ok(shared.client.clone().close(Duration::ZERO).await.is_ok())).expect("a request");
    assert_eq!(host.result(runner).expect_err("a failed runner")[0], "closed");
    assert_eq!(host.result(bridge.health()).expect("the health")[0], "failed");
}

#[test]
fn the_client_still_has_every_phrase_that_is_translated() {
    fn read(path: &Path) -> String {
        match path.read_dir() {
            Ok(entries) => entries.map(|entry| read(&entry.expect("an entry").path())).collect(),
            Err(_) => std::fs::read_to_string(path).unwrap_or_default(),
        }
    }
    let source = read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../core/src"));
    for (phrase, ..) in crate::dialect::PHRASES {
        assert!(source.contains(phrase), "{phrase:?} was reworded");
    }
}
