//! Checks that brokers exist and can be read.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Finding;
use super::settings::SAVE_HINT;
use super::text::{Commands, count, duration};
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, Level, SignatureRefusals, remedy};
use crate::driver::admin::roster::WITHOUT_DATA;
use crate::driver::admin::{BrokerSnapshot, BrokerState, RosterEntry, Snapshot};
use crate::driver::client::BrokerInfo;
use crate::output::UnreadyReason;
use crate::reply::ErrorClass;

/// The longest interval between two announcements.
const REFUSAL_MS: u64 = 60_000;
const FROZEN_HINT: &str = "check whether the server is frozen, swapping or running a slow script, and the network path to \
                           it; restart it with its data if it stays silent";

pub(super) fn check(snapshot: &Snapshot, fleet: &[BrokerInfo], commands: &Commands) -> Vec<Finding> {
    let mut findings: Vec<Finding> = no_broker(snapshot, commands).into_iter().collect();
    for broker in &snapshot.brokers {
        let member = fleet.iter().find(|member| member.id == broker.id);
        let found = match broker.state {
            BrokerState::Unavailable if is_denied(broker) => [denied(broker)].into(),
            BrokerState::Unavailable if broker.is_retired => [retired()].into(),
            BrokerState::Unavailable => unavailable(broker, member),
            BrokerState::Vanished => [vanished(broker, snapshot.taken_ms, commands)].into(),
            BrokerState::Draining if broker.cause.is_some() => withdrawn(broker).into_iter().collect(),
            BrokerState::Draining => [draining(broker, commands)].into(),
            BrokerState::Ready | BrokerState::Full => continue,
        };
        findings.extend(found.into_iter().map(|finding| finding.on(broker)));
    }
    findings
}

/// Reports the members of the roster that the fixed list `listed` leaves out. That may be on purpose, unless the list is one DNS
/// name for several servers.
pub(super) fn unlisted(snapshot: &Snapshot, listed: &[Endpoint], commands: &Commands) -> Vec<Finding> {
    let names_fleet =
        matches!(listed, [name @ Endpoint::Name(..)] if snapshot.brokers.iter().all(|it| it.address != *name));
    let finding = |entry: &RosterEntry| {
        let held = match entry.unprocessed {
            0 => "may hold messages".into(),
            left => format!("held {} at its last count", count(left, "unprocessed message")),
        };
        let message = format!("the broker is in the roster and {held}, but is not among the given brokers");
        let remove = commands.flota("roster remove", &[&entry.address.to_string()], &[]);
        let hint = format!(
            "if it belongs to this fleet, start it again or list it; --bootstrap checks every member. If it is gone for \
                 good, or this fleet is a restored copy of its fleet, run {remove}"
        );
        Finding::new(if names_fleet { Level::Error } else { Level::Warn }, "broker_vanished", message, hint)
            .on(&BrokerSnapshot::at(entry.address.clone()))
    };
    snapshot.unlisted.iter().map(finding).collect()
}

/// Whether the broker answers, but refused a command that the snapshot needs.
pub(super) fn is_denied(broker: &BrokerSnapshot) -> bool {
    let class = broker.cause.as_deref().map(ErrorClass::of);
    broker.state == BrokerState::Unavailable && matches!(class, Some(ErrorClass::NoPerm | ErrorClass::UnknownCommand))
}

/// Whether the broker can be probed.
pub(super) fn answers(broker: &BrokerSnapshot) -> bool {
    broker.state.was_read() || is_denied(broker)
}

/// Whether the connection failed at the broker's `maxclients`, or at this process's limit on file descriptors.
fn is_at_a_limit(broker: &BrokerSnapshot) -> bool {
    broker
        .cause
        .as_deref()
        .is_some_and(|cause| remedy::is_maxclients(cause) || remedy::for_descriptors(cause).is_some())
}

fn no_broker(snapshot: &Snapshot, commands: &Commands) -> Option<Finding> {
    let mut read = snapshot.brokers.iter().filter(|broker| answers(broker)).peekable();
    let (message, hint) = if snapshot.brokers.is_empty() {
        let watch = commands.flota("watch", &[], &[]);
        ("no broker was found", format!("check the broker addresses, or the announcers and the firewall with {watch}"))
    } else if snapshot.brokers.iter().any(is_at_a_limit) {
        // Services that are connected may still use that broker.
        return None;
    } else if read.peek().is_none() {
        ("no broker is available, so no message can be sent or consumed", "bring a broker back, or add one".into())
    } else if read.all(|broker| broker.state == BrokerState::Draining) {
        let marked = snapshot.brokers.iter().find(|it| it.state == BrokerState::Draining && it.cause.is_none());
        let cancel =
            marked.map(|it| format!("run {}", commands.flota("drain", &[&it.address.to_string()], &["--cancel"])));
        let hint = format!("add a broker, or {}", cancel.as_deref().unwrap_or("start the announcers again"));
        ("every available broker is draining or withdrawn, so no message can be sent", hint)
    } else {
        return None;
    };
    Some(Finding::new(Level::Error, "no_broker", message, hint))
}

