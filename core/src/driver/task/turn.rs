//! The driver: one hand-written future that owns an engine and all of its I/O.
//!
//! Each poll, or turn, runs a few rounds. A round takes all messages from the inbox, receives announcements, feeds both
//! to the engine, executes its outputs, writes, reads, and publishes results and deliveries. Rounds repeat until
//! nothing progresses or [`ROUNDS`] is reached.
//!
//! Because one task owns everything, its parts need no locks or queues between them, and the order of calls decides
//! what runs first. Handles reach the driver only through the inbox, which is checked with loom. A runtime supplies the
//! four traits of the `net` module; the tests' in-memory network is another implementation of them.
//!
//! Timeouts run when the alarm fires, not when the clock passes the deadline. See [`Driver::is_late`].

use alloc::boxed::Box;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::announce_socket::AnnounceSocket;
use super::conns::Conns;
use super::dialler::{Dialler, Target};
use super::front::Front;
use super::key_file::KeyFile;
use super::password::Passwords;
use super::resolver::Resolver;
use crate::config::{Config, ConfigError, Endpoint};
use crate::driver::client::{BACKGROUND_GRACE, Client};
use crate::driver::net::{Alarm, Net};
use crate::driver::sockets::{Gauge, SpareSockets};
use crate::engine::{Engine, Incarnation};
use crate::id::ConnId;
use crate::options::Options;
use crate::output::Output;
use crate::rng::Seed;
use crate::time::{Mono, Now};

#[cfg(all(test, not(loom)))]
mod tests;

/// A driver that is this far past its deadline was probably suspended. It reads all sockets, woken or not, before it
/// runs timeouts.
const SUSPENDED: Duration = Duration::from_millis(250);
/// An alarm set this far ahead makes the runtime poll its sockets before the alarm fires.
const REACTOR_DELAY: Duration = Duration::from_millis(1);
/// The most consecutive rounds for which timeouts wait for queued announcements. This is enough to empty any receive
/// buffer, and still lets timeouts run during a flood.
const MAX_POSTPONED_ROUNDS: u32 = 256;
/// The most rounds per poll. The driver then yields to other tasks, even if work remains.
const ROUNDS: usize = 16;

/// The arguments of [`Driver::new`].
#[allow(missing_debug_implementations, reason = "runtimes need not be printable")]
pub struct Setup<N: Net> {
    /// The client's configuration.
    pub config: Config,
    /// The runtime's clock and network.
    pub net: N,
    /// The announcement socket, or `None` if the client neither discovers nor announces brokers.
    pub socket: Option<N::Socket>,
    /// The source of that socket's statistics, if available.
    pub gauge: Option<Gauge>,
    /// An alarm with no deadline set.
    pub alarm: N::Alarm,
    /// An id that is unique to this start of the process. See [`identity`](crate::driver::identity).
    pub incarnation: Incarnation,
    /// A seed from the operating system's random number generator.
    pub seed: Seed,
}

/// The future that performs all I/O for a [`Client`]. It must be spawned or polled for the client to make progress.
///
/// It completes when the client has been closed, or when the last handle has been dropped and outstanding work has
/// finished. If it is dropped earlier, outstanding operations fail and subscriptions end.
#[must_use = "the client makes no progress unless its driver is spawned or polled"]
pub struct Driver<N: Net> {
    dialler: Dialler<N>,
    engine: Engine,
    conns: Conns<N>,
    resolver: Option<Box<Resolver<N>>>,
    passwords: Option<Box<Passwords>>,
    key_file: Option<Box<KeyFile>>,
    udp: Option<AnnounceSocket<N::Socket>>,
    alarm: N::Alarm,
    /// The earliest deadline of the engine and the handles.
    deadline: Option<Mono>,
    /// Set after a suspend is detected. Timeouts run only once the alarm has fired for this time.
    resumed: Option<Mono>,
    /// The number of consecutive rounds for which timeouts have waited for announcements.
    postponed: u32,
    yield_policy: YieldPolicy,
    // Declared last, so that it notifies the handles after everything else has been dropped.
    front: Front,
}

enum Round {
    /// Something progressed, so run another round.
    Moved,
    /// Yield to other tasks before continuing.
    Yielded,
    /// There is nothing to do until the next wake-up.
    Idle,
    /// The engine has stopped.
    Stopped,
}

