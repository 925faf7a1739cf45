//! The driver: one future that owns an engine and everything it talks through.
//!
//! A turn is a few rounds, each in the same order: take the inbox whole, hear announcements, tell the engine, encode
//! what it says, write, read, tell the engine, hand out results. Rounds repeat until nothing moves. One task owning
//! everything needs no lock, no queue between its parts, and answers "who runs first" by the order of the calls.

use alloc::boxed::Box;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::dialler::{Dialler, Target};
use super::front::Front;
use super::lanes::Lanes;
use super::password::PasswordFile;
use super::port::Port;
use super::resolver::Resolver;
use crate::config::{Config, ConfigError};
use crate::driver::client::{BACKGROUND_GRACE, Client};
use crate::driver::diagnostics::Reporter;
use crate::driver::net::{Alarm, Net};
use crate::driver::sockets::Gauge;
use crate::engine::{Engine, Incarnation};
use crate::options::Options;
use crate::output::Output;
use crate::rng::Seed;
use crate::time::{Mono, Now};

#[cfg(all(test, not(loom)))]
mod tests;

/// So far past its deadline the process was not just busy: what its sockets hold is read before time passes, whether
/// their wakers have said so or not.
const SUSPENDED: Duration = Duration::from_millis(250);
/// A runtime looks at its sockets before it rings an alarm that was set so long ahead.
const LOOK: Duration = Duration::from_millis(1);
/// For so many rounds in a row time waits for announcements, at most. They empty any receive buffer; under a flood time
/// has to pass all the same.
const POSTPONED: u32 = 256;
/// Rounds of one turn. Then other tasks run, even if there is more to do.
const ROUNDS: usize = 16;

/// What a driver starts with.
#[allow(missing_debug_implementations, reason = "runtimes need not be printable")]
pub struct Setup<N: Net> {
    /// What the application decided.
    pub config: Config,
    /// The runtime.
    pub net: N,
    /// Where announcements arrive; `None` without discovery and announcing.
    pub socket: Option<N::Socket>,
    /// What the system says about that socket.
    pub gauge: Option<Gauge>,
    /// An alarm, not yet set.
    pub alarm: N::Alarm,
    /// Unique for each start of a process.
    pub incarnation: Incarnation,
    /// From the operating system's generator.
    pub seed: Seed,
}

/// The future that keeps a client going. Spawn it; it ends when its client was closed, or when the last handle is gone
/// and what was under way has finished. Dropped earlier, everybody who waits for it is told.
#[must_use = "without its driver a client waits for ever"]
pub struct Driver<N: Net> {
    dialler: Dialler<N>,
    engine: Engine,
    lanes: Lanes<N>,
    resolver: Option<Box<Resolver<N>>>,
    password: Option<Box<PasswordFile>>,
    port: Option<Port<N::Socket>>,
    alarm: N::Alarm,
    /// What the engine, or a handle, wants to be woken for.
    deadline: Option<Mono>,
    /// Set when the process is found to have been suspended: time passes when the alarm has rung for this.
    resumed: Option<Mono>,
    /// For how many rounds in a row that has waited.
    postponed: u32,
    pace: Pace,
    // Last: its drop tells everybody, when the rest is gone.
    front: Front,
}

enum Round {
    /// There may be more.
    Moved,
    /// Others run first.
    Yielded,
    /// Everything waits, and something will wake it.
    Idle,
    /// It is over.
    Stopped,
}

impl<N: Net> Driver<N> {
    /// A driver and the first handle of its client.
    ///
    /// # Errors
    ///
    /// When the configuration cannot work.
    pub fn new(setup: Setup<N>) -> Result<(Self, Client), ConfigError> {
        let Setup { config, net, socket, gauge, alarm, incarnation, seed } = setup;
        Self::with_options(config, net, socket, gauge, alarm, (incarnation, seed))
    }

