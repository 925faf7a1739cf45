//! A world for applications that the plan does not describe. The caller starts their drivers, injects faults and runs the
//! event loop. No oracle runs, because oracles compare a run with its plan.

use flota_core::config::ConfigError;
use flota_core::diagnostic::Diagnostic;
use flota_core::driver::Client;
use flota_core::options::Options;

use super::World;
use super::full::FullService;
use super::kernel::Event;
use super::service::{Process, ServiceHost};
use crate::broker::Db;
use crate::plan::{
    BrokerPlan, Chore, Errand, Failover, Fault, Fidelity, Network, Pair, Persistence, Plan, Planned, ServicePlan,
    Trouble,
};
use crate::seen::{Host, Line, Seen, TraceHash, What};

/// How long a replaced primary accepts writes after a failover, as with Sentinel.
pub(crate) const TWO_PRIMARIES_MS: u64 = 10_000;
/// How long a drained broker keeps running.
pub(crate) const LINGER_MS: u64 = 1_000;
/// The start of the plan's services and later phases, which no run reaches.
const NEVER_MS: u64 = u64::MAX / 2_000;

/// The hosts and the network of a run.
pub(crate) struct Layout {
    pub(crate) seed: u64,
    pub(crate) network: Network,
    pub(crate) brokers: u32,
    /// Further brokers, which wait for [`Hosting::start_spare`].
    pub(crate) spares: u32,
    /// Whether each broker has a replica. The replica of broker `n` is the server `brokers + spares + n`.
    pub(crate) has_replicas: bool,
    /// The number of service hosts. One more follows them, for the operator.
    pub(crate) hosts: u32,
}

/// A [`World`] under the caller's control.
pub(crate) struct Hosting {
    world: World,
    /// The brokers that have not been started.
    spares: Vec<u32>,
}

impl Hosting {
    pub(crate) fn new(layout: Layout) -> Self {
        let Layout { seed, network, brokers, spares, has_replicas, hosts } = layout;
        let (spares, brokers) = (Vec::from_iter(brokers..brokers + spares), brokers + spares);
        let replicated = if has_replicas { brokers } else { 0 };
        // Replicas follow the write log, which only this setting keeps.
        let persistence = if has_replicas { Persistence::EverySecond } else { Persistence::Always };
        let server = |server: u32| {
            let from_ms = if spares.contains(&(server % brokers)) { NEVER_MS } else { 0 };
            BrokerPlan { from_ms, persistence, ..BrokerPlan::default() }
        };
        let mut world = World::new(Plan {
            scenario: "apps".to_string(),
            seed,
            network,
            brokers: (0..brokers + replicated).map(server).collect(),
            services: vec![ServicePlan { from_ms: NEVER_MS, ..ServicePlan::default() }; hosts as usize + 1],
            warm_up_ms: NEVER_MS,
            heal_at_ms: NEVER_MS,
            shuffled: true,
            fidelity: Fidelity::Full,
            ..Plan::default()
        });
        let pairs = (0..replicated).map(|broker| Pair { broker, replica: brokers + broker, has_second: false });
        let planned = Planned { pairs: pairs.collect(), lag_us: 500, linger_ms: LINGER_MS, ..Planned::default() };
        world.begin_planned(&planned);
        world.k.extensions.planned = Some(planned);
        world.k.plan.warm_up_ms = 0;
        world.k.written = Some(TraceHash::default());
        world.k.seen.clear();
        Self { world, spares }
    }

    /// The plan, with the faults that have been recorded.
    pub(crate) fn plan(&self) -> &Plan {
        &self.world.k.plan
    }

    // ---- events ----

    /// True time, in microseconds.
    pub(crate) fn now(&self) -> u64 {
        self.world.k.at
    }

    /// The true time of the next event.
    pub(crate) fn next_at(&self) -> u64 {
        self.world.k.next_at().unwrap_or(u64::MAX)
    }

    /// Moves true time forward to `at`, which must not be after the next event.
    pub(crate) fn advance_to(&mut self, at: u64) {
        self.world.k.at = self.world.k.at.max(at);
    }

    /// Handles the next event. Returns the service host whose driver it has polled, if any.
    pub(crate) fn step(&mut self) -> Option<u32> {
        let event = self.world.k.next()?;
        let polled = if let Event::EndTurn { service, .. } = event { Some(service) } else { None };
        self.world.dispatch(event);
        polled
    }

    /// Takes the observations since the last call. They name keys without the namespace.
    pub(crate) fn take_seen(&mut self) -> Vec<Seen> {
        let mut seen = std::mem::take(&mut self.world.k.seen);
        for one in &mut seen {
            if let Some(name) = &self.world.k.extensions.namespace {
                super::namespace::strip(name, &mut one.what);
            }
            self.world.supervise(one);
        }
        seen
    }

    /// Takes the clients' diagnostics since the last call, each with its host.
    pub(crate) fn take_diagnostics(&mut self) -> Vec<(u32, Diagnostic)> {
        std::mem::take(&mut self.world.k.diagnostics)
    }

    /// A hash of all bytes that drivers have written.
    pub(crate) fn written(&self) -> u64 {
        self.world.k.written.map_or(0, TraceHash::value)
    }

    /// The service host that opened a connection.
    pub(crate) fn owner(&self, line: Line) -> Option<u32> {
        self.world.k.net.get(line).map(|conn| conn.service)
    }

    // ---- services ----

