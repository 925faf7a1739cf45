//! Connects to the fleet, and waits for its brokers.

mod explain;
mod flags;
mod options;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use flota_core::config::Config;
use flota_core::id::BrokerId;
use flota_core::output::UnreadyReason;
use flota_tokio::{BrokerInfo, Client, Diagnostic, Doctor, Monitor, Options};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::explain::why_unready;
use self::explain::{explain, rounded};
use crate::args::FleetArgs;
use crate::error::{End, Failure, Outcome};
use crate::output::count;
use crate::signal::Signals;

/// Discovery counts as complete when no new broker has appeared for this long. The default announcement interval is 1
/// s.
const DISCOVERY_QUIET: Duration = Duration::from_millis(1_200);

const TOGETHER: Duration = Duration::from_millis(30);

/// How long a command waits for a broker before it says so. The client reports a send or a consumer after the same time.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// How often a command that has no broker yet asks whether its bootstrap addresses have rejected it.
const REJECTION_POLL: Duration = Duration::from_millis(50);

/// The timeout for closing a client that has no work in flight.
pub(crate) const CLOSE: Duration = Duration::from_secs(1);

/// A client, with the configuration needed to explain connection failures.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) client: Client,
    config: Config,
    bootstraps: bool,
}

impl Fleet {
    pub(crate) async fn connect(args: &FleetArgs) -> Result<Self, Failure> {
        Self::connect_as(args.options()?).await
    }

    pub(crate) async fn connect_as(options: Options) -> Result<Self, Failure> {
        let (config, bootstraps) = (options.config().clone(), !options.bootstrap_addresses().is_empty());
        let client = flota_tokio::connect_with(options).await?;
        crate::monitoring::watch(&client);
        crate::logs::follow(client.events());
        Ok(Self { client, config, bootstraps })
    }

    pub(crate) fn discovers(&self) -> bool {
        self.config.discovery.is_some()
    }

    /// Connects without logging the client's warnings.
    pub(crate) async fn connect_quietly(options: Options) -> Result<Self, Failure> {
        let (config, bootstraps) = (options.config().clone(), !options.bootstrap_addresses().is_empty());
        Ok(Self { client: flota_tokio::connect_with(options.tracing(false)).await?, config, bootstraps })
    }

    /// Like [`wait_for_announced`](Self::wait_for_announced), but also logs a warning for each missing member of the roster.
    pub(crate) async fn wait_for_all(&self) -> Result<(), Failure> {
        self.wait_for_announced().await?;
        for entry in self.client.admin().wait_for_roster(self.wait()).await.unwrap_or_default() {
            let held = (entry.unprocessed > 0)
                .then(|| format!(", and held {}", count(entry.unprocessed, "unprocessed message")));
            tracing::warn!(
                code = "broker_vanished",
                "skipping missing broker {}: it is in the roster but is not announced{}; see {}",
                entry.address,
                held.unwrap_or_default(),
                crate::suggest::command("doctor", &[])
            );
        }
        Ok(())
    }

    /// Waits until discovery is complete and each broker is either ready or has failed to connect.
    ///
    /// Logs a warning for each unavailable broker, and fails if no broker is available.
    pub(crate) async fn wait_for_announced(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        let deadline = begun + self.wait();
        let is_ready = tokio::select! {
            is_ready = self.first_ready(deadline) => is_ready?,
            Err(stopped) = self.report_wait() => return Err(stopped),
        };
        if !is_ready {
            return Err(self.no_broker_error(begun.elapsed()).await?);
        }
        self.complete(deadline).await?;
        for broker in self.client.fleet().iter().filter(|broker| !broker.ready) {
            tracing::warn!(
                code = "partial_result",
                "skipping unavailable broker {}: {}",
                broker.address,
                why_unready(broker)
            );
        }
        Ok(())
    }

    /// Says why no broker is ready after [`SILENT_WAIT`], unless the wait is about to end with the same explanation.
    async fn report_wait(&self) -> Result<(), Failure> {
        if self.wait() >= 2 * SILENT_WAIT {
            tokio::time::sleep(SILENT_WAIT).await;
            let why = self.no_broker_error(SILENT_WAIT).await?;
            let (cause, remedy) = (why.in_one_line(), why.remedy().unwrap_or_default());
            tracing::warn!(code = "no_broker", "waiting for up to {}: {cause}; {remedy}", rounded(self.wait()));
        }
        Ok(())
    }

    /// Waits briefly until a broker is ready, or every broker of a fixed fleet has failed to connect.
    pub(crate) async fn wait_for_first(&self) -> Result<(), Failure> {
        let is_fixed = !self.discovers() && !self.bootstraps;
        // The list is empty until the client's task has started.
        let all_failed = |fleet: &[BrokerInfo]| is_fixed && !fleet.is_empty() && all_judged(fleet);
        let limit = if is_fixed { self.config.timing.connect } else { DISCOVERY_QUIET };
        let deadline = Instant::now() + limit.min(self.wait() / 2);
        self.until(deadline, |fleet| any_ready(fleet) || all_failed(fleet)).await.map(drop)
    }