    /// Like [`new`](Self::new), with [`Options`] in place of [`Setup::config`]. The other arguments are the other fields
    /// of [`Setup`].
    ///
    /// # Errors
    ///
    /// When a setting is invalid, or a password or TLS file cannot be used.
    pub fn with_options(
        options: impl Into<Options>,
        net: N,
        socket: Option<N::Socket>,
        gauge: Option<Gauge>,
        alarm: N::Alarm,
        (incarnation, seed): (Incarnation, Seed),
    ) -> Result<(Self, Client), ConfigError> {
        let mut options = options.into();
        let password = PasswordFile::open(&mut options)?;
        let dialler = Dialler::new(net, &options)?;
        let client = Client::new(&options, seed);
        let front = Front::new(&client, Reporter::new(options.settings().tracing));
        let now = dialler.net.now();
        let resolver = Resolver::new(&options, seed, now.mono);
        let engine = Engine::with_options(options, incarnation, seed, now)?;
        let lanes = Lanes::new();
        let port = socket.map(|socket| Port::new(socket, gauge, lanes.port_waker()));
        let pace = Pace::default();
        let (deadline, resumed, postponed) = (None, None, 0);
        Ok((
            Self { dialler, engine, lanes, resolver, password, port, alarm, deadline, resumed, postponed, pace, front },
            client,
        ))
    }

    fn round(&mut self, cx: &mut Context<'_>) -> Round {
        let now = self.dialler.net.now();
        // Something is due. It fires at the end of the round, when what has arrived was read: a process that was suspended
        // must not give up connections whose answers wait in their sockets, nor members whose announcements do.
        let late = self.is_late(cx, now);
        let taken = self.front.take(cx.waker());
        if self.lanes.look(cx.waker())
            && let Some(port) = &mut self.port
        {
            port.flag();
        }
        // First of all: an announcement that has arrived must not come after the end of its member's patience.
        let mut moved = self.hear_announcements(now, late);
        let late = late && !self.postpones();
        if self.pace.yields(taken.messages) && !late {
            return Round::Yielded;
        }
        self.front.obey(&mut self.engine, now, self.port.as_ref().and_then(Port::gauge));
        self.front.ring(now.mono);
        if taken.last_handle_gone {
            self.front.abandoned(BACKGROUND_GRACE);
        }
        self.drain(now);
        if let Some(credentials) = self.password.as_mut().and_then(|file| file.poll(&mut self.engine, now)) {
            self.resolver.iter_mut().for_each(|resolver| resolver.set_credentials(credentials.clone()));
            self.drain(now);
        }
        if let Some(resolver) = &mut self.resolver {
            resolver.poll(&mut self.dialler, &mut self.engine, &mut self.lanes, now, cx);
            self.drain(now);
        }
        if self.front.shut_down(&mut self.engine, now) {
            self.drain(now);
        }
        let wrote = self.lanes.write(&mut self.engine, now);
        if wrote {
            self.pace.wrote();
        }
        moved |= wrote | self.lanes.read(&mut self.engine, now);
        // Only where everything can wake the driver: whoever is handed a message may hold up this thread, and the others
        // have to go on.
        if !late && taken.messages == 0 && self.hand_over_one(now) {
            moved |= self.lanes.read(&mut self.engine, now);
            if !self.lanes.have_work() && !self.has_announcements() && self.is_alarm_set(cx, now) {
                self.dialler.net.let_others_run(cx);
                return Round::Idle;
            }
        }
        self.drain(now);
        if late {
            self.engine.handle_timeout(now);
            self.front.expire(now.mono);
            self.drain(now);
            moved = true;
        }
        let completed = self.front.publish(&self.engine);
        self.pace.completed(completed);
        if self.front.is_stopped() {
            return Round::Stopped;
        }
        if moved || taken.messages > 0 || completed > 0 || self.lanes.have_work() {
            return Round::Moved;
        }
        // Nothing moves: either something is due by now, or the turn is over.
        if self.is_alarm_set(cx, now) { Round::Idle } else { Round::Moved }
    }

    /// Whether the alarm will ring, if there is anything to wait for.
    fn is_alarm_set(&mut self, cx: &mut Context<'_>, now: Now) -> bool {
        self.deadline.max(self.resumed).is_none_or(|at| self.alarm.poll_at(cx, at, now.mono).is_pending())
    }

    /// Whether something is due, and what has arrived until now can be read.
    ///
    /// A runtime may look at its sockets only when no task is running, as tokio does, and that is when its alarms ring. So
    /// a driver that is late by the clock waits for the alarm all the same.
    fn is_late(&mut self, cx: &mut Context<'_>, now: Now) -> bool {
        let Some(at) = self.deadline.filter(|at| *at <= now.mono) else {
            self.resumed = None;
            return false;
        };
        if now.mono.since(at) >= SUSPENDED {
            // Who was stopped may hear the alarm before anything else, and others may wake the driver any number of times
            // before the runtime looks at its sockets. So it waits for an alarm that is set only now.
            self.resumed.get_or_insert(now.mono + LOOK);
        }
        if self.is_alarm_set(cx, now) {
            return false;
        }
        if self.resumed.is_some() {
            self.lanes.read_all();
        }
        true
    }

