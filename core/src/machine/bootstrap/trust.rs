//! What this process has found out about the server at one address.

use alloc::string::String;
use core::time::Duration;

use crate::time::Mono;

/// The pause after the first proof that an unlisted server is a member. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Trust {
    /// The store id that the server has just reported.
    store: Option<String>,
    /// Since when the server has answered, and has not been the expected broker.
    doubted_since: Option<Mono>,
    /// The last warning about the server.
    reported: Option<&'static str>,
    /// A listed server has just shown that this is the same server, or its replica.
    is_proven: bool,
    /// When the last proof began, and the pause after it.
    last_proof: Option<(Mono, Duration)>,
}

impl Trust {
    pub(super) fn store(&self) -> Option<&str> {
        self.store.as_deref()
    }

    /// A connection begins to read the store ids.
    pub(super) fn forget_store(&mut self) {
        self.store = None;
    }

    /// Keeps the first store id, because an announcer normally lists the one outside all namespaces.
    pub(super) fn on_store(&mut self, store: Option<&str>) {
        self.store = self.store.take().or(store.map(String::from));
    }

    pub(super) fn doubt(&mut self, now: Mono) {
        self.doubted_since.get_or_insert(now);
    }

    pub(super) fn doubted_for(&self, now: Mono) -> Duration {
        self.doubted_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// The server does not answer, so the next one may be another.
    pub(super) fn on_silent(&mut self) {
        self.doubted_since = None;
    }

    pub(super) fn on_recognized(&mut self) {
        (self.doubted_since, self.reported, self.is_proven, self.last_proof) = (None, None, false, None);
    }

    /// Whether the warning with this code is new.
    pub(super) fn should_report(&mut self, code: &'static str) -> bool {
        self.reported.replace(code) != Some(code)
    }

    pub(super) fn is_proven(&self) -> bool {
        self.is_proven
    }

    pub(super) fn on_proven(&mut self) {
        self.is_proven = true;
    }

    pub(super) fn forget_proof(&mut self) {
        self.is_proven = false;
    }

    pub(super) fn may_prove(&self, now: Mono) -> bool {
        self.last_proof.is_none_or(|(at, pause)| now.since(at) >= pause)
    }

    pub(super) fn on_proof_begun(&mut self, now: Mono) {
        self.last_proof = Some((now, self.last_proof.map_or(FIRST_PAUSE, |(_, pause)| (pause * 2).min(LONGEST_PAUSE))));
    }
}