    /// Waits briefly for the brokers that are known and still connecting.
    pub(crate) async fn wait_for_connecting(&self, limit: Duration) -> Result<(), Failure> {
        self.until(Instant::now() + limit, all_judged).await.map(drop)
    }

    /// Waits briefly for discovery to complete, so that the following work is spread over all brokers. It does not fail
    /// if no broker appears, because a send waits for the first broker itself.
    pub(crate) async fn wait_for_discovery(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + 2 * DISCOVERY_QUIET;
        if self.until(deadline, any_ready).await? {
            self.complete(deadline).await?;
        }
        Ok(())
    }

    /// Waits briefly for the members of the roster, so that a single message does not always go to the broker that is
    /// announced first. Without a ready broker it returns after a moment, because the send waits for one itself.
    pub(crate) async fn wait_for_choice(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + (2 * DISCOVERY_QUIET).min(self.wait() / 2);
        if self.config.discovery.is_some() && self.until(deadline, any_ready).await? {
            let admin = self.client.admin();
            let roster = timeout_at(deadline, admin.wait_for_roster(DISCOVERY_QUIET));
            // Brokers without a roster that started together are announced together.
            drop(tokio::join!(roster, tokio::time::sleep(TOGETHER)));
        }
        Ok(())
    }

    /// Waits for the first attempt to connect to a fixed fleet, and fails if every broker has rejected this client.
    pub(crate) async fn check_accepted(&self) -> Result<(), Failure> {
        if self.config.discovery.is_none() {
            let deadline = Instant::now() + self.wait().min(self.config.timing.connect);
            let is_decided = |fleet: &[BrokerInfo]| {
                let failed_otherwise = |broker: &BrokerInfo| broker.unready.is_some() && !is_rejected(broker);
                any_ready(fleet) || fleet.iter().any(failed_otherwise) || all_rejected(fleet)
            };
            tokio::select! {
                decided = self.until(deadline, is_decided) => drop(decided?),
                failed = self.watch_bootstrap(true) => failed?,
            }
            self.first_ready(Instant::now()).await?;
        }
        Ok(())
    }

    /// Whether a broker was ready by the deadline. Fails immediately if every broker of a fixed fleet rejects this client.
    async fn first_ready(&self, deadline: Instant) -> Result<bool, Failure> {
        let is_fixed = self.config.discovery.is_none();
        let is_hopeless = |fleet: &[BrokerInfo]| is_fixed && all_rejected(fleet);
        let is_ready = tokio::select! {
            is_ready = self.until(deadline, |fleet| any_ready(fleet) || is_hopeless(fleet)) => is_ready?,
            Err(rejected) = self.watch_bootstrap(false) => return Err(rejected),
        };
        if is_hopeless(&self.client.fleet()) {
            let failure = Failure::new("no_broker", "no broker can be used with these settings");
            return Err(explain(failure, &self.config, &self.client.inspect().await?, &[]));
        }
        Ok(is_ready)
    }

    /// Fails once every bootstrap address has rejected a client that has no other source of brokers. Returns only if it
    /// `ends_early`, and they have failed in another way.
    async fn watch_bootstrap(&self, ends_early: bool) -> Result<(), Failure> {
        if !self.bootstraps || self.discovers() || !self.config.brokers.is_empty() {
            return pending().await;
        }
        loop {
            tokio::time::sleep(REJECTION_POLL).await;
            match self.bootstrap_problem().await? {
                Some(problem) if problem.code() == "bootstrap_rejected" => {
                    return Err(caused_by(
                        Failure::new("no_broker", "no broker can be used with these settings"),
                        &problem,
                    ));
                }
                Some(_) if ends_early => return Ok(()),
                _ => {}
            }
        }
    }

    /// Why the bootstrap addresses provide no broker, if they do not.
    pub(crate) async fn bootstrap_problem(&self) -> Result<Option<Diagnostic>, Failure> {
        Ok(self.client.stalls().await?.into_iter().find(|stall| stall.code().starts_with("bootstrap_")))
    }

    /// Resolves only if no broker becomes ready within `--wait`.
    pub(crate) async fn wait_timed_out(&self) -> Result<(), Failure> {
        if self.first_ready(Instant::now() + self.wait()).await? { pending().await } else { Ok(()) }
    }

    /// Waits until no new broker has appeared for [`DISCOVERY_QUIET`] and each broker is ready or has failed to connect.
    async fn complete(&self, deadline: Instant) -> Result<(), Failure> {
        if self.config.discovery.is_some() {
            let mut known = self.client.fleet().len();
            let quiet = || Instant::now() + DISCOVERY_QUIET;
            while self.until(quiet().min(deadline), |fleet| fleet.len() > known).await? {
                known = self.client.fleet().len();
            }
        }
        self.until(deadline, all_judged).await?;
        Ok(())
    }