    /// Starts a driver on a host whose last process has been killed.
    pub(crate) fn connect(&mut self, host: u32, options: Options) -> Result<Client, ConfigError> {
        let World { services, k, .. } = &mut self.world;
        let service = &mut services[host as usize];
        service.lives += 1;
        // The brokers apply a mutant that is in a script.
        #[cfg(feature = "mutants")]
        if let Some(mutant) = options.config().mutant {
            k.plan.knobs.mutant = Some(mutant.name().into());
        }
        let (mut process, client) = FullService::connect(host, service.lives, &service.clock, k, options)?;
        process.watch_diagnostics(&client);
        process.look(k);
        service.process = Some(Process::Full(Box::new(process)));
        k.extensions.namespace = client.namespace().map(str::to_string);
        Ok(client)
    }

    /// Schedules a host's driver if its application has woken it. Returns how often the driver has been woken.
    pub(crate) fn schedule_driver(&mut self, host: u32) -> u64 {
        let Some(Process::Full(process)) = &mut self.world.services[host as usize].process else { return 0 };
        process.look(&mut self.world.k);
        process.wakes()
    }

    /// Kills a host's driver. If `machine` fails too, the brokers are not notified.
    pub(crate) fn kill(&mut self, host: u32, machine: bool) {
        self.world.with_service(host, |service, k| service.crash(k, machine));
    }

    /// Suspends or resumes a host's driver, without an observation.
    pub(crate) fn suspend(&mut self, host: u32, is_suspended: bool) {
        let seen = self.world.k.seen.len();
        self.world.with_service(host, if is_suspended { ServiceHost::pause } else { ServiceHost::resume });
        self.world.k.seen.truncate(seen);
    }

    /// Adds an observation.
    pub(crate) fn see(&mut self, host: u32, what: What) {
        self.world.k.see(Host::Service(host), what);
    }

    // ---- brokers ----

    /// The server that is a broker's primary, or `None` if the broker has been drained or not been started.
    pub(crate) fn primary(&self, broker: u32) -> Option<u32> {
        let roles = self.world.k.roles.get(&broker).filter(|_| !self.spares.contains(&broker));
        roles.filter(|roles| !roles.is_drained).map(|roles| roles.primary)
    }

    /// Starts the servers of a spare broker. Returns `false` if they have been started before.
    pub(crate) fn start_spare(&mut self, broker: u32) -> bool {
        let is_spare = self.spares.extract_if(.., |spare| *spare == broker).count() > 0;
        for server in 0..self.world.brokers.len() as u32 {
            if is_spare && self.broker_of(server) == broker {
                self.world.k.after(0, Event::BrokerStart(server));
            }
        }
        is_spare
    }

    /// The broker that a server belongs to.
    pub(crate) fn broker_of(&self, server: u32) -> u32 {
        self.world.k.extensions.planned.as_ref().map_or(server, |planned| planned.broker_of(server))
    }

    /// The running primaries that have not been drained, each with its broker.
    pub(crate) fn stores(&self) -> impl Iterator<Item = (u32, &Db)> {
        self.world.k.roles.keys().filter_map(|broker| {
            let server = &self.world.brokers[self.primary(*broker)? as usize];
            server.up.then(|| (*broker, server.model.db()))
        })
    }

    /// The prefix of all keys.
    pub(crate) fn key_prefix(&self) -> String {
        super::namespace::prefixed(&self.world.k.extensions, "")
    }

    /// Stops all announcers.
    pub(crate) fn stop_announcers(&mut self) {
        self.world.brokers.iter_mut().for_each(|broker| broker.announcer.voice += 1);
    }

    /// Starts the announcers, and delivers their first datagrams without delay.
    pub(crate) fn start_announcers(&mut self) {
        let World { brokers, k, .. } = &mut self.world;
        let instant = Network { latency_us: 0, jitter_us: 0, spike: 0, ..k.plan.network.clone() };
        let usual = std::mem::replace(&mut k.plan.network, instant);
        brokers.iter_mut().filter(|broker| broker.up).for_each(|broker| broker.speak_anew(k));
        while self.next_at() <= self.now() {
            self.step();
        }
        self.world.k.plan.network = usual;
    }

    /// Starts the operator, which drains a broker like `flota drain --move`. The broker is then deleted.
    pub(crate) fn drain(&mut self, broker: u32) {
        let operator = self.world.services.len() - 1;
        self.world.k.plan.services[operator].errands = vec![Errand { from_ms: 0, what: Chore::Empty { broker } }];
        self.world.with_service(operator as u32, ServiceHost::restart);
    }

    /// Promotes a broker's replica. Returns `false` if the replica is not synchronised.
    pub(crate) fn fail_over(&mut self, broker: u32) -> bool {
        let Some(planned) = &mut self.world.k.extensions.planned else { return false };
        planned.failovers = vec![Failover { broker, at_ms: 0, second_stays_ms: 0, for_ms: TWO_PRIMARIES_MS }];
        self.world.promote(0).is_some()
    }

    // ---- faults ----

    /// Adds a fault that starts now to the plan, and returns its index. The fault has no effect yet.
    pub(crate) fn record(&mut self, what: Trouble, for_ms: u64) -> u32 {
        let k = &mut self.world.k;
        k.plan.faults.push(Fault { at_ms: k.at / 1_000, for_ms, what });
        k.plan.faults.len() as u32 - 1
    }

    /// Records that a fault ends now.
    pub(crate) fn record_end(&mut self, fault: u32) {
        let k = &mut self.world.k;
        let fault = &mut k.plan.faults[fault as usize];
        fault.for_ms = k.at / 1_000 - fault.at_ms;
    }

    /// Applies a recorded fault.
    pub(crate) fn apply(&mut self, fault: u32) {
        self.world.fault_begins(fault);
    }

    /// Undoes a fault that was applied.
    pub(crate) fn undo(&mut self, fault: u32) {
        self.world.fault_ends(fault);
    }
}
