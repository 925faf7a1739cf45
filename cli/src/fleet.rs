//! Connects to the fleet, waits for its brokers, and explains why none is available.

mod flags;
mod options;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use flota_core::announce::InvalidDatagram;
use flota_core::config::Config;
use flota_core::diagnostic::SignatureRefusals;
use flota_core::id::BrokerId;
use flota_core::output::UnreadyReason;
use flota_core::stats::Stats;
use flota_tokio::{BrokerInfo, Client, Diagnostic, Doctor, Inspection, Monitor, Options};
use tokio::time::{Instant, timeout_at};

use crate::args::FleetArgs;
use crate::error::{End, Failure, Outcome};
use crate::loopback;
use crate::output::{count, one_line};
use crate::signal::Signals;
use crate::signatures;

/// Discovery counts as complete when no new broker has appeared for this long. The default announcement interval is 1
/// s.
const DISCOVERY_QUIET: Duration = Duration::from_millis(1_200);

const TOGETHER: Duration = Duration::from_millis(30);

/// The timeout for closing a client that has no work in flight.
pub(crate) const CLOSE: Duration = Duration::from_secs(1);

/// A client, with the configuration needed to explain connection failures.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) client: Client,
    config: Config,
}

impl Fleet {
    pub(crate) async fn connect(args: &FleetArgs) -> Result<Self, Failure> {
        Self::connect_as(args.options()?).await
    }

    pub(crate) async fn connect_as(options: Options) -> Result<Self, Failure> {
        let config = options.config().clone();
        let client = flota_tokio::connect_with(options).await?;
        crate::monitoring::watch(&client);
        crate::logs::follow(client.events());
        Ok(Self { client, config })
    }

    pub(crate) fn discovers(&self) -> bool {
        self.config.discovery.is_some()
    }