impl<N: Net> Driver<N> {
    /// Creates a driver and the first handle to its client.
    ///
    /// # Errors
    ///
    /// When the configuration is invalid.
    pub fn new(setup: Setup<N>) -> Result<(Self, Client), ConfigError> {
        let Setup { config, net, socket, gauge, alarm, incarnation, seed } = setup;
        Self::with_options(config, net, socket, gauge, alarm, (incarnation, seed))
    }

    /// Like [`new`](Self::new), with [`Options`] in place of [`Setup::config`]. The other arguments are the other fields
    /// of [`Setup`].
    ///
    /// # Errors
    ///
    /// When a setting is invalid, or a password, key or TLS file cannot be used.
    pub fn with_options(
        options: impl Into<Options>,
        net: N,
        socket: Option<N::Socket>,
        gauge: Option<Gauge>,
        alarm: N::Alarm,
        (incarnation, seed): (Incarnation, Seed),
    ) -> Result<(Self, Client), ConfigError> {
        let mut options = options.into();
        let passwords = Passwords::open(&mut options)?;
        // The client keeps the path of the key file, so that it signs roster entries with the current keys.
        let mut client = Client::new(&options, seed);
        let key_file = KeyFile::open(&mut options)?;
        client.has_threads = net.has_threads();
        let dialler = Dialler::new(net, &options, &client)?;
        let front = Front::new(&client, &options);
        let now = dialler.net.now();
        let resolver = Resolver::new(&options, seed, now.mono);
        let is_discovered = options.finds_brokers();
        let mut engine = Engine::with_options(options, incarnation, seed, now)?;
        if is_discovered {
            // Discovery finds the brokers in the same order in every process.
            engine.start_rotations_at(incarnation.0 as u16);
        }
        let conns = Conns::new();
        let udp = socket.map(|socket| AnnounceSocket::new(socket, gauge, conns.announce_waker()));
        let yield_policy = YieldPolicy::default();
        let (deadline, resumed, postponed) = (None, None, 0);
        Ok((
            Self {
                dialler,
                engine,
                conns,
                resolver,
                passwords,
                key_file,
                udp,
                alarm,
                deadline,
                resumed,
                postponed,
                yield_policy,
                front,
            },
            client,
        ))
    }

    /// Lets an announcer use sockets of the operating system besides the runtime's.
    pub(in crate::driver) fn set_spare_sockets(&mut self, spare: Option<SpareSockets>) {
        if let Some(udp) = &mut self.udp {
            udp.set_spare(spare);
        }
    }

    fn round(&mut self, cx: &mut Context<'_>) -> Round {
        let now = self.dialler.net.now();
        // Timeouts run at the end of the round, after input has been read. Otherwise a process that was suspended would
        // close connections and expire brokers whose replies and announcements are waiting in its sockets.
        let late = self.is_late(cx, now);
        let taken = self.front.take(cx.waker());
        if self.conns.collect_ready(cx.waker())
            && let Some(udp) = &mut self.udp
        {
            udp.flag();
        }
        // Announcements come first, so that a broker does not expire while its announcement is queued.
        let mut moved = self.receive_announcements(now, late);
        let late = late && !self.postpones();
        if self.yield_policy.yields(taken.messages) && !late {
            return Round::Yielded;
        }
        let mut wrote = false;
        if self.front.submit_first_half(&mut self.engine, now) {
            self.drain(now);
            wrote = self.conns.write(&mut self.engine, now);
        }
        self.front.process_messages(&mut self.engine, now, self.udp.as_ref().and_then(AnnounceSocket::gauge));
        self.front.fire_timers(now.mono);
        if taken.last_handle_gone {
            self.front.close(BACKGROUND_GRACE, None);
        }
        self.drain(now);
        self.prepare_dials(now, cx);
        if self.front.shut_down(&mut self.engine, now) {
            self.drain(now);
        }
        wrote |= self.conns.write(&mut self.engine, now);
        if wrote {
            self.yield_policy.wrote();
        }
        moved |= wrote | self.conns.read(&mut self.engine, now);
        // Go idle only if every source can wake the driver. The handler may block this thread, and another thread must
        // then be able to run the driver.
        if !late && taken.messages == 0 && self.publish_single_delivery(now) {
            moved |= self.conns.read(&mut self.engine, now);
            if !self.conns.has_work() && !self.has_announcements() && self.is_alarm_set(cx, now) {
                self.dialler.net.let_others_run(cx);
                return Round::Idle;
            }
        }
        self.drain(now);
        if late {
            self.engine.handle_timeout(now);
            self.front.expire(&mut self.engine, now);
            self.drain(now);
            moved = true;
        }
        self.front.forward_outcomes(&mut self.engine);
        if let Some(flush) = self.front.poll_metrics(&self.engine, now.mono) {
            self.deadline = Some(self.deadline.map_or(flush, |deadline| deadline.min(flush)));
        }
        let completed = self.front.publish(&self.engine);
        self.yield_policy.completed(completed);
        if self.front.is_stopped() {
            return Round::Stopped;
        }
        if moved || taken.messages > 0 || completed > 0 || self.conns.has_work() {
            return Round::Moved;
        }
        // Nothing progressed. The turn ends unless a deadline has passed.
        if self.is_alarm_set(cx, now) { Round::Idle } else { Round::Moved }
    }

