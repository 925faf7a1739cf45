//! Resolves configured host names periodically and expands those that stand for several servers.
//!
//! A name with one server stays one broker under that name, however many addresses it has. Once a [`Census`] finds a
//! second server, the name is replaced by its addresses for the life of the client.
//!
//! The runtime resolves a name again at each dial. If lookups are slow, dials use the latest result instead.

mod census;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::{Mutex, PoisonError};

use census::{Census, Count};

use super::conns::Conns;
use super::dialler::{Dialler, Target};
use super::password::Passwords;
use crate::config::{Config, Credentials, Endpoint, Placement};
use crate::diagnostic::{Diagnostic, remedy};
use crate::driver::net::{DialError, Lookup, Net};
use crate::driver::sockets::{describe, shortage};
use crate::engine::{DialStage, Engine};
use crate::id::ConnId;
use crate::options::Options;
use crate::output::Closed;
use crate::rng::{Purpose, Rng, Seed};
use crate::time::{Mono, Now};

/// The interval between lookups. The system resolver does not report a TTL.
const REFRESH: Duration = Duration::from_secs(5);
/// How often an address family that did not answer is tried again.
const RECOUNT: Duration = Duration::from_secs(60);

pub(super) struct Resolver<N: Net> {
    names: Vec<Name<N>>,
    options: Options,
    rng: Rng,
    /// Dials that wait for the first lookups, so that the client does not start with a part of its fleet.
    held: Vec<(ConnId, Endpoint)>,
    /// Until then, strict placement also holds the dials of other brokers.
    hold_until: Mono,
}

struct Name<N: Net> {
    endpoint: Endpoint,
    /// From a password file or a callback. A census uses them in place of those in the options.
    credentials: Option<Arc<Credentials>>,
    awaits_credentials: bool,
    step: Step<N>,
    /// The latest successful lookup, sorted.
    listed: Vec<SocketAddr>,
    /// The listed addresses, without those of an address family that does not answer.
    usable: Vec<SocketAddr>,
    /// When to repeat the census although the addresses are unchanged.
    recount: Mono,
    expanded: bool,
    starting: bool,
    failures: u32,
    /// The latest lookup took a large part of `Timing::connect`.
    is_slow: bool,
    /// Why the latest lookup failed.
    error: Option<String>,
    /// Rotates dials over the known addresses.
    dials: usize,
}

enum Step<N: Net> {
    Sleep(Mono),
    /// The mutex is never locked: it keeps the driver `Sync`. With the time at which the lookup began.
    Lookup(Mutex<Lookup>, Mono),
    Census(Box<Census<N>>),
}

impl<N: Net> Resolver<N> {
    /// None if no broker or bootstrap address is a host name.
    pub(crate) fn new(options: &Options, seed: Seed, now: Mono) -> Option<Box<Self>> {
        let brokers = &options.config().brokers;
        let seeds = options.bootstrap_addresses().iter().filter(|seed| !brokers.contains(seed));
        let names = brokers.iter().chain(seeds).filter(|broker| matches!(broker, Endpoint::Name(..)));
        let names: Vec<_> = names.map(|name| Name::new(name.clone(), now)).collect();
        (!names.is_empty()).then(|| {
            let (rng, hold_until) = (Rng::new(seed, Purpose::Census), now + options.config().timing.connect);
            Box::new(Self { names, options: options.clone(), rng, held: Vec::new(), hold_until })
        })
    }

    pub(super) fn update_credentials(&mut self, passwords: &Passwords, now: Mono) {
        for name in &mut self.names {
            name.credentials = passwords.of(&name.endpoint).cloned();
            let has_waited =
                core::mem::replace(&mut name.awaits_credentials, passwords.are_missing_for(&name.endpoint));
            // The lookups start with the first credentials.
            if has_waited && !name.awaits_credentials {
                self.hold_until = now + self.options.config().timing.connect;
            }
        }
    }

