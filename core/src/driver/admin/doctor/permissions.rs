//! Finds the commands and keys that this client's user may not use, without changing data and without the `ACL` command.
//!
//! Redis 7 and Valkey answer `redis.acl_check_cmd` in a script. Otherwise each command is sent in a form that has no
//! effect, which works because the server checks permissions before it checks the arguments.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::settings::is_embedded;
use super::text::shell_word;
use crate::config::Credentials;
use crate::diagnostic::Level;
use crate::driver::admin::scope::{is_outage, join_all, refusal};
use crate::driver::admin::{Broker, BrokerSnapshot, Snapshot, TopicKind, parse, word, words};
use crate::options::{CredentialsSource, Options};
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;

/// What a command or a key pattern is needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Topics,
    Lists,
    Administration,
}

/// Commands with `KEY` in place of a key that does not exist. Those that would create it have an invalid argument.
const COMMANDS: [(Purpose, &str); 3] = [
    (
        Purpose::Topics,
        "TIME, GET KEY, SET KEY v XX, PTTL KEY, TYPE KEY, EXISTS KEY, PERSIST KEY, PEXPIRE KEY 1, EVAL return 0, \
         EVALSHA 0 0, HGET KEY f, HMGET KEY f, HSET KEY f v f, HSETNX KEY f v, HDEL KEY f, HGETALL KEY, HLEN KEY, HVALS KEY, \
         ZADD KEY XX 0 m, ZCARD KEY, ZRANGE KEY 0 0, ZRANGEBYSCORE KEY 0 0, ZRANK KEY m, ZREM KEY m, ZSCORE KEY m, \
         XADD KEY NOMKSTREAM * f v, XACK KEY g 0-1, XREAD STREAMS KEY 0, XREADGROUP GROUP g c STREAMS KEY >, XRANGE KEY - +, \
         XPENDING KEY g, XCLAIM KEY g c 0 0-1, XGROUP CREATE KEY g 0, XINFO GROUPS KEY, XDEL KEY 0-1, XTRIM KEY MAXLEN 0, \
         XLEN KEY",
    ),
    (
        Purpose::Lists,
        "BLMOVE KEY KEY LEFT LEFT -1, LMOVE KEY KEY LEFT LEFT, LPUSH KEY v, RPUSH KEY v, BRPOP KEY -1, RPOP KEY, \
         BLPOP KEY -1, LPOP KEY, LINDEX KEY 0, LLEN KEY, LRANGE KEY 0 0, LREM KEY 0 v",
    ),
    (Purpose::Administration, "SCAN 0 COUNT 1, DEL KEY, UNLINK KEY, XREVRANGE KEY + -, ZREVRANGE KEY 0 0"),
];
/// These have no form without an effect, so they are never sent.
const SCRIPT_ONLY: [&str; 3] = ["HSETNX", "LPUSH", "RPUSH"];
/// A user without any of these is meant for monitoring.
const WRITES: [&str; 4] = ["XADD", "XREADGROUP", "XACK", "HSET"];

/// The key prefixes. A probe appends [`PROBE`].
const PREFIXES: [(Purpose, &str); 6] = [
    (Purpose::Topics, "streaming:mq:"),
    (Purpose::Topics, "stream:topic:"),
    (Purpose::Lists, "stream:broadcast:"),
    (Purpose::Lists, "imq:"),
    (Purpose::Lists, "req:"),
    (Purpose::Lists, "chan:"),
];
/// No topic, service or queue can have this name.
const PROBE: &str = "@doctor";
/// A key counts as allowed if one of these is.
const KEY_READS: [&str; 3] = ["EXISTS KEY", "GET KEY", "XLEN KEY"];

