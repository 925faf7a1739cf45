//! [`Doctor`]: finds the problems of a fleet in a [`Snapshot`], each with its fix.
//!
//! `probes`, `failures` and `replication` collect the facts that a snapshot lacks. `progress` judges the waiting work.

mod brokers;
mod certificates;
mod controls;
mod dead_letters;
mod entry_ids;
mod failures;
mod finding;
mod fleet;
mod holds;
mod order;
mod permissions;
mod probes;
mod progress;
mod replication;
mod settings;
mod tasks;
#[cfg(all(test, not(loom)))]
mod tests;
pub(super) mod text;
mod trends;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::pin::Pin;

use self::brokers::Refusals;
use self::failures::Failures;
pub use self::finding::Finding;
use self::probes::Probes;
use self::progress::Subject;
use self::replication::ReplicaChecks;
use self::text::Commands;
use self::trends::Trends;
use super::scope::join_all;
use super::{Admin, Snapshot};
use crate::driver::{Client, ConnectError};
use crate::options::Options;

/// Checks a fleet for problems. Created by [`Admin::doctor`]; `docs/doctor.md` lists the checks.
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let admin = client.admin();
/// let snapshot = admin.snapshot().await?;
/// for finding in admin.doctor().examine(&snapshot).await {
///     println!("{}: {finding}", finding.level());
/// }
/// # Ok(())
/// # }
/// ```
///
/// To check repeatedly, keep the doctor and take the snapshots from a [monitor](Admin::monitor).
///
/// # Brokers
///
/// - The brokers of `flota dev` are not checked for settings or permissions.
/// - Replicas are checked for their eviction policy, persistence and memory limit, but only with
///   [`connect_with`](Self::connect_with). The loss of a primary's last replica is reported for `repl-backlog-ttl`.
/// - `connections_nearly_full` needs `INFO`, but not `CONFIG`.
/// - `clock_was_ahead` examines the 512 longest streams of a broker, for ids more than 1 s in the future.
/// - `broker_slow` uses the best of three round trips.
///
/// # Waiting work
///
/// - Consumers get 30 s for a deploy. Those of older releases and other programs leave no record when they stop, so
///   only a doctor that saw them earlier, such as a dashboard's, allows them that time.
/// - Without `CLIENT LIST`, a consumer counts as running for 30 s after its last read or renewal.
/// - List messages carry no time and no attempt count, so a queue without a consumer for 30 s is a warning at once.
/// - A worker whose command cannot start is `group_stalled` in some of its pauses, and otherwise `group_behind`. `flota
///   doctor` watches a late backlog for up to 6 s to see whether it shrinks.
/// - Attempts are sampled in the 40 groups with the most retries, and need `EVAL`.
/// - `dead_letters` gives the most common reason among the newest 20.
///
/// # Permissions
///
/// The doctor needs neither `ACL` nor `CONFIG`. On Redis 7 and Valkey, a script asks the server about each command of
/// the smallest ACL. On Redis 6.2, or without `EVAL`, each command is sent in a form that has no effect. Those commands
/// appear in `ACL LOG` and the error statistics, and `HSETNX`, `LPUSH` and `RPUSH` are not checked. `WAIT` and
/// subcommands other than `XGROUP CREATE` and `XINFO GROUPS` are never checked.
#[derive(Debug)]
pub struct Doctor {
    admin: Admin,
    probes: Probes,
    failures: Failures,
    trends: Trends,
    replicas: ReplicaChecks,
    refusals: Refusals,
    commands: Commands,
    expected_brokers: usize,
    unlisted: Vec<Finding>,
}

impl Admin {
    /// Returns a [`Doctor`] for this fleet.
    #[must_use]
    pub fn doctor(&self) -> Doctor {
        Doctor {
            admin: self.clone(),
            probes: Probes::default(),
            failures: Failures::default(),
            trends: Trends::default(),
            replicas: ReplicaChecks::default(),
            refusals: Refusals::default(),
            commands: Commands::new(self.client.namespace()),
            expected_brokers: 0,
            unlisted: Vec::new(),
        }
    }
}

impl Doctor {
    /// Reports `brokers_missing` if the fleet has fewer than `count` members. Use it for a discovered fleet whose
    /// announcers keep no [roster](Admin::roster).
    #[must_use]
    pub fn expect_brokers(self, count: usize) -> Self {
        Self { expected_brokers: count, ..self }
    }

