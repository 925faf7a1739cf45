//! [`Doctor`]: finds the problems of a fleet in a [`Snapshot`], each with its fix.
//!
//! `probes` collects the facts that a snapshot lacks. The checks are then pure functions of both.

mod brokers;
mod certificates;
mod dead_letters;
mod entry_ids;
mod finding;
mod fleet;
mod groups;
mod permissions;
mod probes;
mod settings;
#[cfg(all(test, not(loom)))]
mod tests;
mod text;

use alloc::vec::Vec;

pub use self::finding::Finding;
use self::groups::Activity;
pub(super) use self::permissions::configured_user;
use self::probes::Probes;
use self::text::Commands;
use super::{Admin, Snapshot};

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
    activity: Activity,
    expected_brokers: usize,
}

impl Admin {
    /// Returns a [`Doctor`] for this fleet.
    #[must_use]
    pub fn doctor(&self) -> Doctor {
        Doctor { admin: self.clone(), probes: Probes::default(), activity: Activity::default(), expected_brokers: 0 }
    }
}

impl Doctor {
    /// Reports `brokers_missing` if the fleet has fewer than `count` members. An announcer withdraws a frozen or dead
    /// broker, so a discovered fleet cannot tell that it is incomplete.
    #[must_use]
    pub fn expect_brokers(self, count: usize) -> Self {
        Self { expected_brokers: count, ..self }
    }

    /// Returns the findings for a snapshot of this fleet, most severe first. A healthy fleet has none above
    /// [`Level::Info`](crate::diagnostic::Level::Info).
    ///
    /// The doctor also asks the brokers for permissions, settings and the reasons of dead letters. These probes change
    /// no data, take at most 2 s, and are reused for 30 s, so you can call this after every snapshot. A check that
    /// cannot be made yields the code `check_skipped`.
    ///
    /// Each code has at most 20 findings, followed by one that counts the rest.
    pub async fn examine(&mut self, snapshot: &Snapshot) -> Vec<Finding> {
        let client = &self.admin.client;
        let (shared, commands) = (client.admin_shared(), Commands::new(client.namespace()));
        self.probes.refresh(&self.admin, snapshot).await;
        self.activity.update(snapshot);
        let mut findings = brokers::check(snapshot, &client.fleet(), &commands);
        findings.extend(brokers::missing(snapshot, self.expected_brokers));
        for broker in snapshot.brokers.iter().filter(|broker| brokers::answers(broker)) {
            let probe = self.probes.broker(broker.id);
            let settings = settings::check(snapshot, broker, probe.map(|probe| &probe.settings), &commands);
            let access = probe.and_then(|probe| probe.access.as_ref());
            let permissions = permissions::check(snapshot, broker, access, shared.user.as_deref(), client.namespace());
            let ahead = probe.and_then(|probe| probe.ahead.as_ref()).map(|ahead| entry_ids::check(ahead, &commands));
            findings.extend(settings.into_iter().chain(permissions).chain(ahead).map(|finding| finding.on(broker)));
        }
        findings.extend(fleet::check(snapshot, &commands));
        findings.extend(certificates::check(snapshot, &shared.certificates));
        for topic in &snapshot.topics {
            let probe = self.probes.topic(topic);
            findings.extend(dead_letters::check(snapshot, topic, probe.map(|probe| &probe.dead[..]), &commands));
            let is_long_overdue = probe.is_some_and(|probe| probe.is_long_overdue);
            findings.extend(groups::check(snapshot, topic, &self.activity, is_long_overdue, &commands));
        }
        finding::rank(findings)
    }
}