fn unavailable(broker: &BrokerSnapshot, member: Option<&BrokerInfo>) -> Vec<Finding> {
    let unready = member.and_then(|member| member.unready.as_ref());
    let cause = broker.cause.as_deref().unwrap_or("no reply");
    if let Some(hint) = remedy::for_descriptors(cause) {
        let message = format!("cannot check the broker ({cause})");
        return [Finding::new(Level::Error, remedy::OUT_OF_DESCRIPTORS, message, hint)].into();
    }
    let waiting = match (broker.read_ms, broker.counts.unprocessed) {
        _ if remedy::is_maxclients(cause) => "it has reached maxclients, so only connected services can use it".into(),
        (Some(_), 0) => "it was empty when it was last read".into(),
        (Some(_), messages) => format!("{} cannot be consumed until it returns", count(messages, "message")),
        (None, _) => String::from("its messages cannot be consumed until it returns"),
    };
    let hint = match unready {
        Some(why) if !matches!(why.reason, UnreadyReason::Timeout | UnreadyReason::Oom | UnreadyReason::Draining) => {
            remedy::for_connection(why)
        }
        _ => FROZEN_HINT,
    };
    let message = format!("the broker is unavailable ({cause}); {waiting}");
    let mut findings = alloc::vec![Finding::new(Level::Error, "broker_unavailable", message, hint)];
    // These two causes keep the client from connecting, so their own checks cannot see them.
    let detail = unready.map_or(cause, |why| &why.detail);
    if detail.contains("MISCONF") {
        let message = "the server cannot write to its disk, and refuses all writes";
        findings.push(Finding::new(Level::Error, "persistence_failing", message, SAVE_HINT));
    }
    if detail.contains("the server's certificate expired") {
        let message = "the broker's certificate has expired, so new connections fail";
        findings.push(Finding::new(Level::Error, "certificate_expiry", message, super::certificates::BROKER_HINT));
    }
    findings
}

fn denied(broker: &BrokerSnapshot) -> Finding {
    let message = format!("cannot read the broker's topics: {}", broker.cause.as_deref().unwrap_or_default());
    let hint = "allow the command and its keys in the user's ACL, or set the namespace that the ACL allows";
    Finding::new(Level::Error, "missing_permission", message, hint)
}

fn retired() -> Finding {
    let message = "the broker was drained, and has stopped";
    Finding::new(Level::Info, "broker_draining", message, "remove it from the broker lists within an hour")
}

fn vanished(broker: &BrokerSnapshot, now_ms: u64, commands: &Commands) -> Finding {
    let (cause, address) = (broker.cause.as_deref().unwrap_or("it left the fleet"), broker.address.to_string());
    let age = duration(now_ms.saturating_sub(broker.read_ms.unwrap_or(now_ms)));
    let (level, message) = match broker.counts.unprocessed {
        0 => {
            (Level::Warn, format!("the broker vanished, and may have received messages after its last count {age} ago"))
        }
        left => (
            Level::Error,
            format!("the broker vanished with {}, counted {age} ago", count(left, "unprocessed message")),
        ),
    };
    let forget = match broker.is_in_roster {
        true => format!("run {}", commands.flota("roster remove", &[&address], &[])),
        false => "dismiss it on the dashboard".into(),
    };
    let hint = if cause.starts_with(WITHOUT_DATA) {
        format!(
            "send the lost messages again, or restore a backup on a new broker. Then {forget}, which keeps the running server"
        )
    } else {
        format!(
            "if it belongs to this fleet, start the server with its data and its announcer; {} shows its error. If it is gone \
             for good, send its messages again and {forget}. If this fleet is a restored copy of another, only remove it",
            commands.doctor_on(&address)
        )
    };
    Finding::new(level, "broker_vanished", format!("{message} ({cause})"), hint)
}

/// Services that start later will not find the broker, and neither will another doctor.
fn withdrawn(broker: &BrokerSnapshot) -> Option<Finding> {
    let left = Some(broker.counts.unprocessed).filter(|left| *left > 0)?;
    let message = format!(
        "the broker is no longer announced, and has {}, which only consumers that are still connected can read",
        count(left, "unprocessed message")
    );
    Some(Finding::new(Level::Error, "broker_vanished", message, "start its announcer again"))
}

fn draining(broker: &BrokerSnapshot, commands: &Commands) -> Finding {
    let address = broker.address.to_string();
    let message = match broker.counts.unprocessed {
        0 => "the broker is draining, and is empty".into(),
        left => format!("the broker is draining, with {} left", count(left, "unprocessed message")),
    };
    let (finish, cancel) =
        (commands.flota("drain", &[&address], &[]), commands.flota("drain", &[&address], &["--cancel"]));
    let hint =
        format!("stop it once {finish} has finished in each of its namespaces, or return it to service with {cancel}");
    Finding::new(Level::Info, "broker_draining", message, hint)
}

pub(super) fn missing(snapshot: &Snapshot, expected: usize) -> Option<Finding> {
    let found = snapshot.brokers.iter().filter(|broker| broker.state != BrokerState::Vanished).count();
    let plural = if expected == 1 { "" } else { "s" };
    let message = format!(
        "found {found} of {expected} expected broker{plural}: a missing broker is frozen, stopped or not announced, and \
         its messages cannot be consumed"
    );
    let hint = "pass the missing broker's address to --broker to see its error, and check its announcer's log";
    (found < expected).then(|| Finding::new(Level::Error, "brokers_missing", message, hint))
}

/// When the number of refused announcements last rose, so that a corrected key ends the finding.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<usize, (u64, u64)>);

impl Refusals {
    pub(super) fn check(&mut self, refusals: &[SignatureRefusals], now_ms: u64) -> Vec<Finding> {
        let recent = refusals.iter().filter(|refused| {
            let last = self.0.entry(refused.fault() as usize).or_default();
            if last.0 != refused.count() {
                *last = (refused.count(), now_ms);
            }
            now_ms.abs_diff(last.1) < REFUSAL_MS
        });
        let finding = |refused: Diagnostic| {
            let hint = refused.remedy().unwrap_or("see `flota watch`");
            Finding::new(Level::Warn, "announcement_refused", refused.message(), hint)
        };
        recent.map(SignatureRefusals::diagnostic).map(finding).collect()
    }
}
