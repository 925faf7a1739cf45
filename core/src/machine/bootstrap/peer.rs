//! One address: whether it answers, when it is visited, and what the fleet has been told about it.

use core::time::Duration;

use super::trust::Trust;
use crate::diagnostic::remedy;
use crate::effect::{RosterTag, Standing};
use crate::output::{Unready, UnreadyReason};
use crate::rng::Rng;
use crate::time::Mono;

/// The pause after the first failed visit. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_millis(100);
/// How long a bootstrap address must lack a listing before it counts as unlisted. An announcer repairs its copy sooner.
const UNLISTED_AFTER: Duration = Duration::from_millis(1_500);
/// The pause between visits during that time.
const RECHECK: Duration = Duration::from_millis(400);

/// The longest pauses after a successful and after a failed visit.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) repeat: Duration,
    pub(super) retry: Duration,
}

pub(super) struct Peer {
    /// The unanswered command of the current visit.
    visit: Option<RosterTag>,
    /// The next visit begins without a pause.
    is_urgent: bool,
    /// When the pause began, and which percentage of the pace it takes.
    pause: (Mono, u32),
    /// The result of the last visit, and how many in a row have failed.
    result: Option<Result<(), (Unready, u32)>>,
    /// Since when no server has answered.
    silent_since: Option<Mono>,
    /// The server has answered, or has been listed as up, since the address last expired.
    is_reachable: bool,
    /// The last version that listed the address as up.
    version: Option<u64>,
    standing: Standing,
    presence: Presence,
    trust: Trust,
}

/// Whether the server at a bootstrap address is in the roster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Listed,
    MissingSince(Mono),
    Unlisted,
}

impl Peer {
    pub(super) fn new(now: Mono) -> Self {
        Self {
            visit: None,
            is_urgent: false,
            pause: (now, 100),
            result: None,
            silent_since: None,
            is_reachable: false,
            version: None,
            standing: Standing::Withdrawn,
            presence: Presence::Listed,
            trust: Trust::default(),
        }
    }

    pub(super) fn trust(&self) -> &Trust {
        &self.trust
    }

    pub(super) fn trust_mut(&mut self) -> &mut Trust {
        &mut self.trust
    }

    // ---- membership ----

    pub(super) fn is_member(&self) -> bool {
        self.standing == Standing::Member
    }

    /// Returns the standing if the fleet must be told. `listed` is the roster's, with a `version` if the broker is up.
    pub(super) fn update(
        &mut self,
        listed: Standing,
        version: Option<u64>,
        patience: Duration,
        now: Mono,
    ) -> Option<Standing> {
        // A new version is a sign of life, and ends the backoff of a member's connections.
        let is_renewed = core::mem::replace(&mut self.version, version) != version && version.is_some();
        if is_renewed {
            // Another copy has listed a server whose own was wiped.
            self.is_urgent |= self.is_missing();
            self.on_answered();
        }
        self.is_reachable &= now < self.expiry(patience);
        let standing = match self.standing {
            _ if self.is_reachable || listed == Standing::Withdrawn => listed,
            Standing::Member => Standing::Expired(self.silence(now)),
            Standing::ReadOnly => Standing::Withdrawn,
            departed => departed,
        };
        (core::mem::replace(&mut self.standing, standing) != standing || is_renewed).then_some(standing)
    }

    /// When a silent member expires.
    pub(super) fn expiry(&self, patience: Duration) -> Mono {
        self.silent_since.filter(|_| self.is_member()).map_or(Mono::NEVER, |since| since + patience)
    }

    pub(super) fn silence(&self, now: Mono) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    pub(super) fn on_answered(&mut self) {
        (self.silent_since, self.is_reachable) = (None, true);
    }

    /// A member's connection or a visit has failed.
    pub(super) fn on_disconnected(&mut self, why: &Unready, now: Mono) {
        let is_silent = matches!(why.reason, UnreadyReason::Refused | UnreadyReason::Closed | UnreadyReason::Timeout)
            && remedy::for_descriptors(&why.detail).is_none()
            && !remedy::is_maxclients(&why.detail);
        self.silent_since = is_silent.then(|| self.silent_since.unwrap_or(now));
        self.is_reachable &= !is_silent || self.is_member();
        if is_silent && !remedy::is_stranger(why) {
            self.trust.on_silent();
            // The exchange that obtains a proof ends with this failure.
            if why.detail != remedy::INHERITED {
                self.trust.forget_proof();
            }
        }
    }

