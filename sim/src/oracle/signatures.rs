//! Signed announcements: invariant 69.
//!
//! The oracle verifies no MAC. It knows which datagrams the announcers sent, and decides from that which a service must
//! refuse. The fleet oracle then sees only the others, so it also notices a genuine announcement that had no effect.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use flota_core::diagnostic::Diagnostic;

use super::Verdict;
use crate::clock::EPOCH_MS;
use crate::plan::{Plan, Trouble};
use crate::seen::{Host, Seen, What};

const WINDOW_US: u64 = 30_000_000;
/// How long a service may take to report clock skew.
const REPORT_US: u64 = 1_000_000;

/// A datagram that an announcer signed.
#[derive(Clone)]
pub(crate) struct Signed {
    pub(crate) datagram: Bytes,
    pub(crate) address: SocketAddr,
    pub(crate) time_us: u64,
}

#[derive(Default)]
pub(super) struct Signatures {
    genuine: BTreeMap<Bytes, Signed>,
    listeners: BTreeMap<u32, Listener>,
    /// The sum of the steps of each service's wall clock, in milliseconds.
    steps_ms: BTreeMap<u32, i64>,
}

/// One start of a service.
#[derive(Default)]
struct Listener {
    newest_us: BTreeMap<SocketAddr, u64>,
    /// Why the last datagram had to be refused, if it had to.
    refused: Option<&'static str>,
    /// When the first genuine datagram with a time outside the window arrived.
    skewed_at: Option<u64>,
    has_reported_skew: bool,
}

impl Signatures {
    pub(super) fn on_signed(&mut self, signed: &Signed) {
        self.genuine.insert(signed.datagram.clone(), signed.clone());
    }

    /// Checks an observation. Returns whether it concerns a datagram that the service must refuse.
    pub(super) fn see(&mut self, seen: &Seen, plan: &Plan, verdict: &mut Verdict) -> bool {
        if let What::FaultBegins(index) = seen.what
            && let Some(Trouble::ServiceStep { service, by_ms }) =
                plan.faults.get(index as usize).map(|fault| &fault.what)
        {
            *self.steps_ms.entry(*service).or_default() += by_ms;
        }
        let Host::Service(service) = seen.host else { return false };
        let listener = self.listeners.entry(service).or_default();
        match &seen.what {
            What::Born(_) => *listener = Listener::default(),
            What::Heard { datagram, .. } => {
                if !listener.has_reported_skew && listener.skewed_at.is_some_and(|at| seen.at > at + REPORT_US) {
                    verdict.fail(69, seen.at, seen.host, || "the service did not report clock skew".to_string());
                }
                let offset_ms = plan.services.get(service as usize).map_or(0, |service| service.offset_ms);
                let offset_ms = offset_ms + self.steps_ms.get(&service).unwrap_or(&0);
                let wall_us = ((EPOCH_MS + offset_ms).unsigned_abs() + seen.at / 1000) * 1000;
                listener.refused = listener.judge(self.genuine.get(datagram), seen.at, wall_us, verdict);
                return listener.refused.is_some();
            }
            What::Looked { before, after } => {
                if let Some(kind) = listener.refused.filter(|_| before != after) {
                    verdict.fail(69, seen.at, seen.host, || format!("a {kind} datagram changed the fleet"));
                }
                return listener.refused.is_some();
            }
            _ => {}
        }
        false
    }

    pub(super) fn on_diagnostic(&mut self, at: u64, service: u32, diagnostic: &Diagnostic, verdict: &mut Verdict) {
        let listener = self.listeners.entry(service).or_default();
        if diagnostic.code() == "clock_skew" {
            listener.has_reported_skew = true;
            verdict.mark("clock skew was reported");
            if listener.skewed_at.is_none() {
                verdict.fail(69, at, Host::Service(service), || format!("no signature was stale, but: {diagnostic}"));
            }
        }
    }
}

impl Listener {
    /// Returns why a datagram must be refused, or `None` if it must be accepted.
    fn judge(&mut self, sent: Option<&Signed>, at: u64, wall_us: u64, verdict: &mut Verdict) -> Option<&'static str> {
        let Some(sent) = sent else {
            verdict.mark("a forged datagram arrived");
            return Some("forged");
        };
        if sent.time_us.abs_diff(wall_us) > WINDOW_US {
            self.skewed_at.get_or_insert(at);
            return Some("stale");
        }
        let newest_us = self.newest_us.entry(sent.address).or_default();
        if sent.time_us <= *newest_us {
            verdict.mark("a replayed datagram arrived");
            return Some("replayed");
        }
        *newest_us = sent.time_us;
        None
    }
}
