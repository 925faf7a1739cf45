//! With a key, no unsigned, altered, stale or replayed datagram changes the fleet.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use flota_core::announce::Keys;
use flota_core::config::Config;
use flota_core::diagnostic::{Diagnostic, SignatureFault};
use flota_core::engine::{Engine, Incarnation};
use flota_core::options::Options;
use flota_core::output::{Event, Output};
use flota_core::rng::Seed;
use flota_core::time::{Mono, Now, Wall};
use proptest::prelude::*;
use proptest::sample::Index;

const SENDER: &str = "10.0.0.9:4000";
const WINDOW_US: i64 = 30_000_000;

proptest! {
    /// Two engines receive the same genuine announcements, and one also receives the attacks. They must not differ.
    #[test]
    fn no_unsigned_altered_or_stale_datagram_changes_the_fleet(steps in prop::collection::vec(step(), 1..120)) {
        let (mut attacked, mut control) = (Listener::new(), Listener::new());
        let mut sent: Vec<(u16, i64, Vec<u8>)> = Vec::new();
        let mut delivered: BTreeMap<u16, i64> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Wait(ms) => [&mut attacked, &mut control].into_iter().for_each(|listener| listener.wait(ms)),
                Step::Genuine { what, is_lost } => {
                    // Each address has an announcer with its own clock error, from -20 s to 20 s.
                    let offset_us = (i64::from(what.port) - 3) * 10_000_000 + sent.len() as i64;
                    let datagram = control.sign(&what.text(), 1, offset_us);
                    sent.push((what.port, control.time_us(offset_us), datagram.clone()));
                    if !is_lost {
                        delivered.insert(what.port, control.time_us(offset_us));
                        attacked.receive(&datagram);
                        control.receive(&datagram);
                    }
                }
                Step::Unsigned(what) => attacked.receive(what.text().as_bytes()),
                Step::OtherKey(what) => attacked.receive(&control.sign(&what.text(), 2, 0)),
                Step::Altered(what, edit) => attacked.receive(&edit.apply(control.sign(&what.text(), 1, WINDOW_US))),
                Step::Stale(what, offset_us) => attacked.receive(&control.sign(&what.text(), 1, offset_us)),
                Step::Replay(index) if !sent.is_empty() => {
                    // A lost datagram counts as a replay only once a later one has arrived. Until then it is merely late.
                    let (port, time_us, datagram) = index.get(&sent);
                    if delivered.get(port).is_some_and(|newest| newest >= time_us) {
                        attacked.receive(datagram);
                    }
                }
                Step::Replay(_) => {}
            }
            prop_assert_eq!(attacked.state(), control.state());
        }
        prop_assert_eq!(control.refusals(), [], "a genuine announcement was refused");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Wait(u64),
    Genuine { what: What, is_lost: bool },
    Unsigned(What),
    OtherKey(What),
    Altered(What, Edit),
    Stale(What, i64),
    Replay(Index),
}

#[derive(Clone, Copy, Debug)]
struct What {
    port: u16,
    /// The number of the server's start, which gives the GUID.
    run: u8,
    is_up: bool,
}

