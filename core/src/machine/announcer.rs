//! Announces a broker: `up` while it responds, and `down` when it fails or the announcer stops.
//!
//! A broker is announced only while it answers `PING` and accepts writes. Its GUID is derived from the server's run id,
//! so it changes exactly when the server restarts. If the run id is unavailable, the GUID is derived from the address.

mod failures;
mod listeners;
mod signer;

use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use bytes::Bytes;

use self::failures::SendFailures;
use self::listeners::Listeners;
use self::signer::Signer;
use crate::announce::{Guid, Keys, Status};
use crate::command::Command;
use crate::config::{Announce, Endpoint};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::BrokerId;
use crate::name::fnv1a;
use crate::options::AnnouncePort;
use crate::output::{Output, Unready, UnreadyReason};
use crate::reply::Reply;
use crate::time::Mono;
use crate::timers::{TimerSlot, Timers};

/// How long a `PING` may go unanswered before it counts as a miss.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive misses after which `down` is sent.
const MISSES: u32 = 2;
/// How many times `down` is sent at shutdown, because datagrams can be lost.
const DOWN_REPEATS: usize = 3;

/// The announcer's state.
#[derive(Debug)]
pub(crate) struct Announcer {
    /// The announcement settings, with the port and transport of the chosen listener, and the current destinations in
    /// sorted order.
    what: Announce,
    failures: SendFailures,
    listeners: Listeners,
    signer: Signer,
    /// Whether the server has a listener that may be advertised.
    has_listener: bool,
    timer: TimerSlot,
    broker: Option<BrokerId>,
    guid: Option<Guid>,
    /// Whether the last announcement was `up`.
    up: bool,
    ping_sent: Option<Mono>,
    misses: u32,
    /// Whether the announcer has shut down.
    stopped: bool,
}

impl Announcer {
    pub(crate) fn new(mut what: Announce, port: AnnouncePort, timers: &mut Timers<Timer>) -> Self {
        what.to = sorted(what.to);
        let timer = timers.register(Timer::Announce);
        let listeners = Listeners::new(port, (what.advertise.port(), what.transport));
        Self {
            what,
            failures: SendFailures::default(),
            listeners,
            signer: Signer::default(),
            has_listener: true,
            timer,
            broker: None,
            guid: None,
            up: false,
            ping_sent: None,
            misses: 0,
            stopped: false,
        }
    }

    /// The destinations, while the broker is announced as `up`.
    pub(crate) fn announced_to(&self) -> Option<&[SocketAddr]> {
        self.up.then_some(&self.what.to)
    }

    /// The advertised address.
    pub(crate) fn address(&self) -> &Endpoint {
        &self.what.advertise
    }

    pub(crate) fn set_keys(&mut self, keys: Keys) {
        self.signer.set_keys(keys);
    }

    /// Starts announcing a server that has become ready. The first `PING` is sent immediately.
    pub(crate) fn on_ready(&mut self, broker: BrokerId, run_id: &str, cx: &mut Cx<'_>) {
        if self.stopped {
            return;
        }
        let guid = if run_id.is_empty() { guid_of_address(&self.what.advertise) } else { guid_of(run_id) };
        if self.guid.is_some_and(|old| old != guid) {
            self.broadcast_down(1, cx);
        }
        self.broker = Some(broker);
        self.guid = Some(guid);
        self.listeners.on_connected();
        self.misses = 0;
        self.ping_sent = None;
        self.tick(cx);
    }

    /// Withdraws the broker when it becomes unready. A timeout is inconclusive, so it is left to the count of misses.
    pub(crate) fn on_unready(&mut self, why: &Unready, cx: &mut Cx<'_>) {
        self.on_reconnecting();
        if why.reason != UnreadyReason::Timeout {
            self.broadcast_down(1, cx);
        }
    }

    /// The engine has closed the connection to read a new store id, which is no reason for a `down`.
    pub(crate) fn on_reconnecting(&mut self) {
        self.broker = None;
        self.ping_sent = None;
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == slot
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Cx<'_>) {
        self.tick(cx);
    }

    pub(crate) fn on_pong(&mut self, reply: &Reply, cx: &mut Cx<'_>) {
        if self.stopped {
            return;
        }
        self.ping_sent = None;
        if matches!(reply, Reply::Error(_)) {
            return self.miss(cx);
        }
        self.misses = 0;
        if !self.has_listener {
            return;
        }
        if !core::mem::replace(&mut self.up, true) && !self.listeners.is_fixed() {
            cx.report(Diagnostic::info("announcing", "announcing the broker").with_broker(self.what.advertise.clone()));
        }
        let status = self.what.up();
        self.broadcast(status, 1, cx);
    }