    /// Advances what dials wait for: the credentials, then the lookups of host names.
    fn prepare_dials(&mut self, now: Now, cx: &mut Context<'_>) {
        if let Some(passwords) = &mut self.passwords {
            let held = passwords.poll(&mut self.engine, now, cx);
            if let Some(resolver) = &mut self.resolver {
                resolver.update_credentials(passwords, now.mono);
            }
            held.into_iter().for_each(|(conn, to)| self.dial(conn, to, now));
            self.drain(now);
        }
        if let Some(resolver) = &mut self.resolver {
            resolver.poll(&mut self.dialler, &mut self.engine, &mut self.conns, now, cx);
            self.drain(now);
        }
    }

    fn dial(&mut self, conn: ConnId, to: Endpoint, now: Now) {
        if self.passwords.as_mut().is_some_and(|passwords| !passwords.admits(conn, &to, &mut self.engine, now)) {
            return;
        }
        match &mut self.resolver {
            Some(resolver) => resolver.dial(conn, to, &mut self.dialler, &mut self.engine, &mut self.conns, now),
            None => {
                let target = Target { conn, address: &to, broker: &to };
                self.dialler.dial(&target, &mut self.conns, &mut self.engine, now);
            }
        }
    }

    /// Sets the alarm for the current deadline, if any. Returns `false` if it has already fired.
    fn is_alarm_set(&mut self, cx: &mut Context<'_>, now: Now) -> bool {
        self.deadline.max(self.resumed).is_none_or(|at| self.alarm.poll_at(cx, at, now.mono).is_pending())
    }

    /// Whether timeouts should run in this round: a deadline has passed and the alarm has fired.
    ///
    /// A runtime such as tokio learns of new input only when its reactor runs, which also fires its timers. Waiting for
    /// the alarm, even when the clock is past the deadline, therefore ensures that all input so far is readable.
    fn is_late(&mut self, cx: &mut Context<'_>, now: Now) -> bool {
        let Some(at) = self.deadline.filter(|at| *at <= now.mono) else {
            self.resumed = None;
            return false;
        };
        if now.mono.since(at) >= SUSPENDED {
            // After a suspend, the old alarm may fire before the reactor has polled the sockets, and other tasks may
            // wake the driver any number of times before it does. So set a new alarm and wait for that.
            self.resumed.get_or_insert(now.mono + REACTOR_DELAY);
        }
        if self.is_alarm_set(cx, now) {
            return false;
        }
        if self.resumed.is_some() {
            self.conns.read_all();
        }
        true
    }

    fn receive_announcements(&mut self, now: Now, late: bool) -> bool {
        if let Some(file) = &mut self.key_file {
            file.poll(&mut self.engine, now.mono);
        }
        let Some(udp) = &mut self.udp else { return false };
        if late {
            // Timeouts are about to run, so read the socket even if it was not woken.
            udp.receive(&mut self.engine, now)
        } else {
            udp.receive_if_flagged(&mut self.engine, now)
        }
    }

    /// Whether to postpone timeouts because this round did not receive all queued announcements.
    fn postpones(&mut self) -> bool {
        let more = self.has_announcements();
        self.postponed = if more { self.postponed + 1 } else { 0 };
        more && self.postponed <= MAX_POSTPONED_ROUNDS
    }

    /// Whether unread announcements may be queued.
    fn has_announcements(&self) -> bool {
        self.udp.as_ref().is_some_and(AnnounceSocket::is_flagged)
    }

