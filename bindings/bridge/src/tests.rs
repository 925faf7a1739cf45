//! The behaviour that a host cannot provoke. The tests of the packages cover the rest.

use std::collections::HashMap;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::{Value, json};

use crate::events::Kind;
use crate::runners::Role;
use crate::{Bridge, Dialect, Failure, TestBrokers, Token};

struct Host {
    bridge: Bridge,
    woken: Receiver<()>,
    _brokers: TestBrokers,
}

impl Host {
    fn new() -> Self {
        let (brokers, (wake, woken)) = (TestBrokers::start(1).expect("a broker"), channel());
        let options = json!({ "brokers": brokers.brokers()[0].address().to_string() }).to_string();
        let bridge = Bridge::connect(Dialect::JavaScript, &options, HashMap::new(), move || _ = wake.send(()));
        Self { bridge: bridge.expect("a client"), woken, _brokers: brokers }
    }

    fn result(&self, request: Result<Token, Failure>) -> Result<Value, Value> {
        let token = request.expect("a valid request");
        self.bridge.flush();
        loop {
            self.woken.recv_timeout(Duration::from_secs(60)).expect("an event");
            let Some(batch) = self.bridge.take() else { continue };
            let events: Vec<(u8, u64, usize, Value)> =
                serde_json::from_slice(&batch[..batch.len() - 4]).expect("events without bodies");
            if let Some((kind, _, _, value)) = events.into_iter().find(|event| event.1 == token.0) {
                return if kind == Kind::Resolved as u8 { Ok(value) } else { Err(value) };
            }
        }
    }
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
