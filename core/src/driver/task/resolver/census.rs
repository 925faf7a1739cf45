//! Counts the servers behind a set of addresses.
//!
//! A temporary engine does the handshakes, so the count follows the fleet's own identity rule. Its events are discarded:
//! an address that turns out to be an alias, or `::1` of a server that only listens on IPv4, is never reported.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::task::{Context, Poll};
use core::time::Duration;

use crate::config::{Credentials, Endpoint};
use crate::driver::net::Net;
use crate::driver::task::conns::Conns;
use crate::driver::task::dialler::{Dialler, Target};
use crate::engine::{BrokerView, Engine, Incarnation};
use crate::options::Options;
use crate::output::Output;
use crate::rng::{Rng, Seed};
use crate::time::{Mono, Now};

/// How long the other addresses may take once one is ready.
const STRAGGLERS: Duration = Duration::from_millis(500);

pub(super) struct Census<N: Net> {
    engine: Engine,
    conns: Conns<N>,
    name: Endpoint,
    addresses: Vec<SocketAddr>,
    until: Mono,
}

pub(super) struct Count {
    /// Distinct servers, including listed addresses that are down while another of their family answers.
    pub(super) servers: usize,
    /// The listed addresses of the families that answer.
    pub(super) usable: Vec<SocketAddr>,
}

impl<N: Net> Census<N> {
    pub(super) fn new(
        options: &Options,
        name: &Endpoint,
        credentials: Option<Arc<Credentials>>,
        addresses: Vec<SocketAddr>,
        rng: &mut Rng,
        now: Now,
    ) -> Option<Self> {
        let until = now.mono + options.config().timing.connect;
        let mut options = options.for_addresses(name, addresses.iter().copied().map(Endpoint::Ip).collect());
        if credentials.is_some() {
            options.config_mut().credentials = credentials;
        }
        let mut seed = Seed::from_u64(0);
        rng.fill(&mut seed.0);
        let engine = Engine::with_options(options, Incarnation(rng.next_u64()), seed, now).ok()?;
        Some(Self { engine, conns: Conns::new(), name: name.clone(), addresses, until })
    }

    pub(super) fn deadline(&self) -> Mono {
        self.until
    }

    /// `listed` are the addresses that the name has now; any others count only if they are ready.
    pub(super) fn poll(
        &mut self,
        dialler: &mut Dialler<N>,
        listed: &[SocketAddr],
        now: Now,
        cx: &mut Context<'_>,
    ) -> Poll<Count> {
        self.conns.collect_ready(cx.waker());
        self.conns.read(&mut self.engine, now);
        loop {
            match self.engine.poll_output() {
                Output::Dial { conn, to } => {
                    let target = Target { conn, address: &to, broker: &self.name };
                    dialler.dial(&target, &mut self.conns, &mut self.engine, now);
                }
                Output::Send { conn, command } => self.conns.send(conn, command),
                Output::Hangup(conn) => self.conns.hang_up(conn, false),
                Output::Event(_) | Output::Datagram { .. } => {}
                Output::Wait(_) => break,
            }
        }
        self.conns.write(&mut self.engine, now);
        if self.conns.has_work() {
            cx.waker().wake_by_ref();
        }
        if self.engine.fleet().any(|broker| broker.ready) {
            self.until = self.until.min(now.mono + STRAGGLERS);
        }
        let is_known = |broker: BrokerView<'_>| broker.unready.is_some() || self.engine.is_identified(broker.id);
        if now.mono >= self.until || self.engine.fleet().all(is_known) {
            Poll::Ready(self.count(listed))
        } else {
            Poll::Pending
        }
    }

    fn count(&self, listed: &[SocketAddr]) -> Count {
        // An address without a member of its own was merged into a ready one.
        let member =
            |address: &SocketAddr| self.engine.fleet().find(|broker| *broker.address == Endpoint::Ip(*address));
        let is_ready = |address: &&SocketAddr| member(address).is_none_or(|broker| broker.ready);
        let ready: Vec<_> = self.addresses.iter().filter(is_ready).collect();
        let is_usable = |address: &SocketAddr| ready.iter().any(|ready| ready.is_ipv4() == address.is_ipv4());
        let usable: Vec<_> = listed.iter().copied().filter(is_usable).collect();
        let counts =
            |address: &&SocketAddr| member(address).is_some_and(|broker| broker.ready || usable.contains(address));
        Count { servers: self.addresses.iter().filter(counts).count(), usable }
    }
}