    /// Publishes a single delivery before the engine decides on its next read. Returns whether there was exactly one.
    ///
    /// Most handlers finish immediately, so the acknowledgement and the next read can then share one write. The same
    /// applies to a single request and the read for its reply. This matters because a write costs the server about as
    /// much as the commands in it.
    fn publish_single_delivery(&mut self, now: Now) -> bool {
        while let Some(output) = self.engine.poll_said() {
            self.execute(now, output);
        }
        let is_alone = self.front.has_single_delivery();
        if is_alone {
            let completed = self.front.publish(&self.engine);
            self.yield_policy.completed(completed);
        }
        is_alone
    }

    /// Executes the engine's outputs until there are none left.
    fn drain(&mut self, now: Now) {
        loop {
            let output = self.engine.poll_output();
            if !self.execute(now, output)
                && !self.front.advance_gates(&mut self.engine, now)
                && !self.front.advance_isolation(&mut self.engine, now)
                && !self.udp.as_mut().is_some_and(|udp| udp.flush(&mut self.engine, now))
            {
                break;
            }
        }
        self.dialler.report(&mut self.engine);
        self.front.report(&mut self.engine);
    }

    /// Executes one output. Returns `false` for `Output::Wait`.
    fn execute(&mut self, now: Now, output: Output) -> bool {
        match output {
            Output::Send { conn, command } => self.conns.send(conn, command),
            Output::Event(event) => self.front.event(&mut self.engine, now, event),
            Output::Dial { conn, to } => self.dial(conn, to, now),
            Output::Hangup(conn) => {
                if let Some(resolver) = &mut self.resolver {
                    resolver.hang_up(conn);
                }
                self.passwords.iter_mut().for_each(|passwords| passwords.hang_up(conn));
                self.conns.hang_up(conn, self.engine.has_stopped());
            }
            Output::Datagram { to, payload } => {
                if let Some(udp) = &mut self.udp {
                    udp.send(to, payload);
                }
            }
            Output::Wait(deadline) => {
                self.deadline = deadline.into_iter().chain(self.front.next_timer()).min();
                if let Some(resolver) = &self.resolver {
                    self.deadline = self.deadline.into_iter().chain(resolver.deadline()).min();
                }
                if let Some(passwords) = &self.passwords {
                    self.deadline = self.deadline.into_iter().chain(passwords.deadline()).min();
                }
                return false;
            }
        }
        true
    }
}

impl<N: Net> Future for Driver<N> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let driver = self.get_mut();
        driver.front.begin_turn();
        for _ in 0..ROUNDS {
            match driver.round(cx) {
                Round::Moved => {}
                Round::Yielded => break,
                Round::Idle => return Poll::Pending,
                Round::Stopped => return Poll::Ready(()),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

// No field needs pinning: dials, streams, sockets and alarms are `Unpin`.
impl<N: Net> Unpin for Driver<N> {}

impl<N: Net> core::fmt::Debug for Driver<N> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Driver").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// Decides when to yield to other tasks before writing, so that concurrent sends share a write.
///
/// Some runtimes run a newly woken task next. The first of many senders then wakes the driver before the others have
/// run, and each message gets its own write, which is much slower. A yield would only delay a single sender, so
/// the driver yields only when it sees more than one message.
#[derive(Debug, Default)]
struct YieldPolicy {
    /// The number of messages taken since the last write, and for that write.
    taken: usize,
    taken_before: usize,
    /// The number of published results whose receivers may not have run yet. They are likely to send again.
    completed: usize,
    yielded: bool,
}

impl YieldPolicy {
    /// Whether to yield now. Called after each read of the inbox, with the number of messages taken.
    fn yields(&mut self, taken: usize) -> bool {
        self.taken += taken;
        let busy = self.taken.max(self.taken_before).max(self.completed) > 1;
        self.yielded = taken > 0 && busy && !self.yielded;
        if self.yielded {
            self.completed = 0;
        }
        self.yielded
    }

    /// Records a write. One without messages, such as the engine's own read command, predicts nothing about senders.
    fn wrote(&mut self) {
        if self.taken > 0 {
            self.taken_before = core::mem::take(&mut self.taken);
            self.completed = self.completed.saturating_sub(self.taken_before);
        }
    }

    fn completed(&mut self, results: usize) {
        self.completed += results;
    }
}
