//! Checks when the brokers' certificates and this client's expire.

use alloc::format;
use alloc::vec::Vec;

use super::Finding;
use super::text::duration;
use crate::diagnostic::Level;
use crate::driver::admin::Snapshot;
use crate::driver::certificates::{Certificate, Certificates};

const DAY_MS: u64 = 86_400_000;
/// A warning starts this long before the expiry, or in the last fifth of a shorter validity period. Tools such as
/// cert-manager renew after two thirds.
const NOTICE_MS: u64 = 30 * DAY_MS;
/// A certificate that was seen longer ago may have been renewed without a new connection.
const CURRENT_MS: u64 = 3_600_000;

pub(super) const BROKER_HINT: &str =
    "renew the certificate, and load it with `CONFIG SET tls-cert-file FILE tls-key-file FILE` or a restart";
const CLIENT_HINT: &str =
    "renew the certificate and key files; running clients read them again for each new connection";

pub(super) fn check(snapshot: &Snapshot, certificates: &Certificates) -> Vec<Finding> {
    let now_ms = snapshot.taken_ms;
    let own = certificates.client().and_then(|own| expiry("this client's certificate", own, now_ms, CLIENT_HINT));
    let brokers = snapshot.brokers.iter().filter(|broker| broker.state.was_read()).filter_map(|broker| {
        Some(expiry("the broker's certificate", certificates.broker(&broker.address)?, now_ms, BROKER_HINT)?.on(broker))
    });
    own.into_iter().chain(brokers).collect()
}

fn expiry(subject: &str, certificate: Certificate, now_ms: u64, hint: &str) -> Option<Finding> {
    let Some((start_ms, end_ms)) = certificate.validity_ms else {
        let hint = "read its dates with `openssl x509 -noout -dates -in FILE`";
        return Some(Finding::skipped(subject, "it cannot be parsed", hint));
    };
    let (level, state) = match end_ms.checked_sub(now_ms) {
        None => (Level::Error, format!("expired {} ago, so new connections fail", duration(now_ms - end_ms))),
        Some(left_ms) if left_ms < NOTICE_MS.min(end_ms.saturating_sub(start_ms) / 5) => {
            (Level::Warn, format!("expires in {}, and new connections then fail", duration(left_ms)))
        }
        Some(_) => return None,
    };
    let age_ms = now_ms.saturating_sub(certificate.seen_ms);
    if age_ms > CURRENT_MS {
        let message = format!("unless it was renewed in the last {}, {subject} {state}", duration(age_ms));
        return Some(Finding::new(
            Level::Info,
            "certificate_expiry",
            message,
            "run `flota doctor`, which connects again",
        ));
    }
    Some(Finding::new(level, "certificate_expiry", format!("{subject} {state}"), hint))
}