    /// Starts a dial, or holds it until a first lookup has ended.
    pub(crate) fn dial(
        &mut self,
        conn: ConnId,
        to: Endpoint,
        dialler: &mut Dialler<N>,
        engine: &mut Engine,
        conns: &mut Conns<N>,
        now: Now,
    ) {
        if self.must_wait(&to, now.mono) {
            engine.handle_dial_stage(now, conn, DialStage::Resolving);
            return self.held.push((conn, to));
        }
        let address = match self.names.iter_mut().find(|name| name.endpoint == to) {
            Some(name) => name.address(now.mono),
            None => Ok(to.clone()),
        };
        match address {
            Ok(address) => {
                let broker = engine.configured_as(&to).clone();
                dialler.dial(&Target { conn, address: &address, broker: &broker }, conns, engine, now);
            }
            Err(error) => engine.handle_closed(now, conn, Closed::from(&error.into())),
        }
    }

    pub(super) fn hang_up(&mut self, conn: ConnId) {
        self.held.retain(|(held, _)| *held != conn);
    }

    /// Advances lookups and censuses. The engine's outputs must be drained afterwards.
    pub(crate) fn poll(
        &mut self,
        dialler: &mut Dialler<N>,
        engine: &mut Engine,
        conns: &mut Conns<N>,
        now: Now,
        cx: &mut Context<'_>,
    ) {
        for name in self.names.iter_mut().filter(|name| !name.awaits_credentials) {
            name.poll(dialler, engine, &self.options, &mut self.rng, now, cx);
        }
        for (conn, to) in core::mem::take(&mut self.held) {
            // The engine hangs up on a name that was expanded.
            let is_replaced = self.names.iter().any(|name| name.endpoint == to && name.expanded);
            if self.must_wait(&to, now.mono) {
                self.held.push((conn, to));
            } else if !is_replaced {
                engine.handle_dial_stage(now, conn, DialStage::Connecting);
                self.dial(conn, to, dialler, engine, conns, now);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        let deadline = |name: &Name<N>| match &name.step {
            Step::Sleep(until) => Some(*until).filter(|until| *until != Mono::NEVER),
            Step::Lookup(..) => None,
            Step::Census(census) => Some(census.deadline()),
        };
        self.names.iter().filter(|name| !name.awaits_credentials).filter_map(deadline).min()
    }

    /// Under strict placement every key depends on the whole fleet.
    fn must_wait(&self, to: &Endpoint, now: Mono) -> bool {
        let is_strict = self.options.config().placement == Placement::Strict && now < self.hold_until;
        self.names.iter().any(|name| name.starting && (is_strict || name.endpoint == *to))
    }
}

impl<N: Net> Name<N> {
    fn new(endpoint: Endpoint, now: Mono) -> Self {
        let (listed, usable) = (Vec::new(), Vec::new());
        Self {
            endpoint,
            credentials: None,
            awaits_credentials: false,
            step: Step::Sleep(now),
            listed,
            usable,
            recount: Mono::NEVER,
            expanded: false,
            starting: true,
            failures: 0,
            is_slow: false,
            error: None,
            dials: 0,
        }
    }

    /// What to dial: the name, for a fresh lookup, or a known address if lookups are slow or one has just ended.
    fn address(&mut self, now: Mono) -> Result<Endpoint, DialError> {
        let known = if self.usable.is_empty() { &self.listed } else { &self.usable };
        let is_fresh = matches!(self.step, Step::Sleep(until) if until == now + REFRESH);
        self.dials = self.dials.wrapping_add(1);
        match (known.get(self.dials % known.len().max(1)), &self.error) {
            (Some(address), _) if self.is_slow || (is_fresh && known.len() == 1) => Ok((*address).into()),
            (None, Some(error)) if self.is_slow => Err(DialError::Unresolved(error.clone())),
            _ => Ok(self.endpoint.clone()),
        }
    }

    fn poll(
        &mut self,
        dialler: &mut Dialler<N>,
        engine: &mut Engine,
        options: &Options,
        rng: &mut Rng,
        now: Now,
        cx: &mut Context<'_>,
    ) {
        if let (Step::Sleep(until), Endpoint::Name(host, port)) = (&self.step, &self.endpoint)
            && *until <= now.mono
        {
            let lookup = dialler.net.resolve(host, *port);
            self.starting &= lookup.is_some();
            self.step = lookup.map_or(Step::Sleep(Mono::NEVER), |lookup| Step::Lookup(Mutex::new(lookup), now.mono));
        }
        if let Step::Lookup(lookup, begun) = &mut self.step
            && let Poll::Ready(result) = lookup.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(cx)
        {
            let config = options.config();
            self.is_slow = now.mono.since(*begun) >= config.timing.connect / 8;
            let result = result.map_err(|error| describe(&shortage().unwrap_or(error)));
            self.error = result.as_ref().err().cloned();
            self.report(engine);
            let to_count = self.on_listed(result.unwrap_or_default(), config, now.mono);
            if !config.brokers.contains(&self.endpoint) {
                engine.handle_resolved(now, &self.endpoint, &self.listed);
            }
            match to_count.and_then(|addresses| {
                Census::new(options, &self.endpoint, self.credentials.clone(), addresses, rng, now)
            }) {
                Some(census) => self.step = Step::Census(Box::new(census)),
                None => self.finish(engine, now),
            }
        }
        if let Step::Census(census) = &mut self.step
            && let Poll::Ready(count) = census.poll(dialler, &self.listed, now, cx)
        {
            self.on_counted(count, now.mono);
            self.finish(engine, now);
        }
    }

    /// Records a lookup and returns the addresses for a census, if one is needed. A failed lookup changes nothing.
    fn on_listed(&mut self, mut listed: Vec<SocketAddr>, config: &Config, now: Mono) -> Option<Vec<SocketAddr>> {
        listed.sort();
        listed.dedup();
        if listed.is_empty() || (listed == self.listed && now < self.recount) {
            return None;
        }
        let before = core::mem::replace(&mut self.listed, listed.clone());
        // An announcer speaks for exactly one server, so its name is never expanded. Nor is a bootstrap address a broker.
        if config.announce.is_some() || !config.brokers.contains(&self.endpoint) {
            return None;
        }
        if !self.expanded && config.placement != Placement::Strict {
            // The name may have moved to another server while the connected one is still running.
            listed.extend(before.into_iter().filter(|address| !self.listed.contains(address)));
        }
        let is_dual_stack = listed.iter().any(SocketAddr::is_ipv4) && listed.iter().any(SocketAddr::is_ipv6);
        if listed.len() > 1 && (!self.expanded || is_dual_stack) {
            return Some(listed);
        }
        (self.usable, self.recount) = (listed, Mono::NEVER);
        None
    }

    fn on_counted(&mut self, count: Count, now: Mono) {
        self.recount = match count.usable.len() {
            0 => now,
            usable if usable < self.listed.len() => now + RECOUNT,
            _ => Mono::NEVER,
        };
        self.expanded |= count.servers > 1;
        self.usable = count.usable;
    }

    fn finish(&mut self, engine: &mut Engine, now: Now) {
        (self.step, self.starting) = (Step::Sleep(now.mono + REFRESH), false);
        if self.expanded {
            engine.handle_resolved(now, &self.endpoint, &self.usable);
        }
    }

    /// Warns after two consecutive failed lookups. A name that is not expanded is reported when its dials fail.
    fn report(&mut self, engine: &mut Engine) {
        let (before, error) = (self.failures, self.error.as_deref());
        self.failures = if error.is_some() && self.expanded { before.saturating_add(1) } else { 0 };
        let diagnostic = match error {
            Some(error) if before == 1 => {
                let message = format!("cannot resolve the name, so its last known addresses stay in use: {error}");
                let remedy = remedy::for_descriptors(error).unwrap_or("check the DNS server and the name's records");
                Diagnostic::warning("resolve_failed", message).with_remedy(remedy)
            }
            None if before > 1 => Diagnostic::warning("recovered", "the name resolves again"),
            _ => return,
        };
        engine.report(diagnostic.with_broker(self.endpoint.clone()));
    }
}