/// What the user may not use on one broker.
#[derive(Debug, Default)]
pub(super) struct Access {
    commands: Vec<(Purpose, &'static str)>,
    prefixes: Vec<(Purpose, &'static str)>,
}

/// The ACL user of all brokers. `None` if their URLs name different users, or a callback names the user.
pub(super) fn configured_user(options: &Options) -> Option<String> {
    let config = options.config();
    let fleet = match &options.settings().connection.credentials {
        None => config.credentials.clone(),
        Some(CredentialsSource::File { user, .. }) => {
            Some(Credentials { user: user.clone(), password: String::new() }.into())
        }
        Some(_) => return None,
    };
    let fleet = fleet.as_ref();
    let own = |broker| options.settings().access.get(broker).cloned().unwrap_or_default().credentials(fleet);
    let logins = config.brokers.iter().map(own).chain(options.finds_brokers().then(|| fleet.cloned()));
    let user = |name: Option<&str>| String::from(name.filter(|name| !name.is_empty()).unwrap_or("default"));
    let mut users: BTreeSet<String> =
        logins.map(|login| user(login.as_ref().map(|login| login.user.as_str()))).collect();
    users.pop_first().filter(|_| users.is_empty())
}

/// `None` if the broker stopped answering.
pub(super) async fn probe(broker: &Broker) -> Option<Access> {
    let reads = PREFIXES.iter().flat_map(|(_, prefix)| KEY_READS.map(|read| (read, *prefix)));
    let allowed = are_allowed(broker, &reads.collect::<Vec<_>>()).await?;
    let (mut access, mut usable) = (Access::default(), None);
    for (prefix, reads) in PREFIXES.into_iter().zip(allowed.chunks(KEY_READS.len())) {
        if reads.contains(&true) {
            usable.get_or_insert(prefix.1);
        } else {
            access.prefixes.push(prefix);
        }
    }
    // Without a usable key, every command would seem to be denied.
    let Some(prefix) = usable else { return Some(access) };
    let commands = || COMMANDS.into_iter().flat_map(|(purpose, all)| all.split(", ").map(move |line| (purpose, line)));
    let allowed = are_allowed(broker, &commands().map(|(_, line)| (line, prefix)).collect::<Vec<_>>()).await?;
    let denied = commands().zip(allowed).filter(|(_, is_allowed)| !is_allowed);
    access.commands = denied.map(|((purpose, line), _)| (purpose, name(line))).collect();
    Some(access)
}

/// Tests each command line with a key that has the given prefix.
async fn are_allowed(broker: &Broker, lines: &[(&'static str, &str)]) -> Option<Vec<bool>> {
    let namespace = broker.admin.client.namespace().map_or_else(String::new, |name| format!("{name}:"));
    // The client adds the namespace to the keys of a command, but not to the arguments of a script.
    let args = lines.iter().map(|(line, prefix)| word(line.replace("KEY", &format!("{namespace}{prefix}{PROBE}"))));
    let flags = |reply: &Reply| reply.view().items()?.map(|flag| Some(flag.as_int()? == 1)).collect::<Option<Vec<_>>>();
    match broker.read(Lua::CheckAcl.call(&[], args), flags).await {
        Ok(allowed) if allowed.len() == lines.len() => return Some(allowed),
        Err(error) if is_outage(&error) => return None,
        _ => {}
    }
    let send = async |(line, prefix): &(&str, &str)| {
        if SCRIPT_ONLY.contains(&name(line)) {
            return Some(true);
        }
        let line = line.replace("KEY", &format!("{prefix}{PROBE}"));
        match broker.read(words(line.split(' ')), parse::any).await {
            Ok(()) => Some(true),
            Err(error) => {
                refusal(&error).map(|class| !matches!(class, ErrorClass::NoPerm | ErrorClass::UnknownCommand))
            }
        }
    };
    join_all(lines.iter().map(send).collect()).await.into_iter().collect()
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap_or(line)
}

pub(super) fn check(
    snapshot: &Snapshot,
    broker: &BrokerSnapshot,
    access: Option<&Access>,
    user: Option<&str>,
    namespace: Option<&str>,
) -> Vec<Finding> {
    if is_embedded(broker) {
        return Vec::new();
    }
    let Some(access) = access else {
        return [Finding::skipped("permissions", "the broker did not answer in time", "check again")].into();
    };
    let acl = Acl { user: user.map_or_else(|| "USER".into(), shell_word), namespace };
    let is_denied = |command: &str| access.commands.iter().any(|(_, denied)| *denied == command);
    let uses_lists = snapshot.topics.iter().any(|topic| topic.kind != TopicKind::Topic);
    let is_read_only = WRITES.into_iter().all(is_denied);
    let effects = [
        (Purpose::Topics, if is_read_only { Level::Warn } else { Level::Error }, "topics need"),
        (Purpose::Lists, if uses_lists { Level::Warn } else { Level::Info }, "broadcasts, list queues or calls need"),
        (Purpose::Administration, Level::Warn, "administration needs"),
    ];
    let mut findings: Vec<Finding> = effects
        .into_iter()
        .filter_map(|(purpose, level, effect)| acl.missing(access, purpose, level, effect))
        .collect();
    if broker.denied.contains("CLIENT LIST") {
        let cause = "the broker denies CLIENT LIST, so a consumer counts as running for 30 s after its last read";
        findings.push(Finding::skipped("which consumers are connected", cause, acl.hint(&["+client|list".into()])));
    }
    let mut others = broker.denied.iter().map(String::as_str);
    if let Some(command) = others.find(|line| !matches!(*line, "INFO" | "CLIENT LIST") && !is_denied(name(line))) {
        let cause = format!("the broker refused {command} on some keys");
        findings.push(Finding::skipped("all topics", &cause, "run `ACL LOG` on the broker to see the keys"));
    }
    findings
}

struct Acl<'a> {
    user: String,
    namespace: Option<&'a str>,
}

impl Acl<'_> {
    fn missing(&self, access: &Access, purpose: Purpose, level: Level, effect: &str) -> Option<Finding> {
        let of = |denied: &[(Purpose, &'static str)]| -> Vec<&str> {
            denied.iter().filter(|(of, _)| *of == purpose).map(|(_, name)| *name).collect()
        };
        let namespace = self.namespace.map_or_else(String::new, |name| format!("{name}:"));
        let commands = of(&access.commands);
        let patterns: Vec<String> = of(&access.prefixes).iter().map(|prefix| format!("{namespace}{prefix}*")).collect();
        let denied = match (commands.join(", "), patterns.join(", ")) {
            (commands, keys) if commands.is_empty() && keys.is_empty() => return None,
            (commands, keys) if keys.is_empty() => format!("run {commands}"),
            (commands, keys) if commands.is_empty() => format!("use the keys {keys}"),
            (commands, keys) => format!("run {commands} or use the keys {keys}"),
        };
        let rules = commands.iter().map(|command| format!("+{}", command.to_ascii_lowercase()));
        let rules: Vec<String> = rules.chain(patterns.iter().map(|pattern| format!("~{pattern}"))).collect();
        let other_keys = if patterns.is_empty() { "" } else { ", or set the namespace that the ACL allows" };
        let message = format!("user {} may not {denied}, which {effect}", self.user);
        Some(Finding::new(level, "missing_permission", message, self.hint(&rules) + other_keys))
    }

    fn hint(&self, rules: &[String]) -> String {
        let is_plain = |rule: &str| rule.chars().all(|c| c.is_ascii_alphabetic() || c == '+');
        let rules: Vec<String> =
            rules.iter().map(|rule| if is_plain(rule) { rule.clone() } else { shell_word(rule) }).collect();
        format!("as an administrator, run `ACL SETUSER {} {}` on the broker", self.user, rules.join(" "))
    }
}
