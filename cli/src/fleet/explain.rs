//! Explains why no broker is available.

use std::time::Duration;

use flota_core::announce::InvalidDatagram;
use flota_core::config::Config;
use flota_core::diagnostic::SignatureRefusals;
use flota_core::output::UnreadyReason;
use flota_core::stats::Stats;
use flota_tokio::{BrokerInfo, Inspection};

use crate::error::Failure;
use crate::output::one_line;
use crate::{loopback, signatures};

pub(super) fn explain(
    mut failure: Failure,
    config: &Config,
    inspection: &Inspection,
    refusals: &[SignatureRefusals],
) -> Failure {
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
pub(super) fn rounded(time: Duration) -> String {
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
        return "if one of those fleets is yours, pass its name with --name (for `flota recur`, --fleet-name); `flota watch \
                --name '*'` shows the brokers of all fleets"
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
