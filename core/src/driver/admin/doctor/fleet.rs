//! Checks that compare brokers: clocks, latency and store ids.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::Finding;
use super::text::{Commands, duration};
use crate::diagnostic::Level;
use crate::driver::admin::{BrokerSnapshot, Snapshot};
use crate::key;

/// Synchronized clocks differ by far less.
const SKEW_MS: u64 = 1_000;
/// Beyond this skew, signed announcements are refused.
const SEVERE_SKEW_MS: u64 = 30_000;
const CLOCK_HINT: &str =
    "synchronize the clocks with NTP; `timedatectl` or `chronyc tracking` shows the state of a host";

/// A broker is slow if it takes this long and [`SLOW_FACTOR`] times as long as the fastest.
const SLOWER_THAN_PEERS: Duration = Duration::from_millis(50);
const SLOW_FACTOR: u32 = 4;
/// A broker that takes this long is slow even if the others are too.
const SLOW: Duration = Duration::from_millis(250);

pub(super) fn check(snapshot: &Snapshot, commands: &Commands) -> Vec<Finding> {
    let read: Vec<&BrokerSnapshot> = snapshot.brokers.iter().filter(|broker| broker.state.was_read()).collect();
    [clocks(&read), latencies(&read, commands), store_ids(&read, commands)].concat()
}

fn clocks(brokers: &[&BrokerSnapshot]) -> Vec<Finding> {
    let offsets: Vec<_> = brokers.iter().filter_map(|broker| Some((broker.clock_offset_ms?, *broker))).collect();
    let by_offset = |(offset, _): &&(i64, &BrokerSnapshot)| *offset;
    let (Some(&(earliest, behind)), Some(&(latest, ahead))) =
        (offsets.iter().min_by_key(by_offset), offsets.iter().max_by_key(by_offset))
    else {
        return Vec::new();
    };
    // An offset is only as exact as the round trip that measured it.
    let error_ms = |broker: &BrokerSnapshot| broker.latency.map_or(0, millis);
    let is_off = |(offset, broker): &&(i64, &BrokerSnapshot)| offset.unsigned_abs() > SKEW_MS + error_ms(broker);
    let brokers_agree = latest.abs_diff(earliest) <= SKEW_MS + error_ms(ahead) + error_ms(behind);
    let off: Vec<_> = offsets.iter().filter(is_off).collect();
    if brokers_agree && off.len() == offsets.len() && off.len() > 1 {
        return [skew("this host's clock", latest.saturating_neg(), "the brokers' clocks")].into();
    }
    if !brokers_agree && off.is_empty() {
        let other = format!("that of {}", behind.address);
        return [skew("the broker's clock", latest.saturating_sub(earliest), &other).on(ahead)].into();
    }
    off.into_iter().map(|(offset, broker)| skew("the broker's clock", *offset, "this host's").on(broker)).collect()
}

fn skew(clock: &str, offset_ms: i64, other: &str) -> Finding {
    let (size, direction) = (duration(offset_ms.unsigned_abs()), if offset_ms > 0 { "ahead of" } else { "behind" });
    let (level, effect) = if offset_ms.unsigned_abs() >= SEVERE_SKEW_MS {
        (Level::Error, ", and signed announcements are refused")
    } else {
        (Level::Warn, "")
    };
    let message =
        format!("{clock} is {size} {direction} {other}: messages scheduled for a time fire early or late{effect}");
    Finding::new(level, "clock_skew", message, CLOCK_HINT)
}

fn latencies(brokers: &[&BrokerSnapshot], commands: &Commands) -> Vec<Finding> {
    let Some(fastest) = brokers.iter().filter_map(|broker| broker.latency).min() else { return Vec::new() };
    let slow = |broker: &&BrokerSnapshot| {
        let latency = broker.latency?;
        let comparison = if latency >= SLOWER_THAN_PEERS.max(fastest.saturating_mul(SLOW_FACTOR)) {
            format!(", and the fastest broker in {}", duration(millis(fastest).max(1)))
        } else if latency >= SLOW {
            String::new()
        } else {
            return None;
        };
        let message = format!("the broker answers in {}{comparison}", duration(millis(latency)));
        let drain = commands.flota("drain", &[&broker.address.to_string()], &[]);
        let hint =
            format!("check its CPU, disk and network path, and run `SLOWLOG GET` on it; to retire it, run {drain}");
        Some(Finding::new(Level::Warn, "broker_slow", message, hint).on(broker))
    };
    brokers.iter().filter_map(slow).collect()
}

/// Reports each server that has the store id of a server that has run longer, which is the one that clients prefer.
fn store_ids(brokers: &[&BrokerSnapshot], commands: &Commands) -> Vec<Finding> {
    let mut stores: BTreeMap<&str, Vec<&BrokerSnapshot>> = BTreeMap::new();
    for broker in brokers {
        broker.store_id.iter().filter(|id| !id.is_empty()).for_each(|id| stores.entry(id).or_default().push(broker));
    }
    let mut findings = Vec::new();
    for mut servers in stores.into_values() {
        let uptime = |broker: &BrokerSnapshot| broker.info.get("uptime_in_seconds")?.parse::<u64>().ok();
        servers.sort_by_key(|broker| (core::cmp::Reverse(uptime(broker)), &broker.address));
        let Some((original, others)) = servers.split_first() else { continue };
        // Two addresses of one process are about to be merged.
        let run_id = original.info.get("run_id");
        for clone in others.iter().filter(|other| run_id.is_none() || other.info.get("run_id") != run_id) {
            let message = format!(
                "the broker has the same store id as {} (a cloned disk, or an old primary after a failover): clients send \
                 to only one of them, and copied messages are handled twice",
                original.address
            );
            let hint = format!(
                "after a failover, wait until Sentinel has demoted the old primary; otherwise run `DEL {}` on this \
                 broker to use both, or retire it with {}",
                commands.key(key::STORE),
                commands.flota("drain", &[&clone.address.to_string()], &[])
            );
            findings.push(Finding::new(Level::Error, "duplicate_store", message, hint).on(clone));
        }
    }
    findings
}

fn millis(time: Duration) -> u64 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).into()
}