#[derive(Clone, Debug)]
enum Edit {
    Flip(Index, u8),
    Insert(Index, u8),
    Remove(Index),
    Truncate(Index),
    Append(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let what = || (1..6u16, 0..3u8, prop::bool::weighted(0.7)).prop_map(|(port, run, is_up)| What { port, run, is_up });
    let byte = || prop_oneof![any::<u8>(), prop::sample::select(&b"\t\n\r\0 0:"[..])];
    let edit = prop_oneof![
        (any::<Index>(), 0..8u8).prop_map(|(at, bit)| Edit::Flip(at, bit)),
        (any::<Index>(), byte()).prop_map(|(at, byte)| Edit::Insert(at, byte)),
        any::<Index>().prop_map(Edit::Remove),
        any::<Index>().prop_map(Edit::Truncate),
        byte().prop_map(Edit::Append),
    ];
    let beyond = prop_oneof![Just(1), 1..1_000_000_000_000i64];
    let stale = (beyond, prop_oneof![Just(1), Just(-1)]).prop_map(|(us, sign)| (WINDOW_US + us) * sign);
    prop_oneof![
        3 => prop_oneof![8 => 0..3_000u64, 1 => 0..100_000u64].prop_map(Step::Wait),
        5 => (what(), prop::bool::weighted(0.2)).prop_map(|(what, is_lost)| Step::Genuine { what, is_lost }),
        1 => what().prop_map(Step::Unsigned),
        1 => what().prop_map(Step::OtherKey),
        3 => (what(), edit).prop_map(|(what, edit)| Step::Altered(what, edit)),
        2 => (what(), stale).prop_map(|(what, offset_us)| Step::Stale(what, offset_us)),
        4 => any::<Index>().prop_map(Step::Replay),
    ]
}

impl What {
    fn text(self) -> String {
        let Self { port, run, is_up } = self;
        let (status, rest) = if is_up { ("up", "\t1\tplain") } else { ("down", "") };
        format!("imq-broker\t{port:08x}-0000-4000-8000-{run:012x}\t{status}\t10.0.0.1:{port}{rest}")
    }
}

impl Edit {
    fn apply(&self, mut datagram: Vec<u8>) -> Vec<u8> {
        let length = datagram.len();
        match self {
            Self::Flip(at, bit) => datagram[at.index(length)] ^= 1 << bit,
            Self::Insert(at, byte) => datagram.insert(at.index(length), *byte),
            Self::Remove(at) => drop(datagram.remove(at.index(length))),
            Self::Truncate(at) => datagram.truncate(at.index(length)),
            Self::Append(byte) => datagram.push(*byte),
        }
        datagram
    }
}

#[test]
fn a_replayed_down_does_not_undo_a_later_up() {
    // The server keeps its GUID or restarts, and the listener has or has not received the `down`.
    for (run, is_received) in [(0, true), (0, false), (1, true), (1, false)] {
        let mut listener = Listener::new();
        listener.announce(up(1, 0));
        let down = listener.sign(&down(1, 0).text(), 1, 1);
        if is_received {
            listener.receive(&down);
            assert_eq!(listener.members(), 0);
        }
        listener.wait(1_000);
        listener.announce(up(1, run));
        listener.receive(&down);
        assert_eq!((listener.members(), listener.refusals()), (1, vec![(SignatureFault::Replayed, 1)]));
    }
}

#[test]
fn a_replayed_down_does_not_undo_a_later_up_at_another_port() {
    let mut listener = Listener::new();
    listener.announce(up(1, 0));
    let down = listener.sign(&down(1, 0).text(), 1, 1);
    listener.receive(&listener.sign(&up(1, 0).text().replace(":1\t", ":2\t"), 1, 2));
    listener.receive(&down);
    assert_eq!(listener.members(), 1);
}

#[test]
fn a_replayed_up_does_not_undo_a_down_that_came_first() {
    let mut listener = Listener::new();
    let up = listener.sign(&up(1, 0).text(), 1, -1);
    listener.announce(down(1, 0));
    listener.receive(&up);
    assert_eq!(listener.members(), 0);
}

#[test]
fn a_replayed_up_does_not_keep_a_dead_broker() {
    let mut listener = Listener::new();
    let last = listener.announce(up(1, 0));
    for second in 1..200 {
        listener.wait(1_000);
        listener.receive(&last);
        assert_eq!(listener.members(), usize::from(second <= 6), "after {second} s");
    }
}

#[test]
fn copies_of_a_datagram_are_not_reported() {
    let mut listener = Listener::new();
    listener.announce(up(1, 0));
    listener.wait(1);
    let down = listener.announce(down(1, 0));
    listener.receive(&down);
    listener.receive(&down);
    assert_eq!(listener.refusals(), []);
}

#[test]
fn setting_the_listener_clock_back_revives_no_old_datagram_and_blocks_no_new_one() {
    let mut listener = Listener::new();
    let old = listener.announce(up(1, 0));
    listener.wait(100_000);
    listener.announce(down(2, 0));
    listener.now.wall.0 -= 90_000;
    listener.receive(&old);
    assert_eq!(listener.members(), 0);
    listener.announce(up(2, 0));
    assert_eq!(listener.members(), 1);
}

#[test]
fn the_order_table_is_bounded_and_frees_its_entries() {
    let mut listener = Listener::new();
    (1..=2_000).for_each(|port| drop(listener.announce(down(port, 0))));
    assert_eq!(listener.engine.stats().fleet_full, 2_000 - 1_024);
    listener.wait(61_000);
    listener.announce(up(2_000, 0));
    assert_eq!(listener.members(), 1);
}

#[test]
fn each_fault_has_its_own_warning_once_a_minute() {
    let mut listener = Listener::new();
    let flood = |listener: &mut Listener| {
        let text = up(1, 0).text();
        listener.announce(up(1, 0));
        for _ in 0..1_000 {
            listener.receive(text.as_bytes());
            for (key, offset_us) in [(2, 0), (1, -45_200_000), (1, -1)] {
                listener.receive(&listener.sign(&text, key, offset_us));
            }
        }
        std::iter::from_fn(|| listener.engine.poll_diagnostic()).collect::<Vec<_>>()
    };
    let first = flood(&mut listener);
    let codes: Vec<_> = first.iter().map(Diagnostic::code).collect();
    assert_eq!(codes, ["announcement_unsigned", "announcement_bad_signature", "clock_skew", "announcement_replayed"]);
    let skew = "refused an announcement of 10.0.0.1:1 from 10.0.0.9:4000: clock skew: its time is 45.2 s behind";
    assert!(first[2].message().starts_with(skew), "{}", first[2]);
    listener.now.mono = listener.now.mono + Duration::from_secs(59);
    assert_eq!(flood(&mut listener).iter().filter(|warning| warning.code() == "clock_skew").count(), 0);
    listener.now.mono = listener.now.mono + Duration::from_secs(1);
    assert!(flood(&mut listener)[2].message().ends_with("(2001 such datagrams so far)"));
}

#[test]
fn new_keys_keep_the_fleet_and_the_order() {
    let mut listener = Listener::new();
    let down = listener.sign(&down(1, 0).text(), 1, -1);
    listener.announce(up(1, 0));
    listener.engine.set_announce_keys(Keys::new([[2; 32], [1; 32]]).expect("valid keys"));
    listener.receive(&down);
    listener.engine.set_announce_keys(keys(2));
    listener.announce(up(2, 0));
    listener.receive(&listener.sign(&up(3, 0).text(), 2, 0));
    assert_eq!(listener.members(), 2);
    assert_eq!(listener.refusals(), [(SignatureFault::Replayed, 1), (SignatureFault::BadSignature, 1)]);
}

#[test]
fn a_listener_without_a_key_accepts_signed_datagrams() {
    let mut listener = Listener::with(Config::discover().into());
    listener.announce(up(1, 0));
    assert_eq!(listener.members(), 1);
    listener.announce(down(1, 0));
    assert_eq!(listener.members(), 0);
}

#[cfg(feature = "std")]
#[test]
fn a_key_file_is_never_ignored_silently() {
    let lookup = |name: &str| (name == "FLOTA_ANNOUNCE_KEY_FILE").then(|| "keys".to_string());
    assert_eq!(Config::from_lookup(lookup).expect_err("no such field").field, "FLOTA_ANNOUNCE_KEY_FILE");
    let options = Options::from_lookup(lookup).expect("valid variables");
    let engine = Engine::with_options(options, Incarnation(1), Seed::from_u64(1), Now::default());
    assert_eq!(engine.expect_err("an engine reads no files").field, "announce_key_file");
}

fn up(port: u16, run: u8) -> What {
    What { port, run, is_up: true }
}

fn down(port: u16, run: u8) -> What {
    What { port, run, is_up: false }
}

fn keys(byte: u8) -> Keys {
    Keys::new([[byte; 32]]).expect("a valid key")
}

/// An engine with key 1, and its clock.
struct Listener {
    engine: Engine,
    now: Now,
    /// Every dial, hang-up and fleet event since the last call of `state`.
    outputs: Vec<String>,
}

impl Listener {
    fn new() -> Self {
        let mut config = Config::discover();
        // With tight limits, an attack that took a token or a table entry would keep a genuine broker out.
        (config.limits.brokers, config.limits.newcomers_burst, config.limits.newcomers_per_second) = (4, 4, 1);
        Self::with(Options::new(config).announce_keys(keys(1)))
    }

