//! The model broker and real servers behind one interface, with a clock that only the case advances.

use bytes::Bytes;
use flota_sim::broker::{Broker, ClientId, Out, Profile, ServerTime};
use flota_test_support::versions::{self, Version};

use crate::differential::generator::Trouble;
use crate::differential::server::{self, Connection};
use crate::differential::subject::{on_the_wire, set_trouble};
use crate::differential::wire::Wire;

/// The time at the start of each case.
pub(super) const START_MS: u64 = 1_700_000_123_456;
const CLIENT: ClientId = ClientId(1);

pub(super) trait Server {
    fn name(&self) -> String;
    /// The tags by which a case selects this server.
    fn tags(&self) -> [&'static str; 2];
    /// Deletes all data, ends any trouble and sets the clock to [`START_MS`].
    fn reset(&mut self);
    fn set_trouble(&mut self, trouble: Trouble);
    fn wait(&mut self, ms: u64);
    fn send(&mut self, command: &[Bytes]) -> Wire;
    /// The text that runs a script on the case's clock.
    fn source(&self, script: &'static str) -> Bytes;

    fn eval(&mut self, script: &'static str, keys: &[Bytes], args: &[Bytes]) -> Wire {
        self.send(&[&["EVAL".into(), self.source(script), keys.len().to_string().into()], keys, args].concat())
    }
}

/// A model broker of each profile.
pub(super) fn models() -> impl Iterator<Item = Box<dyn Server>> {
    let profiles = [Profile::redis_7_0(), Profile::redis_6_2(), Profile::valkey_8_1()];
    profiles.into_iter().map(|profile| Box::new(Model::new(profile)) as _)
}

/// Starts each installed server.
pub(super) fn installed() -> impl Iterator<Item = Box<dyn Server>> {
    versions::installed().iter().map(|version| {
        let process = server::Server::start(&version.program);
        Box::new(Real { version, connection: process.connect(), _process: process, now_ms: START_MS }) as _
    })
}

struct Model {
    broker: Broker,
    now_ms: u64,
}

impl Model {
    fn new(profile: Profile) -> Self {
        let mut broker = Broker::new(profile, &"0".repeat(40));
        broker.connect(ServerTime(START_MS * 1_000), CLIENT, "/socket:0");
        Self { broker, now_ms: START_MS }
    }
}

impl Server for Model {
    fn name(&self) -> String {
        format!("the model of version {:?}", self.broker.profile().version)
    }

    fn tags(&self) -> [&'static str; 2] {
        ["model", if self.broker.profile().at_least(7, 0) { "7+" } else { "6.2" }]
    }

    fn reset(&mut self) {
        self.set_trouble(Trouble::None);
        *self = Self::new(self.broker.profile().clone());
    }

    fn set_trouble(&mut self, trouble: Trouble) {
        set_trouble(&mut self.broker, trouble);
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    fn send(&mut self, command: &[Bytes]) -> Wire {
        let mut out = Vec::new();
        self.broker.execute(ServerTime(self.now_ms * 1_000), CLIENT, command, &mut out);
        // A script could hide the error with `redis.pcall`.
        assert!(self.broker.gaps().is_empty(), "the model lacks {:?}", self.broker.gaps());
        let [Out::Reply(_, reply)] = &*out else { panic!("expected one reply, got {out:?}") };
        on_the_wire(reply, 2)
    }

    fn source(&self, script: &'static str) -> Bytes {
        script.into()
    }
}

struct Real {
    version: &'static Version,
    connection: Connection,
    _process: server::Server,
    now_ms: u64,
}

impl Server for Real {
    fn name(&self) -> String {
        self.version.name.clone()
    }

    fn tags(&self) -> [&'static str; 2] {
        ["real", if self.version.name.contains("v=6.2.") { "6.2" } else { "7+" }]
    }

    fn reset(&mut self) {
        self.set_trouble(Trouble::None);
        self.connection.ask(&["FLUSHALL"]);
        self.now_ms = START_MS;
    }

    fn set_trouble(&mut self, trouble: Trouble) {
        self.connection.set_trouble(trouble);
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        assert_eq!(self.eval("redis.age(ARGV[1]) return 1", &[], &[ms.to_string().into()]), Wire::Int(1));
    }

    fn send(&mut self, command: &[Bytes]) -> Wire {
        self.connection.send(command);
        self.connection.read().unwrap()
    }

    fn source(&self, script: &'static str) -> Bytes {
        format!("local redis = (function(...) {} end)({}) {script}", include_str!("clock.lua"), self.now_ms).into()
    }
}
