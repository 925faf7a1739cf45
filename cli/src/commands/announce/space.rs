//! The part of a drain on stop that covers one database and namespace.

use std::collections::BTreeSet;
use std::time::Duration;

use flota_core::driver::{Admin, Drain, Error};
use flota_core::output::UnreadyReason;
use flota_tokio::{Client, Diagnostics, Endpoint};

use super::contents::Contents;
use super::drain::Stage;

pub(super) struct Space {
    client: Client,
    admin: Admin,
    /// `None` until the broker is marked, and after it has lost the mark.
    drain: Option<Drain>,
    /// Whether every producer has noticed the mark, or must read it before its next send.
    is_quiet: bool,
    has_copied_settings: bool,
    /// Whether the settings were copied after the last message had left.
    is_finished: bool,
}

impl Space {
    pub(super) fn new(client: &Client) -> Self {
        drop(tokio::spawn(log_warnings(client.diagnostics())));
        let (client, admin) = (client.clone(), client.admin());
        Self { client, admin, drain: None, is_quiet: false, has_copied_settings: false, is_finished: false }
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    pub(super) fn has_copied_settings(&self) -> bool {
        self.has_copied_settings
    }

    /// Describes the failover that has made the server at `address` a replica or an old primary, if one has.
    pub(super) fn failover_of(&self, address: &Endpoint) -> Option<String> {
        let fleet = self.client.fleet();
        let why = fleet.iter().find(|broker| broker.address == *address)?.unready.as_ref()?;
        (why.reason == UnreadyReason::Replica).then(|| why.detail.to_string())
    }

    pub(super) async fn mark(&mut self, address: &Endpoint, lifetime: Duration) -> Result<(), Error> {
        if self.drain.is_none() {
            self.drain = Some(self.admin.drain_for_shutdown(address, lifetime).await?);
        }
        Ok(())
    }

    pub(super) async fn disconnect_producers(&self) -> Result<(), Error> {
        match &self.drain {
            Some(drain) if !self.is_quiet => drain.disconnect_producers().await.map(drop),
            _ => Ok(()),
        }
    }

    /// Moves once, and adds the remaining messages to `contents`. Without any target, it fails but still counts.
    pub(super) async fn step(&mut self, stage: Stage, moved: &mut u64, contents: &mut Contents) -> Result<(), Error> {
        let Some(drain) = &self.drain else { return Ok(()) };
        let result = match stage {
            Stage::Idle => drain.move_idle().await,
            Stage::Undelivered => drain.move_undelivered().await,
            Stage::All => drain.move_all().await,
        };
        *moved += result.as_ref().unwrap_or(&0);
        let now = match drain.look().await {
            Err(error @ Error::NotDraining(_)) => {
                (self.drain, self.is_quiet) = (None, false);
                return Err(error);
            }
            now => now?,
        };
        contents.add(&now, &self.admin.take_coverage(), drain.unrecognized_keys());
        self.is_quiet = now.unheard.is_zero();
        result?;
        // Messages come first, so the first copy waits until only consumers have work left. The second has their last records.
        let is_empty = self.is_quiet && now.left.is_empty();
        if (!self.has_copied_settings && now.left.iter().all(|left| left.consumed)) || (is_empty && !self.is_finished) {
            drain.copy_topic_settings().await?;
            (self.has_copied_settings, self.is_finished) = (true, is_empty);
        }
        Ok(())
    }
}

/// Logs the brokers that refuse messages or do not answer. A move fails only if it could move nothing at all.
async fn log_warnings(mut diagnostics: Diagnostics) {
    // Each new drain repeats its predecessor's warnings.
    let mut logged = BTreeSet::new();
    while let Some(diagnostic) = diagnostics.next().await {
        let is_ours = matches!(
            diagnostic.code(),
            "drain_target_failed"
                | "drain_message_refused"
                | "drain_peer_missed"
                | "drain_two_primaries"
                | "drain_stream_written"
                | "stream_forbidden"
        );
        if is_ours && logged.insert(diagnostic.message().to_string()) {
            let remedy = diagnostic.remedy().map(|remedy| format!("; {remedy}")).unwrap_or_default();
            tracing::warn!(code = diagnostic.code(), "{}{remedy}", diagnostic.message());
        }
    }
}