    /// Connects without logging the client's warnings.
    pub(crate) async fn connect_quietly(options: Options) -> Result<Self, Failure> {
        let config = options.config().clone();
        Ok(Self { client: flota_tokio::connect_with(options.tracing(false)).await?, config })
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
        if !self.first_ready(deadline).await? {
            return Err(self.no_broker_error(begun.elapsed()).await?);
        }
        self.complete(deadline).await?;
        for broker in self.client.fleet().iter().filter(|broker| !broker.ready) {
            tracing::warn!("skipping unavailable broker {}: {}", broker.address, why_unready(broker));
        }
        Ok(())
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
            self.until(deadline, is_decided).await?;
            self.first_ready(Instant::now()).await?;
        }
        Ok(())
    }

    /// Whether a broker was ready by the deadline. Fails immediately if every broker of a fixed fleet rejects this client.
    async fn first_ready(&self, deadline: Instant) -> Result<bool, Failure> {
        let is_fixed = self.config.discovery.is_none();
        let is_hopeless = |fleet: &[BrokerInfo]| is_fixed && all_rejected(fleet);
        let is_ready = self.until(deadline, |fleet| any_ready(fleet) || is_hopeless(fleet)).await?;
        if is_hopeless(&self.client.fleet()) {
            let failure = Failure::new("no_broker", "no broker can be used with these settings");
            return Err(explain(failure, &self.config, &self.client.inspect().await?, &[]));
        }
        Ok(is_ready)
    }

    /// Resolves only if no broker becomes ready within `--wait`.
    pub(crate) async fn wait_timed_out(&self) -> Result<(), Failure> {
        if self.first_ready(Instant::now() + self.wait()).await? { pending().await } else { Ok(()) }
    }

    /// Waits until no new broker has appeared for [`DISCOVERY_QUIET`] and each broker is ready or has failed to connect.
    async fn complete(&self, deadline: Instant) -> Result<(), Failure> {
        let judged = |fleet: &[BrokerInfo]| fleet.iter().all(|broker| broker.ready || broker.unready.is_some());
        if self.config.discovery.is_some() {
            let mut known = self.client.fleet().len();
            let quiet = || Instant::now() + DISCOVERY_QUIET;
            while self.until(quiet().min(deadline), |fleet| fleet.len() > known).await? {
                known = self.client.fleet().len();
            }
        }
        self.until(deadline, judged).await?;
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

pub(crate) fn any_ready(fleet: &[BrokerInfo]) -> bool {
    fleet.iter().any(|broker| broker.ready)
}

fn all_rejected(fleet: &[BrokerInfo]) -> bool {
    !fleet.is_empty() && fleet.iter().all(is_rejected)
}

/// Whether the broker is unusable until an operator changes its settings or this client's.
pub(crate) fn is_rejected(broker: &BrokerInfo) -> bool {
    broker.unready.as_ref().is_some_and(|why| match why.reason {
        UnreadyReason::Auth | UnreadyReason::Tls => true,
        UnreadyReason::NotRedis => {
            ["cluster mode", "cannot select database"].iter().any(|text| why.detail.contains(text))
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

fn explain(mut failure: Failure, config: &Config, inspection: &Inspection, refusals: &[SignatureRefusals]) -> Failure {
    if let Some(discovery) = &config.discovery {
        let name = discovery.name.as_ref().map_or("any name".to_string(), |name| format!("the name {name:?}"));
        failure = failure.detail(format!("listened on UDP {} for announcements with {name}", discovery.listen));
        failure = failure.detail(datagram_summary(&inspection.stats, refusals));
        failure = refusals.iter().fold(failure, |failure, refused| failure.detail(refused.diagnostic().message()));
        if let Some(dropped) = inspection.socket.and_then(|socket| socket.dropped).filter(|dropped| *dropped > 0) {
            failure = failure
                .detail(format!("the operating system dropped {dropped} more because the receive buffer was full"));
        }
    }
    for broker in inspection.fleet.iter().filter(|broker| !broker.ready) {
        failure = failure.detail(format!("{} is not ready: {}", broker.address, why_unready(broker)));
    }
    let signature_hint = signatures::remedy(refusals).filter(|_| inspection.fleet.iter().all(|broker| broker.leaving));
    failure.hint(signature_hint.unwrap_or_else(|| remedy(config, inspection)))
}

/// Formats a duration as `12 ms`, `1.5 s` or `30 s`.
fn rounded(time: Duration) -> String {
    match (time.as_millis() + 50) / 100 {
        0 => format!("{} ms", time.as_millis()),
        tenths if tenths % 10 == 0 => format!("{} s", tenths / 10),
        tenths => format!("{}.{} s", tenths / 10, tenths % 10),
    }
}

/// Summarizes the datagrams, such as `received 5 datagrams: 3 malformed (1 TooLong, 2 BadGuid), 2 with another fleet
/// name`.
fn datagram_summary(stats: &Stats, refusals: &[SignatureRefusals]) -> String {
    let mut parts = Vec::new();
    let malformed: u64 = stats.malformed.iter().sum();
    if malformed > 0 {
        let reasons = InvalidDatagram::ALL.iter().zip(&stats.malformed).filter(|(_, count)| **count > 0);
        let reasons: Vec<String> = reasons.map(|(reject, count)| format!("{count} {reject}")).collect();
        parts.push(format!("{malformed} malformed ({})", reasons.join(", ")));
    }
    for (count, what) in [
        (stats.other_name, "with another fleet name"),
        (stats.not_allowed, "with an address that is not allowed"),
        (stats.fleet_full, "over the fleet size limit"),
        (stats.too_fast, "over the rate limit for new brokers"),
    ] {
        if count > 0 {
            parts.push(format!("{count} {what}"));
        }
    }
    parts.extend(refusals.iter().map(signatures::summary));
    let plural = if stats.datagrams == 1 { "" } else { "s" };
    let colon = if parts.is_empty() { "" } else { ": " };
    format!("received {} datagram{plural}{colon}{}", stats.datagrams, parts.join(", "))
}

pub(crate) fn why_unready(broker: &BrokerInfo) -> String {
    match &broker.unready {
        Some(unready) if unready.detail.is_empty() => unready.reason.to_string(),
        Some(unready) => format!("{}: {}", unready.reason, one_line(&unready.detail)),
        None => "still connecting".to_string(),
    }
}

fn remedy(config: &Config, inspection: &Inspection) -> String {
    let stats = &inspection.stats;
    let Some(discovery) = config.discovery.as_ref().filter(|_| inspection.fleet.is_empty()) else {
        let wants_password =
            |broker: &BrokerInfo| broker.unready.as_ref().is_some_and(|why| why.reason == UnreadyReason::Auth);
        let had_no_time = |broker: &BrokerInfo| broker.ready || broker.unready.is_none();
        return if inspection.fleet.iter().any(wants_password) {
            "check the credentials: in the URL, in --user and --password-file, or in FLOTA_USER and FLOTA_PASSWORD"
                .to_string()
        } else if inspection.fleet.iter().any(had_no_time) {
            "increase --wait (and --timeout, --idle or --expires if they are shorter)".to_string()
        } else {
            "fix the causes above, or choose other brokers with --broker".to_string()
        };
    };
    if stats.datagrams == 0 {
        let dev = if loopback::has_broadcast() { "" } else { " and set the FLOTA_BROKERS that it prints" };
        return format!(
            "pass --broker HOST:PORT, start local brokers with `flota dev`{dev}, or run `flota announce` next to your \
             server. If announcers are running, open UDP port {} in the firewall and check --discover",
            discovery.listen.port()
        );
    }
    if stats.other_name > 0 {
        return "pass the fleet's name with --name; `flota watch --name '*'` shows the brokers of all fleets"
            .to_string();
    }
    if stats.not_allowed > 0 {
        return "widen or remove --allow (FLOTA_ALLOW); announced host names are never accepted".to_string();
    }
    "check which program sends to this port; `flota watch --json` shows examples of the rejected datagrams".to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_for_display() {
        for (ms, text) in
            [(0, "0 ms"), (12, "12 ms"), (96, "0.1 s"), (1_004, "1 s"), (1_460, "1.5 s"), (29_990, "30 s")]
        {
            assert_eq!(rounded(Duration::from_millis(ms)), text);
        }
    }

    #[test]
    fn the_datagram_summary_counts_rejections_by_reason() {
        let mut stats = Stats { datagrams: 5, other_name: 2, ..Stats::default() };
        stats.malformed[InvalidDatagram::TooLong.index()] = 1;
        stats.malformed[InvalidDatagram::BadGuid.index()] = 2;
        assert_eq!(
            datagram_summary(&stats, &[]),
            "received 5 datagrams: 3 malformed (1 TooLong, 2 BadGuid), 2 with another fleet name"
        );
        assert_eq!(datagram_summary(&Stats::default(), &[]), "received 0 datagrams");
    }
}