    fn hear_announcements(&mut self, now: Now, late: bool) -> bool {
        let Some(port) = &mut self.port else { return false };
        if late {
            // Time is about to pass: what nobody has told us of yet counts, too.
            port.hear(&mut self.engine, now)
        } else {
            port.hear_if_flagged(&mut self.engine, now)
        }
    }

    /// Whether time does not pass yet, because a round was not enough for the announcements that have arrived.
    fn postpones(&mut self) -> bool {
        let more = self.has_announcements();
        self.postponed = if more { self.postponed + 1 } else { 0 };
        more && self.postponed <= POSTPONED
    }

    /// Whether there may be announcements that nobody has heard.
    fn has_announcements(&self) -> bool {
        self.port.as_ref().is_some_and(Port::is_flagged)
    }

    /// Hands out a message that has come alone, before the engine decides what follows: its handler may be done at once, and
    /// then what it says and the next read leave together. Whether there was one.
    fn hand_over_one(&mut self, now: Now) -> bool {
        while let Some(output) = self.engine.poll_said() {
            self.carry_out(now, output);
        }
        let is_alone = self.front.delivers_one();
        if is_alone {
            let completed = self.front.publish(&self.engine);
            self.pace.completed(completed);
        }
        is_alone
    }

    /// Carries out what the engine says until it has nothing more to say.
    fn drain(&mut self, now: Now) {
        loop {
            let output = self.engine.poll_output();
            if !self.carry_out(now, output) && !self.port.as_mut().is_some_and(|port| port.flush(&mut self.engine, now))
            {
                break;
            }
        }
        self.dialler.report(&mut self.engine);
        self.front.report(&mut self.engine);
    }

    /// Does one thing. Whether it was not just to wait.
    fn carry_out(&mut self, now: Now, output: Output) -> bool {
        match output {
            Output::Send { conn, command } => self.lanes.send(conn, command),
            Output::Event(event) => self.front.event(&mut self.engine, now, event),
            Output::Dial { conn, to } => match &mut self.resolver {
                Some(resolver) => resolver.dial(conn, to, &mut self.dialler, &mut self.engine, &mut self.lanes, now),
                None => {
                    let target = Target { conn, address: &to, broker: &to };
                    self.dialler.dial(&target, &mut self.lanes, &mut self.engine, now);
                }
            },
            Output::Hangup(conn) => {
                if let Some(resolver) = &mut self.resolver {
                    resolver.hang_up(conn);
                }
                self.lanes.hang_up(conn);
            }
            Output::Datagram { to, payload } => {
                if let Some(port) = &mut self.port {
                    port.send(to, payload);
                }
            }
            Output::Wait(deadline) => {
                self.deadline = deadline.into_iter().chain(self.front.next_timer()).min();
                if let Some(resolver) = &self.resolver {
                    self.deadline = self.deadline.into_iter().chain(resolver.deadline()).min();
                }
                if let Some(password) = &self.password {
                    self.deadline = self.deadline.into_iter().chain(password.deadline()).min();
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

// Nothing in it is pinned: dials, streams, sockets and alarms are `Unpin`.
impl<N: Net> Unpin for Driver<N> {}

impl<N: Net> core::fmt::Debug for Driver<N> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Driver").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// When to let others run before the first write.
///
/// A runtime that runs a just-woken task next lets the first of many senders wake the driver, and the others only after
/// it: without a yield each message is a write of its own, four times as slow. With a lone sender the yield would only
/// add its delay, so it is made only when more than one message is about.
#[derive(Debug, Default)]
struct Pace {
    /// Messages taken since the last write, and before it.
    taken: usize,
    taken_before: usize,
    /// Results handed out since the last write: their receivers are about to send again.
    completed: usize,
    yielded: bool,
}

impl Pace {
    /// Asked after each look into the inbox, with what was taken.
    fn yields(&mut self, taken: usize) -> bool {
        self.taken += taken;
        let busy = self.taken.max(self.taken_before).max(self.completed) > 1;
        self.yielded = taken > 0 && busy && !self.yielded;
        self.yielded
    }

    /// A write without messages is the engine's own, a read for one: it says nothing of who is about to send.
    fn wrote(&mut self) {
        if self.taken > 0 {
            self.taken_before = core::mem::take(&mut self.taken);
            self.completed = 0;
        }
    }

    fn completed(&mut self, results: usize) {
        self.completed += results;
    }
}