    /// Handles the reply that lists the server's ports, which arrives just before the reply to `PING`.
    pub(crate) fn on_listeners(&mut self, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(choice) = self.listeners.choose(reply) else { return };
        if choice.ok().is_none_or(|(port, _)| port != self.what.advertise.port()) {
            self.broadcast_down(1, cx);
        }
        let had_listener = core::mem::replace(&mut self.has_listener, choice.is_ok());
        match choice {
            Ok((port, transport)) => {
                self.what.advertise = self.what.advertise.with_port(port);
                self.what.transport = transport;
            }
            Err(why) if had_listener => {
                let warning = Diagnostic::warning("no_listener", alloc::format!("not announcing: {why}"));
                cx.report(warning.with_remedy("open that listener, or change REDIS_BROADCAST_TLS"));
            }
            Err(_) => {}
        }
    }

    /// Replaces the destinations, and sends `up` to the new ones. Returns the warnings about removed destinations that
    /// no longer apply.
    pub(crate) fn on_destinations(&mut self, to: Vec<SocketAddr>, cx: &mut Cx<'_>) -> Vec<Option<SocketAddr>> {
        let to = sorted(to);
        if self.up {
            // For this one announcement, the new destinations are the only ones.
            self.what.to = to.iter().copied().filter(|to| self.what.to.binary_search(to).is_err()).collect();
            self.broadcast(self.what.up(), 1, cx);
        }
        self.what.to = to;
        self.failures.retain(&self.what.to)
    }

    /// The record of failed sends, unless `to` has been removed since its datagram was queued.
    pub(crate) fn failures(&mut self, to: SocketAddr) -> Option<&mut SendFailures> {
        self.what.to.binary_search(&to).is_ok().then_some(&mut self.failures)
    }

    pub(crate) fn on_stop(&mut self, cx: &mut Cx<'_>) {
        self.stopped = true;
        cx.timers.disarm(self.timer);
        self.broadcast_down(DOWN_REPEATS, cx);
    }

    fn tick(&mut self, cx: &mut Cx<'_>) {
        cx.timers.arm(self.timer, cx.now.mono + self.what.interval);
        match (self.broker, self.ping_sent) {
            (Some(_), Some(since)) if cx.now.mono.since(since) < PING_TIMEOUT => {}
            (Some(_), Some(_)) | (None, _) => {
                self.ping_sent = None;
                self.miss(cx);
                self.ping(cx);
            }
            (Some(_), None) => self.ping(cx),
        }
    }

    fn ping(&mut self, cx: &mut Cx<'_>) {
        if let Some(broker) = self.broker {
            self.ping_sent = Some(cx.now.mono);
            if let Some(command) = self.listeners.query() {
                cx.effect(Effect::Command { broker, command, route: Route::Listeners });
            }
            cx.effect(Effect::Command { broker, command: Command::Ping, route: Route::Announcer });
        }
    }

    fn miss(&mut self, cx: &mut Cx<'_>) {
        self.misses = self.misses.saturating_add(1);
        if self.misses >= MISSES {
            self.broadcast_down(1, cx);
        }
    }

    fn broadcast_down(&mut self, times: usize, cx: &mut Cx<'_>) {
        if core::mem::take(&mut self.up) {
            self.broadcast(Status::Down, times, cx);
        }
    }

    fn broadcast(&mut self, status: Status, times: usize, cx: &mut Cx<'_>) {
        let Some(guid) = self.guid else { return };
        // Validation has already rejected any configuration that cannot be encoded.
        let Ok(text) = self.what.datagram(guid, status) else { return };
        let payload = Bytes::from(self.signer.sign(text, cx.now.wall));
        for _ in 0..times {
            for to in &self.what.to {
                cx.out.push_back(Output::Datagram { to: *to, payload: payload.clone() });
            }
        }
    }
}