    /// Waits until the fleet satisfies `wanted`. Returns false if the deadline passes first.
    async fn until(&self, deadline: Instant, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Result<bool, Failure> {
        match timeout_at(deadline, self.client.until(wanted)).await {
            Ok(result) => Ok(result.map(|()| true)?),
            Err(_) => Ok(false),
        }
    }

    /// Builds the error for finding no ready broker within `waited`: the discovery address, the datagrams received, and
    /// each broker's connection error.
    pub(crate) async fn no_broker_error(&self, waited: Duration) -> Result<Failure, Failure> {
        let inspection = self.client.inspect().await?;
        let failure = Failure::new("no_broker", format!("no broker was ready after {}", rounded(waited)));
        let failure = explain(failure, &self.config, &inspection, &self.client.signature_refusals().await?);
        let failure = match self.bootstrap_problem().await? {
            Some(problem) => caused_by(failure, &problem),
            None if self.bootstraps && inspection.fleet.is_empty() => failure
                .detail("no bootstrap address has listed a broker yet")
                .hint("check the addresses, or increase --wait"),
            None => failure,
        };
        // A limit on connections has a more specific remedy than the general hint.
        let stalls = self.client.stalls().await?;
        let is_limit = |stall: &&Diagnostic| {
            stall.code() == "out_of_descriptors" || stall.message().contains("max number of clients")
        };
        Ok(match stalls.iter().find(is_limit).and_then(Diagnostic::remedy) {
            Some(remedy) => failure.hint(remedy),
            None => failure,
        })
    }

    /// Returns a monitor that reads the list queues under `--prefix`.
    pub(crate) fn monitor(&self, prefix: &str) -> Result<Monitor, Failure> {
        self.client.admin().monitor().queue_prefix(prefix).map_err(|why| Failure::usage(format!("--prefix: {why}")))
    }

    /// Returns a doctor that checks replicas, and whose suggested commands repeat `args`.
    pub(crate) fn doctor(&self, args: &FleetArgs) -> Doctor {
        let doctor = self.client.admin().doctor().command_flags(args.repeated());
        doctor.connect_with(|options| Box::pin(flota_tokio::connect_with(options)))
    }

    /// How long to wait for a broker.
    pub(crate) fn wait(&self) -> Duration {
        self.config.timing.send_init
    }
}

pub(crate) fn caused_by(failure: Failure, cause: &Diagnostic) -> Failure {
    cause.remedy().into_iter().fold(failure.detail(cause.message()), Failure::hint)
}

pub(crate) fn any_ready(fleet: &[BrokerInfo]) -> bool {
    fleet.iter().any(|broker| broker.ready)
}

fn all_judged(fleet: &[BrokerInfo]) -> bool {
    fleet.iter().all(|broker| broker.ready || broker.unready.is_some())
}

fn all_rejected(fleet: &[BrokerInfo]) -> bool {
    !fleet.is_empty() && fleet.iter().all(is_rejected)
}

/// Whether the broker is unusable until an operator changes its settings or this client's.
pub(crate) fn is_rejected(broker: &BrokerInfo) -> bool {
    broker.unready.as_ref().is_some_and(|why| match why.reason {
        UnreadyReason::Auth | UnreadyReason::Tls => true,
        UnreadyReason::NotRedis => {
            ["cluster mode", "refuses scripts", "cannot select database"].iter().any(|text| why.detail.contains(text))
        }
        _ => false,
    })
}

/// Runs `work` to completion, or until SIGINT or SIGTERM.
pub(crate) async fn interruptible(work: impl Future<Output = Outcome>) -> Outcome {
    let mut signals = Signals::new()?;
    tokio::select! {
        outcome = work => outcome,
        _ = signals.next() => Ok(End::Interrupted),
    }
}

/// Caches the address of each broker, including brokers that have left the fleet.
#[derive(Debug)]
pub(crate) struct Addresses {
    client: Client,
    seen: Arc<Vec<BrokerInfo>>,
    known: BTreeMap<BrokerId, String>,
}

impl Addresses {
    pub(crate) fn of(client: &Client) -> Self {
        Self { client: client.clone(), seen: Arc::default(), known: BTreeMap::new() }
    }

    pub(crate) fn of_broker(&mut self, broker: BrokerId) -> String {
        // A broker's address changes, for example when it moves to its TLS port.
        let fleet = self.client.fleet();
        if !Arc::ptr_eq(&fleet, &self.seen) {
            self.known.extend(fleet.iter().map(|broker| (broker.id, broker.address.to_string())));
            self.seen = fleet;
        }
        // The address is missing only if the broker joined and left between two calls.
        self.known.get(&broker).cloned().unwrap_or_else(|| "unknown broker".to_string())
    }
}
