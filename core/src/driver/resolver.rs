//! Resolves configured host names periodically and expands those that stand for several servers.
//!
//! A name with one server stays one broker under that name, however many addresses it has. Once a [`Census`] finds a
//! second server, the name is replaced by its addresses for the life of the client.

mod census;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::{Mutex, PoisonError};

use census::{Census, Count};

use super::lanes::Lanes;
use super::net::{Lookup, Net};
use crate::config::{Config, Endpoint, Placement};
use crate::diagnostic::Diagnostic;
use crate::engine::Engine;
use crate::id::ConnId;
use crate::rng::{Purpose, Rng, Seed};
use crate::time::{Mono, Now};

/// The interval between lookups. The system resolver does not report a TTL.
const REFRESH: Duration = Duration::from_secs(5);
/// How often an address family that did not answer is tried again.
const RECOUNT: Duration = Duration::from_secs(60);

pub(super) struct Resolver<N: Net> {
    names: Vec<Name<N>>,
    config: Config,
    rng: Rng,
    /// Dials that wait for the first lookups, so that the client does not start with a part of its fleet.
    held: Vec<(ConnId, Endpoint)>,
    hold_until: Mono,
}

struct Name<N: Net> {
    endpoint: Endpoint,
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
}

enum Step<N: Net> {
    Sleep(Mono),
    /// The mutex is never locked: it keeps the driver `Sync`.
    Lookup(Mutex<Lookup>),
    Census(Box<Census<N>>),
}

impl<N: Net> Resolver<N> {
    /// None if there is no name to expand. An announcer speaks for exactly one server.
    pub(super) fn new(config: &Config, seed: Seed, now: Mono) -> Option<Box<Self>> {
        let names = config.brokers.iter().filter(|broker| matches!(broker, Endpoint::Name(..)));
        let names: Vec<_> = names.map(|name| Name::new(name.clone(), now)).collect();
        (config.announce.is_none() && !names.is_empty()).then(|| {
            let (rng, hold_until) = (Rng::new(seed, Purpose::Census), now + config.timing.connect);
            Box::new(Self { names, config: config.clone(), rng, held: Vec::new(), hold_until })
        })
    }

    /// Takes over a dial if it has to wait for a first lookup.
    pub(super) fn holds(&mut self, conn: ConnId, to: &Endpoint, now: Mono) -> bool {
        let waits = now < self.hold_until && self.must_wait(to);
        if waits {
            self.held.push((conn, to.clone()));
        }
        waits
    }

    pub(super) fn hang_up(&mut self, conn: ConnId) {
        self.held.retain(|(held, _)| *held != conn);
    }

    /// Advances lookups and censuses. The engine's outputs must be drained afterwards.
    pub(super) fn poll(
        &mut self,
        net: &mut N,
        engine: &mut Engine,
        lanes: &mut Lanes<N>,
        now: Now,
        cx: &mut Context<'_>,
    ) {
        for name in &mut self.names {
            name.poll(net, engine, &self.config, &mut self.rng, now, cx);
        }
        for (conn, to) in core::mem::take(&mut self.held) {
            match self.names.iter().find(|name| name.endpoint == to) {
                _ if self.must_wait(&to) => self.held.push((conn, to)),
                // The engine has hung up.
                Some(name) if name.expanded => {}
                // A second lookup could exceed the connection's deadline.
                Some(name) => match name.usable[..] {
                    [only] => lanes.dial(net, conn, &only.into()),
                    _ => lanes.dial(net, conn, &to),
                },
                None => lanes.dial(net, conn, &to),
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        let deadline = |name: &Name<N>| match &name.step {
            Step::Sleep(until) => Some(*until).filter(|until| *until != Mono::NEVER),
            Step::Lookup(_) => None,
            Step::Census(census) => Some(census.deadline()),
        };
        self.names.iter().filter_map(deadline).min()
    }

    /// Under strict placement every key depends on the whole fleet.
    fn must_wait(&self, to: &Endpoint) -> bool {
        let is_strict = self.config.placement == Placement::Strict;
        self.names.iter().any(|name| name.starting && (is_strict || name.endpoint == *to))
    }
}

impl<N: Net> Name<N> {
    fn new(endpoint: Endpoint, now: Mono) -> Self {
        let (listed, usable) = (Vec::new(), Vec::new());
        Self {
            endpoint,
            step: Step::Sleep(now),
            listed,
            usable,
            recount: Mono::NEVER,
            expanded: false,
            starting: true,
            failures: 0,
        }
    }

    fn poll(
        &mut self,
        net: &mut N,
        engine: &mut Engine,
        config: &Config,
        rng: &mut Rng,
        now: Now,
        cx: &mut Context<'_>,
    ) {
        if let (Step::Sleep(until), Endpoint::Name(host, port)) = (&self.step, &self.endpoint)
            && *until <= now.mono
        {
            let lookup = net.resolve(host, *port);
            self.starting &= lookup.is_some();
            self.step = lookup.map_or(Step::Sleep(Mono::NEVER), |lookup| Step::Lookup(Mutex::new(lookup)));
        }
        if let Step::Lookup(lookup) = &mut self.step
            && let Poll::Ready(result) = lookup.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(cx)
        {
            self.report(result.as_ref().err(), engine);
            let to_count = self.on_listed(result.unwrap_or_default(), config, now.mono);
            match to_count.and_then(|addresses| Census::new(config, addresses, rng, now)) {
                Some(census) => self.step = Step::Census(Box::new(census)),
                None => self.finish(engine, now),
            }
        }
        if let Step::Census(census) = &mut self.step
            && let Poll::Ready(count) = census.poll(net, &self.listed, now, cx)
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
    fn report(&mut self, error: Option<&std::io::Error>, engine: &mut Engine) {
        let before = self.failures;
        self.failures = if error.is_some() && self.expanded { before.saturating_add(1) } else { 0 };
        let diagnostic = match error {
            Some(error) if before == 1 => {
                let message = format!("cannot resolve the name, so its last known addresses stay in use: {error}");
                Diagnostic::warning("resolve_failed", message)
                    .with_remedy("check the DNS server and the name's records")
            }
            None if before > 1 => Diagnostic::warning("recovered", "the name resolves again"),
            _ => return,
        };
        engine.report(diagnostic.with_broker(self.endpoint.clone()));
    }
}
