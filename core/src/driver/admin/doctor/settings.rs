//! Checks one server's eviction policy, persistence, memory and connection limit.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::text::{self, Commands, bytes, count};
use crate::diagnostic::Level;
use crate::driver::admin::{BrokerSnapshot, BrokerState, Snapshot, TopicKind};

/// The share of `maxmemory` or `maxclients` from which a broker is nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Connection buffers count as used memory, so a server that refuses messages can show slightly less than its limit.
const FULL_PERCENT: u64 = 98;

pub(super) const SAVE_HINT: &str =
    "read the server's log, and free disk space or fix the permissions of its data directory; then run `BGSAVE` on it";

/// The values of `CONFIG GET`, by parameter. Empty if the command is denied.
pub(super) type Settings = BTreeMap<&'static str, String>;

/// How close a broker is to `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    None,
    NearlyFull,
    Full,
}

impl Pressure {
    pub(super) fn of(broker: &BrokerSnapshot) -> Self {
        match broker.used_memory.zip(broker.max_memory).map(|(used, max)| percent(used, max)) {
            _ if broker.state == BrokerState::Full => Self::Full,
            Some(FULL_PERCENT..) => Self::Full,
            Some(NEARLY_FULL_PERCENT..) => Self::NearlyFull,
            _ => Self::None,
        }
    }
}

/// Whether this is a broker of `flota dev`, which has no settings or users to check.
pub(super) fn is_embedded(broker: &BrokerSnapshot) -> bool {
    broker.info.contains_key("flota_embedded")
}

/// The parameters that the checks need because `INFO` does not give them.
pub(super) fn needed(broker: &BrokerSnapshot) -> &'static [&'static str] {
    match broker.info.get("aof_enabled").map(String::as_str) {
        None => &["maxmemory-policy", "appendonly", "save"],
        Some("0") => &["save"],
        Some(_) => &[],
    }
}

pub(super) fn check(
    snapshot: &Snapshot,
    broker: &BrokerSnapshot,
    settings: Option<&Settings>,
    commands: &Commands,
) -> Vec<Finding> {
    let mut findings: Vec<Finding> = memory(snapshot, broker, commands).into_iter().collect();
    if is_embedded(broker) {
        return findings;
    }
    let setting = |name| settings.and_then(|settings| settings.get(name)).map(String::as_str);
    let policy = field(broker, "maxmemory_policy").or(setting("maxmemory-policy"));
    let has_aof = field(broker, "aof_enabled").or(setting("appendonly")).map(|value| matches!(value, "1" | "yes"));
    findings.extend(policy.and_then(|policy| eviction(broker, policy)));
    findings.extend((has_aof == Some(false)).then(|| no_aof(setting("save"))));
    findings.extend([failing_writes(broker), no_limit(broker), connections(broker)].into_iter().flatten());
    let checks = [
        (policy.is_none(), "the eviction policy"),
        (field(broker, "aof_enabled").is_none(), if has_aof.is_none() { "persistence" } else { "failed saves" }),
        (broker.used_memory.is_none(), "memory"),
        (number(broker, "connected_clients").and(number(broker, "maxclients")).is_none(), "connections"),
    ];
    let skipped: Vec<&str> = checks.into_iter().filter_map(|(is_skipped, check)| is_skipped.then_some(check)).collect();
    if !skipped.is_empty() {
        let cause = if broker.denied.contains("INFO") { "the broker denies INFO" } else { "INFO gave no figures" };
        let hint = "allow `+info` in the user's ACL, or check in the provider's console that maxmemory-policy is \
                    noeviction and persistence is on";
        findings.push(Finding::skipped(&skipped.join(", "), cause, hint));
    }
    findings
}

/// The settings that would harm after a replica's promotion. Until then it ignores its memory limit.
pub(super) fn check_replica(replica: &BrokerSnapshot) -> Vec<Finding> {
    let findings = [
        field(replica, "maxmemory_policy").and_then(|policy| eviction(replica, policy)),
        (field(replica, "aof_enabled") == Some("0")).then(|| no_aof(None)),
        failing_writes(replica),
        no_limit(replica),
    ];
    let for_replica = |it: Finding| {
        Finding::new(it.level(), it.code(), format!("after this replica's promotion, {}", it.message()), it.hint())
    };
    findings.into_iter().flatten().map(for_replica).collect()
}

fn eviction(broker: &BrokerSnapshot, policy: &str) -> Option<Finding> {
    if policy == "noeviction" {
        return None;
    }
    let effect = if policy.starts_with("volatile-") {
        "keys with an expiry, such as leases, replies and deduplication keys"
    } else {
        "whole streams with their messages"
    };
    let evicted = number(broker, "evicted_keys").filter(|keys| *keys > 0);
    let evicted = evicted.map_or_else(String::new, |keys| format!("; it has already evicted {}", count(keys, "key")));
    let message = format!("maxmemory-policy is {}: a full server deletes {effect}{evicted}", text::name(policy));
    Some(Finding::new(Level::Error, "eviction_policy", message, config_hint("maxmemory-policy noeviction")))
}