fn sorted(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Derives a GUID from the first 128 bits of the run id, marked as a custom UUID (version 8, RFC 9562 §5.8).
fn guid_of(run_id: &str) -> Guid {
    let mut bytes = [0; 16];
    for (byte, pair) in bytes.iter_mut().zip(run_id.as_bytes().chunks(2)) {
        *byte = pair.iter().fold(0, |value, digit| {
            (value << 4) | u8::try_from(char::from(*digit).to_digit(16).unwrap_or(0)).unwrap_or(0)
        });
    }
    Guid::from_bytes(*uuid::Builder::from_custom_bytes(bytes).as_uuid().as_bytes())
}

/// Derives a GUID from the address, for servers that forbid `INFO` and so have no known run id. Two brokers with the
/// same GUID would be mistaken for one broker with two addresses.
fn guid_of_address(at: &Endpoint) -> Guid {
    let half = fnv1a(at.to_string().as_bytes()).to_be_bytes();
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(half.iter().cycle()).for_each(|(byte, of)| *byte = *of);
    Guid::from_bytes(*uuid::Builder::from_custom_bytes(bytes).as_uuid().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::id::Id;
    use crate::stats::Stats;
    use crate::time::{Now, Wall};
    use alloc::collections::VecDeque;
    use alloc::string::String;

    const RUN: &str = "0123456789abcdef0123456789abcdef01234567";

    /// An announcer, and everything it may touch.
    struct Bench {
        announcer: Announcer,
        timers: Timers<Timer>,
        config: Config,
        now: Now,
    }

    impl Bench {
        fn new() -> Self {
            let what = Announce {
                name: "imq-broker".into(),
                advertise: "10.0.0.5:6379".parse().unwrap(),
                interval: Duration::from_secs(1),
                to: alloc::vec!["127.255.255.255:63000".parse().unwrap()],
                transport: crate::announce::Transport::Unspecified,
            };
            let mut timers = Timers::new();
            let announcer = Announcer::new(what, AnnouncePort::Fixed, &mut timers);
            let now = Now { mono: Mono(1_000_000), wall: Wall(0) };
            Self { announcer, timers, config: Config::default(), now }
        }

        /// What it says and asks when this happens.
        fn when(&mut self, happens: impl FnOnce(&mut Announcer, &mut Cx<'_>)) -> Vec<String> {
            let (mut out, mut effects, mut stats) = (VecDeque::new(), VecDeque::new(), Stats::default());
            let mut cx = Cx {
                now: self.now,
                config: &self.config,
                timers: &mut self.timers,
                out: &mut out,
                effects: &mut effects,
                stats: &mut stats,
            };
            happens(&mut self.announcer, &mut cx);
            let ping_sent = effects.iter().map(|_| "ping".to_string());
            let said = out.iter().map(|output| match output {
                Output::Datagram { payload, .. } => String::from_utf8_lossy(payload).split('\t').nth(2).unwrap().into(),
                other => alloc::format!("{other:?}"),
            });
            ping_sent.chain(said).collect()
        }

        fn up(&mut self) {
            let broker = BrokerId::from_parts(0, 0);
            assert_eq!(self.when(|announcer, cx| announcer.on_ready(broker, RUN, cx)), ["ping"]);
            assert_eq!(self.pong(), ["up"]);
        }

        fn pong(&mut self) -> Vec<String> {
            self.when(|announcer, cx| announcer.on_pong(&Reply::status("PONG"), cx))
        }

        fn second(&mut self) -> Vec<String> {
            self.now.mono = self.now.mono + Duration::from_secs(1);
            self.when(|announcer, cx| announcer.on_timer(cx))
        }
    }

    fn unready(reason: UnreadyReason) -> Unready {
        Unready { reason, detail: String::new() }
    }

    #[test]
    fn a_server_is_announced_only_after_it_replies() {
        let mut bench = Bench::new();
        assert!(bench.second().is_empty(), "announced before it answered");
        bench.up();
        assert_eq!(bench.second(), ["ping"]);
        assert_eq!(bench.pong(), ["up"]);
    }

    #[test]
    fn two_missed_pings_or_one_refused_connection_send_down() {
        let mut bench = Bench::new();
        bench.up();
        assert_eq!(bench.second(), ["ping"]);
        assert_eq!(bench.second(), ["ping"], "one miss");
        assert_eq!(bench.second(), ["ping", "down"]);
        assert_eq!(bench.pong(), ["up"]);
        assert_eq!(bench.when(|announcer, cx| announcer.on_unready(&unready(UnreadyReason::Refused), cx)), ["down"]);
        assert!(bench.second().is_empty(), "a goodbye is said once");
    }

    #[test]
    fn a_stopped_announcer_is_silent_after_its_final_downs() {
        let mut bench = Bench::new();
        bench.up();
        assert_eq!(bench.second(), ["ping"]);
        assert_eq!(bench.when(|announcer, cx| announcer.on_stop(cx)), ["down"; DOWN_REPEATS]);
        assert!(bench.pong().is_empty(), "the answer was on its way");
        let broker = BrokerId::from_parts(0, 0);
        assert!(bench.when(|announcer, cx| announcer.on_ready(broker, RUN, cx)).is_empty());
        assert_eq!(bench.timers.next(), None);
    }

    #[test]
    fn the_guid_is_derived_from_the_run_id() {
        assert_eq!(guid_of(RUN).to_string(), "01234567-89ab-8def-8123-456789abcdef");
        assert_ne!(guid_of(RUN), guid_of("1123456789abcdef0123456789abcdef01234567"));
    }

    #[test]
    fn brokers_without_a_run_id_get_distinct_guids() {
        let guid = |at: &str| {
            let mut bench = Bench::new();
            bench.announcer.what.advertise = at.parse().unwrap();
            bench.when(|announcer, cx| announcer.on_ready(BrokerId::from_parts(0, 0), "", cx));
            bench.announcer.guid.unwrap()
        };
        assert_ne!(guid("10.0.0.5:6379"), guid("10.0.0.6:6379"));
        assert_eq!(guid("10.0.0.5:6379"), guid("10.0.0.5:6379"));
    }

    #[test]
    fn a_restarted_server_is_announced_down_under_its_old_guid() {
        let mut bench = Bench::new();
        bench.up();
        let broker = BrokerId::from_parts(0, 0);
        let said = bench.when(|announcer, cx| announcer.on_ready(broker, "fedcba9876543210fedcba9876543210", cx));
        assert_eq!(said, ["ping", "down"]);
    }
}