    fn with(options: Options) -> Self {
        let now = Now { mono: Mono(5_000_000), wall: Wall(1_700_000_000_000) };
        let engine = Engine::with_options(options, Incarnation(1), Seed::from_u64(1), now).expect("valid options");
        Self { engine, now, outputs: Vec::new() }
    }

    fn time_us(&self, offset_us: i64) -> i64 {
        self.now.wall.0 * 1000 + offset_us
    }

    fn sign(&self, text: &str, key: u8, offset_us: i64) -> Vec<u8> {
        let mut datagram = text.as_bytes().to_vec();
        keys(key).sign(&mut datagram, self.time_us(offset_us).unsigned_abs());
        datagram
    }

    /// Receives and returns a genuine announcement.
    fn announce(&mut self, what: What) -> Vec<u8> {
        let datagram = self.sign(&what.text(), 1, 0);
        self.receive(&datagram);
        datagram
    }

    fn receive(&mut self, datagram: &[u8]) {
        self.engine.handle_datagram(self.now, SENDER.parse::<SocketAddr>().expect("an address"), datagram);
        self.drain();
    }

    fn wait(&mut self, ms: u64) {
        self.now = Now { mono: self.now.mono + Duration::from_millis(ms), wall: Wall(self.now.wall.0 + ms as i64) };
        self.engine.handle_timeout(self.now);
        self.drain();
    }

    fn drain(&mut self) {
        loop {
            match self.engine.poll_output() {
                Output::Wait(_) => return,
                Output::Event(Event::Warning(_)) => {}
                output => self.outputs.push(format!("{output:?}")),
            }
        }
    }

    fn state(&mut self) -> (Vec<String>, Vec<String>) {
        (std::mem::take(&mut self.outputs), self.engine.fleet().map(|broker| format!("{broker:?}")).collect())
    }

    fn members(&self) -> usize {
        self.engine.fleet().filter(|broker| !broker.leaving).count()
    }

    fn refusals(&self) -> Vec<(SignatureFault, u64)> {
        self.engine.signature_refusals().map(|refused| (refused.fault(), refused.count())).collect()
    }
}