fn no_aof(save: Option<&str>) -> Finding {
    let message = match save {
        Some("") => "the server has no persistence: a restart loses every message on it",
        _ => "the server has no append-only file: a crash loses every message since its last snapshot",
    };
    Finding::new(Level::Warn, "no_persistence", message, config_hint("appendonly yes"))
}

fn failing_writes(broker: &BrokerSnapshot) -> Option<Finding> {
    let statuses = [
        ("aof_last_write_status", "write to the append-only file"),
        ("aof_last_bgrewrite_status", "rewrite of the append-only file"),
        ("rdb_last_bgsave_status", "snapshot"),
    ];
    let (name, failed) = statuses.into_iter().find(|(name, _)| field(broker, name) == Some("err"))?;
    let message = format!("the server's last {failed} failed ({name}:err), so a restart can lose messages");
    let hint = if name.starts_with("aof") { SAVE_HINT.replace("BGSAVE", "BGREWRITEAOF") } else { SAVE_HINT.into() };
    Some(Finding::new(Level::Error, "persistence_failing", message, hint))
}

fn no_limit(broker: &BrokerSnapshot) -> Option<Finding> {
    (broker.used_memory.is_some() && broker.max_memory.is_none()).then(|| {
        let message = "maxmemory is not set: a backlog can grow until the operating system kills the server";
        let needed = broker.used_memory.unwrap_or(0).saturating_mul(2);
        let size = mebibytes(needed.max(number(broker, "total_system_memory").map_or(1 << 30, |total| total / 2)));
        let hint = config_hint(&format!("maxmemory {size}")) + "; in a container, use half of its memory limit instead";
        Finding::new(Level::Warn, "memory_unlimited", message, hint)
    })
}

fn memory(snapshot: &Snapshot, broker: &BrokerSnapshot, commands: &Commands) -> Option<Finding> {
    let (level, code, state) = match Pressure::of(broker) {
        Pressure::None => return None,
        Pressure::NearlyFull => (Level::Warn, "memory_nearly_full", "memory is nearly full"),
        Pressure::Full => (Level::Error, "memory_full", "memory is full, so the broker refuses new messages"),
    };
    let usage = broker.used_memory.zip(broker.max_memory).map_or_else(String::new, |(used, max)| {
        format!(": {} of {} used ({}%)", bytes(used), bytes(max), percent(used, max))
    });
    let stored = snapshot.topics.iter().filter_map(|topic| {
        let counts = topic.shards.iter().find(|shard| shard.broker == broker.address)?.counts;
        Some((counts.length.saturating_add(counts.dead).saturating_add(counts.scheduled), topic))
    });
    let more_room = match broker.used_memory.max(broker.max_memory) {
        Some(size) => {
            let size = mebibytes(size.saturating_mul(2));
            format!(
                "run `CONFIG SET maxmemory {size}` if the host has that memory (with the broker image, set IMQ_MAXMEMORY \
                 or the chart's maxmemory instead)"
            )
        }
        None => "raise maxmemory".into(),
    } + ", or add a broker";
    let prefix = format!("--prefix={}", snapshot.queue_prefix);
    let show =
        |kind, name| commands.flota("topics", &[name], (kind == TopicKind::Queue).then_some(&*prefix).as_slice());
    let (largest, hint) = match stored.filter(|(messages, _)| *messages > 0).max_by_key(|(messages, _)| *messages) {
        Some((messages, topic)) => (
            format!("; {} has the most messages there ({messages})", text::topic(topic)),
            format!("let consumers catch up (see {}), {more_room}", show(topic.kind, &topic.name)),
        ),
        None => (String::new(), format!("find the keys that use it with `redis-cli --memkeys`, {more_room}")),
    };
    Some(Finding::new(level, code, format!("{state}{usage}{largest}"), hint))
}

fn connections(broker: &BrokerSnapshot) -> Option<Finding> {
    let (open, limit) = (number(broker, "connected_clients")?, number(broker, "maxclients")?);
    (percent(open, limit) >= NEARLY_FULL_PERCENT).then(|| {
        let message = format!("{open} of {limit} connections are in use: at the limit, new services cannot connect");
        let hint = config_hint(&format!("maxclients {}", limit.saturating_mul(2)))
            + "; its limit on open files (`ulimit -n`) must be at least 32 higher. Or use fewer processes and \
               subscriptions: each connects to every broker, so adding brokers does not help";
        Finding::new(Level::Warn, "connections_nearly_full", message, hint)
    })
}

/// A size as `CONFIG SET` takes it, rounded up.
fn mebibytes(bytes: u64) -> String {
    format!("{}mb", bytes.div_ceil(1 << 20))
}

pub(super) fn config_hint(setting: &str) -> String {
    format!(
        "run `CONFIG SET {setting}` on the broker, and put the setting in its configuration file (the broker image allows only the file)"
    )
}

pub(super) fn field<'a>(broker: &'a BrokerSnapshot, name: &str) -> Option<&'a str> {
    broker.info.get(name).map(String::as_str)
}

pub(super) fn number(broker: &BrokerSnapshot, name: &str) -> Option<u64> {
    field(broker, name)?.parse().ok()
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}
