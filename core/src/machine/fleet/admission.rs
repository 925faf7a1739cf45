//! Decides which announcements are accepted.
//!
//! Without keys, announcements are unauthenticated. These checks limit what a forged one can cause: dials to addresses
//! that the configuration allows, at a limited rate, up to a limited number of brokers.
//!
//! Rejecting a datagram is as cheap as accepting it: no memory is retained, and each reason is reported at most once
//! per second.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;

use super::index::HashKey;
use crate::announce::{Announcement, Host, InvalidDatagram};
use crate::config::{Discovery, Limits};
use crate::effect::{Cx, Timer};
use crate::output::{Event, NotAdmitted, Warning};
use crate::stats::Stats;
use crate::text::unquoted;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// Applies the stateless admission rules. The first rule that fails gives the reason.
pub(super) fn check(
    discovery: &Discovery,
    from: SocketAddr,
    announcement: &Announcement<'_>,
) -> Result<(), NotAdmitted> {
    // Announcers keep the quotes that an env file leaves around REDIS_BROADCAST_NAME.
    if discovery.name.as_deref().is_some_and(|name| unquoted(name) != unquoted(announcement.name)) {
        return Err(NotAdmitted::OtherName);
    }
    let announced = match announcement.address.host {
        Host::V4(ip) => Some(IpAddr::V4(ip)),
        Host::V6(ip) => Some(IpAddr::V6(ip).to_canonical()),
        Host::Name(_) if !discovery.host_names => return Err(NotAdmitted::HostName),
        Host::Name(_) => None,
    };
    if let Some(ip) = announced
        && !discovery.allow.is_empty()
        && !discovery.allow.iter().any(|network| network.contains(ip))
    {
        return Err(NotAdmitted::Network);
    }
    // A host name is not resolved yet, so it cannot be shown to match the sender.
    if discovery.same_sender && announced != Some(from.ip().to_canonical()) {
        return Err(NotAdmitted::Sender);
    }
    Ok(())
}

/// Limits how fast each source IP address can introduce brokers and GUIDs, with one token bucket per source.
///
/// The table has a fixed size, with four sources per row. A keyed hash selects the row. If the row is full, a new
/// source replaces the one with the most tokens, which loses the least information. An attacker who forges source
/// addresses gets a full bucket for each; the limit on the fleet size still applies.
pub(super) struct Sources {
    key: HashKey,
    buckets: Vec<Bucket>,
    tokens_per_second: u64,
    full_microtokens: u64,
}

const SOURCE_ROWS: usize = 256;
const SOURCES_PER_ROW: usize = 4;
const MICROTOKENS: u64 = 1_000_000;

#[derive(Clone, Copy)]
struct Bucket {
    source: Option<IpAddr>,
    microtokens: u64,
    at: Mono,
}

impl Sources {
    pub(super) fn new(key: HashKey, limits: &Limits) -> Self {
        let full_microtokens = u64::from(limits.newcomers_burst) * MICROTOKENS;
        let unused = Bucket { source: None, microtokens: full_microtokens, at: Mono::default() };
        Self {
            key,
            buckets: alloc::vec![unused; SOURCE_ROWS * SOURCES_PER_ROW],
            tokens_per_second: u64::from(limits.newcomers_per_second),
            full_microtokens,
        }
    }

    /// Takes a token from the source's bucket, or fails if the bucket is empty.
    pub(super) fn take_token(&mut self, source: IpAddr, now: Mono) -> Result<(), NotAdmitted> {
        let source = source.to_canonical();
        let (rate, full) = (self.tokens_per_second, self.full_microtokens);
        let level = |bucket: &Bucket| {
            let elapsed_us = now.0.saturating_sub(bucket.at.0);
            bucket.microtokens.saturating_add(elapsed_us.saturating_mul(rate)).min(full)
        };
        let Some(bucket) = self.bucket(source, level) else { unreachable!("a row has places") };
        let microtokens = if bucket.source == Some(source) { level(bucket) } else { full };
        *bucket = Bucket { source: Some(source), microtokens, at: now };
        bucket.microtokens = microtokens.checked_sub(MICROTOKENS).ok_or(NotAdmitted::TooFast)?;
        Ok(())
    }

    /// Returns the source's bucket, or the bucket in its row to replace.
    fn bucket(&mut self, source: IpAddr, level: impl Fn(&Bucket) -> u64) -> Option<&mut Bucket> {
        let row = self.key.hash_ip(source) as usize % SOURCE_ROWS;
        let row = self.buckets.as_chunks_mut::<SOURCES_PER_ROW>().0.get_mut(row)?;
        row.iter_mut().max_by_key(|bucket| (bucket.source == Some(source), bucket.source.is_none(), level(bucket)))
    }
}