    /// Also checks the replicas' own settings and links. The doctor connects to each replica with this client's options:
    /// `doctor.connect_with(|options| Box::pin(flota_tokio::connect_with(options)))`.
    #[must_use]
    #[allow(clippy::type_complexity, reason = "an alias would be one more public name")]
    pub fn connect_with(
        self,
        connect: fn(Options) -> Pin<Box<dyn Future<Output = Result<Client, ConnectError>> + Send>>,
    ) -> Self {
        Self { replicas: ReplicaChecks::new(connect), ..self }
    }

    /// Adds flags such as `--broker=10.0.0.5` to the `flota` commands in hints, so that they reach this fleet. The namespace
    /// is always added.
    #[must_use]
    pub fn command_flags(self, flags: impl IntoIterator<Item = String>) -> Self {
        Self { commands: self.commands.with_flags(flags.into_iter().collect()), ..self }
    }

    /// Returns the findings for a snapshot of this fleet, most severe first. A healthy fleet has none above
    /// [`Level::Info`](crate::diagnostic::Level::Info).
    ///
    /// The doctor also asks the brokers for permissions, settings, attempts and the reasons of dead letters. These probes
    /// change no data, take at most 2 s each, and are reused for up to 30 s, so you can call this after every snapshot. A
    /// check that cannot be made yields the code `check_skipped`. Only a second snapshot shows that a group is catching up.
    ///
    /// Each code has at most 20 findings, followed by one that counts the rest.
    pub async fn examine(&mut self, snapshot: &Snapshot) -> Vec<Finding> {
        self.probes.refresh(&self.admin, snapshot).await;
        self.failures.refresh(&self.admin, snapshot).await;
        self.trends.update(snapshot);
        let mut findings = self.check_brokers(snapshot).await;
        let (trends, failures, commands) = (&self.trends, &self.failures, &self.commands);
        for topic in &snapshot.topics {
            let probe = self.probes.topic(topic);
            findings.extend(dead_letters::check(snapshot, topic, probe.map(|probe| &probe.dead[..]), commands));
            findings.extend(Subject { snapshot, topic, trends, failures, commands }.check());
        }
        findings.extend(snapshot.services.iter().filter_map(|(name, requests)| progress::service(name, requests)));
        let mut brokers = self.admin.ready_in(&self.admin.client.fleet());
        brokers.retain(|of| snapshot.brokers.iter().any(|state| state.id == of.info.id && state.state.was_read()));
        findings.extend(order::check(&self.admin, &brokers, snapshot).await);
        holds::check(&self.admin, &brokers, snapshot, &mut findings).await;
        findings.extend(tasks::check(&self.admin, &brokers, snapshot, commands).await);
        findings.extend(controls::check(&self.admin, brokers, snapshot, commands).await);
        (findings, self.unlisted) = finding::rank(findings);
        findings
    }

    /// The findings that the last [`examine`](Self::examine) only counted.
    #[must_use]
    pub fn unlisted(&self) -> &[Finding] {
        &self.unlisted
    }

    async fn check_brokers(&mut self, snapshot: &Snapshot) -> Vec<Finding> {
        let (client, commands) = (&self.admin.client, &self.commands);
        let fleet = client.fleet();
        let user = permissions::configured_user(client.options());
        let mut findings = brokers::check(snapshot, &fleet, commands);
        findings.extend(brokers::unlisted(snapshot, &client.options().config().brokers, commands));
        findings.extend(brokers::missing(snapshot, self.expected_brokers));
        findings.extend(self.refusals.check(&client.signature_refusals().await.unwrap_or_default(), snapshot.taken_ms));
        for broker in snapshot.brokers.iter().filter(|broker| brokers::answers(broker)) {
            let probe = self.probes.broker(broker.id);
            let settings = settings::check(snapshot, broker, probe.map(|probe| &probe.settings), commands);
            let access = probe.and_then(|probe| probe.access.as_ref());
            let permissions = permissions::check(snapshot, broker, access, user.as_deref(), client.namespace());
            let ahead = probe.and_then(|probe| probe.ahead.as_ref()).map(|ahead| entry_ids::check(ahead, commands));
            findings.extend(settings.into_iter().chain(permissions).chain(ahead).map(|finding| finding.on(broker)));
        }
        let primaries = self.admin.ready_in(&fleet);
        let checks = primaries.iter().filter_map(|broker| {
            let state = snapshot.brokers.iter().find(|state| state.id == broker.info.id && state.state.was_read())?;
            Some(replication::check_primary(broker, state))
        });
        findings.extend(join_all(checks.collect()).await.into_iter().flatten());
        findings.extend_from_slice(self.replicas.check(&self.admin, snapshot).await);
        findings.extend(fleet::check(snapshot, commands));
        findings.extend(certificates::check(snapshot, client.certificates()));
        findings
    }
}