    pub(super) fn on_left_out(&mut self) {
        (self.standing, self.is_reachable) = (Standing::Withdrawn, false);
    }

    /// Whether the last read has not found the server in the roster.
    pub(super) fn is_missing(&self) -> bool {
        self.presence != Presence::Listed
    }

    /// Whether that has lasted for [`UNLISTED_AFTER`].
    pub(super) fn is_unlisted(&self) -> bool {
        self.presence == Presence::Unlisted
    }

    /// Records whether the server is in the roster. Returns `true` when it begins to count as unlisted.
    pub(super) fn note_presence(&mut self, is_listed: bool, now: Mono) -> bool {
        let was_unlisted = self.is_unlisted();
        self.presence = match self.presence {
            _ if is_listed => Presence::Listed,
            Presence::Listed => Presence::MissingSince(now),
            Presence::MissingSince(since) if now.since(since) < UNLISTED_AFTER => Presence::MissingSince(since),
            _ => Presence::Unlisted,
        };
        self.is_unlisted() && !was_unlisted
    }

    // ---- visits ----

    pub(super) fn visit(&self) -> Option<RosterTag> {
        self.visit
    }

    /// Why the last visit failed.
    pub(super) fn error(&self) -> Option<&Unready> {
        self.result.as_ref()?.as_ref().err().map(|(why, _)| why)
    }

    pub(super) fn has_succeeded(&self) -> bool {
        matches!(self.result, Some(Ok(())))
    }

    /// Whether a visit has ended, and its result needs no confirmation.
    pub(super) fn has_result(&self) -> bool {
        self.error().is_some() || (self.has_succeeded() && !matches!(self.presence, Presence::MissingSince(_)))
    }

    pub(super) fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Shortens the first pause, so that addresses that were learned together are not visited together.
    pub(super) fn stagger(&mut self, rng: &mut Rng) {
        self.pause.1 = u32::try_from(rng.between(1, 100)).unwrap_or(100);
    }

    pub(super) fn next_visit(&self, pace: Pace) -> Mono {
        let longest = match &self.result {
            _ if self.visit.is_some() => return Mono::NEVER,
            _ if self.is_urgent => Duration::ZERO,
            Some(Err((_, failures))) => (FIRST_RETRY * (1 << (*failures).min(16))).min(pace.retry),
            _ if matches!(self.presence, Presence::MissingSince(_)) => RECHECK,
            _ if self.silent_since.is_some() => FIRST_RETRY,
            _ => pace.repeat,
        };
        self.pause.0 + longest / 100 * self.pause.1
    }

    pub(super) fn begin_visit(&mut self, tag: RosterTag, rng: &mut Rng) {
        (self.visit, self.is_urgent) = (Some(tag), false);
        self.trust.forget_store();
        self.pause.1 = u32::try_from(rng.between(50, 100)).unwrap_or(100);
    }

    pub(super) fn continue_visit(&mut self, tag: RosterTag) {
        self.visit = Some(tag);
    }

    pub(super) fn end_visit(&mut self, result: Result<(), Unready>, now: Mono) {
        match &result {
            Ok(()) => self.on_answered(),
            Err(why) => self.on_disconnected(why, now),
        }
        let failures = if let Some(Err((_, failures))) = self.result { failures.saturating_add(1) } else { 0 };
        (self.visit, self.pause.0, self.result) = (None, now, Some(result.map_err(|why| (why, failures))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_outlasts_its_exchange_but_not_its_server() {
        let refused = |detail: &str| Err(Unready { reason: UnreadyReason::Refused, detail: detail.into() });
        let mut peer = Peer::new(Mono(0));
        peer.trust_mut().on_proven();

        peer.end_visit(refused(remedy::INHERITED), Mono(0));
        assert!(peer.trust().is_proven());

        peer.end_visit(refused("connection refused"), Mono(0));
        assert!(!peer.trust().is_proven());
    }
}