/// Reports rejected datagrams: the first for each reason immediately, and later ones as a count once per second.
pub(super) struct Reports {
    reports: Box<[Report; REASONS]>,
    timer: Option<TimerSlot>,
}

const REASONS: usize = InvalidDatagram::ALL.len() + 6;
const REPORT_EVERY: Duration = Duration::from_secs(1);
const EXAMPLE_BYTES_MAX: usize = 128;

#[derive(Clone, Copy)]
struct Report {
    last: Option<Mono>,
    /// The reason and the number of rejections not yet reported.
    waiting: Option<(NotAdmitted, u64)>,
    /// The first unreported datagram, truncated. It is stored inline to avoid an allocation.
    example: [u8; EXAMPLE_BYTES_MAX],
    example_bytes: usize,
}

impl Report {
    const NONE: Self = Self { last: None, waiting: None, example: [0; EXAMPLE_BYTES_MAX], example_bytes: 0 };

    /// The earliest time for the next report of this reason.
    fn due(&self) -> Mono {
        self.last.map_or(Mono::default(), |last| last + REPORT_EVERY)
    }
}

impl Reports {
    pub(super) fn new() -> Self {
        Self { reports: Box::new([Report::NONE; REASONS]), timer: None }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == Some(slot)
    }

    pub(super) fn refused(&mut self, why: NotAdmitted, datagram: &[u8], cx: &mut Cx<'_>) {
        count(why, cx.stats);
        let Some(report) = self.reports.get_mut(reason(why)) else { unreachable!("every reason has a report") };
        if let Some((_, count)) = &mut report.waiting {
            *count += 1;
            return;
        }
        if report.due() <= cx.now.mono {
            report.last = Some(cx.now.mono);
            return warn(why, 1, datagram, cx);
        }
        report.waiting = Some((why, 1));
        let example_prefix = truncated(datagram);
        report.example[..example_prefix.len()].copy_from_slice(example_prefix);
        report.example_bytes = example_prefix.len();
        let timer = *self.timer.get_or_insert_with(|| cx.timers.register(Timer::AdmissionReport));
        cx.timers.arm_no_later(timer, report.due());
    }

    pub(super) fn report(&mut self, cx: &mut Cx<'_>) {
        for report in self.reports.iter_mut() {
            let Some((why, count)) = report.waiting else { continue };
            if report.due() <= cx.now.mono {
                report.waiting = None;
                report.last = Some(cx.now.mono);
                warn(why, count, &report.example[..report.example_bytes], cx);
            } else if let Some(timer) = self.timer {
                cx.timers.arm_no_later(timer, report.due());
            }
        }
    }
}

fn warn(why: NotAdmitted, count: u64, datagram: &[u8], cx: &mut Cx<'_>) {
    // The datagram is untrusted and may be shown on a terminal, so escape everything except printable ASCII.
    let example = format!("{}", truncated(datagram).escape_ascii());
    cx.event(Event::Warning(Box::new(Warning::NotAdmitted { why, count, example })));
}

fn truncated(datagram: &[u8]) -> &[u8] {
    datagram.get(..EXAMPLE_BYTES_MAX).unwrap_or(datagram)
}

fn reason(why: NotAdmitted) -> usize {
    const WELL_FORMED: usize = InvalidDatagram::ALL.len();
    match why {
        NotAdmitted::Malformed(reject) => reject.index(),
        NotAdmitted::OtherName => WELL_FORMED,
        NotAdmitted::Network => WELL_FORMED + 1,
        NotAdmitted::HostName => WELL_FORMED + 2,
        NotAdmitted::Sender => WELL_FORMED + 3,
        NotAdmitted::FleetFull => WELL_FORMED + 4,
        NotAdmitted::TooFast => WELL_FORMED + 5,
    }
}

fn count(why: NotAdmitted, stats: &mut Stats) {
    let counter = match why {
        NotAdmitted::Malformed(reject) => &mut stats.malformed[reject.index()],
        NotAdmitted::OtherName => &mut stats.other_name,
        NotAdmitted::Network | NotAdmitted::HostName | NotAdmitted::Sender => &mut stats.not_allowed,
        NotAdmitted::FleetFull => &mut stats.fleet_full,
        NotAdmitted::TooFast => &mut stats.too_fast,
    };
    *counter += 1;
}
