//! [`Doctor`]: finds the problems of a fleet in a [`Snapshot`], each with its fix.
//!
//! `probes`, `failures` and `replication` collect the facts that a snapshot lacks. `progress` judges the waiting work.

mod brokers;
mod certificates;
mod dead_letters;
mod entry_ids;
mod failures;
mod finding;
mod fleet;
mod permissions;
mod probes;
mod progress;
mod replication;
mod settings;
#[cfg(all(test, not(loom)))]
mod tests;
mod text;
mod trends;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::pin::Pin;

use self::brokers::Refusals;
use self::failures::Failures;
pub use self::finding::Finding;
pub(super) use self::permissions::configured_user;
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
        let (shared, fleet) = (client.admin_shared(), client.fleet());
        let mut findings = brokers::check(snapshot, &fleet, commands);
        findings.extend(brokers::missing(snapshot, self.expected_brokers));
        findings.extend(self.refusals.check(&client.signature_refusals().await.unwrap_or_default(), snapshot.taken_ms));
        for broker in snapshot.brokers.iter().filter(|broker| brokers::answers(broker)) {
            let probe = self.probes.broker(broker.id);
            let settings = settings::check(snapshot, broker, probe.map(|probe| &probe.settings), commands);
            let access = probe.and_then(|probe| probe.access.as_ref());
            let permissions = permissions::check(snapshot, broker, access, shared.user.as_deref(), client.namespace());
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
        findings.extend(certificates::check(snapshot, &shared.certificates));
        findings
    }
}
