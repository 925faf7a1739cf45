//! Formats the figures, names and commands in findings.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::driver::admin::{TopicKind, TopicSnapshot};
use crate::name::is_name;
pub(super) use crate::text::shell_word;

/// The most characters of a name or a reason that a finding repeats.
const MAX_QUOTED: usize = 200;

/// Builds the `flota` commands that hints suggest.
#[derive(Clone, Debug)]
pub(super) struct Commands {
    /// Without it, a pasted command could change a topic of the same name outside the namespace.
    namespace: Option<String>,
    /// The flags that select the fleet.
    flags: Vec<String>,
}

impl Commands {
    pub(super) fn new(namespace: Option<&str>) -> Self {
        Self { namespace: namespace.map(String::from), flags: Vec::new() }
    }

    pub(super) fn with_flags(self, flags: Vec<String>) -> Self {
        Self { flags, ..self }
    }

    /// A key with its namespace, for a command that is run on the server.
    pub(super) fn key(&self, key: &str) -> String {
        shell_word(&self.namespace.as_ref().map_or_else(|| key.into(), |namespace| format!("{namespace}:{key}")))
    }

    /// `flota doctor` for one server, in backticks.
    pub(super) fn doctor_on(&self, address: &str) -> String {
        let finds_brokers = |flag: &String| ["--broker", "--discover"].iter().any(|name| flag.starts_with(name));
        let flags = self.flags.iter().filter(|flag| !finds_brokers(flag)).cloned().collect();
        Self { flags, ..self.clone() }.flota("doctor", &[], &[&format!("--broker={address}")])
    }

    /// `flota recur --forget` in backticks. That command has another flag for the fleet's name.
    pub(super) fn forget_schedule(&self, topic: &str, name: &str) -> String {
        let rename =
            |flag: &String| flag.strip_prefix("--name=").map_or(flag.clone(), |of| format!("--fleet-name={of}"));
        let commands = Self { flags: self.flags.iter().map(rename).collect(), ..self.clone() };
        commands.flota("recur", &[topic], &[&format!("--name={name}"), "--forget"])
    }

    /// `flota SUBCOMMAND NAMES FLAGS` in backticks.
    pub(super) fn flota(&self, subcommand: &str, names: &[&str], flags: &[&str]) -> String {
        let namespace = self.namespace.as_ref().map(|name| format!("--namespace={name}"));
        let own = namespace.iter().chain(&self.flags).map(String::as_str);
        crate::text::command(subcommand, names, &flags.iter().copied().chain(own).collect::<Vec<_>>())
    }
}

/// A name as it is, or in quotes if Flota would not accept it.
pub(super) fn name(name: &str) -> String {
    if name.split(':').all(is_name) && name.len() <= MAX_QUOTED { name.into() } else { quoted(name) }
}

/// Untrusted text in quotes, with a bounded length.
pub(super) fn quoted(text: &str) -> String {
    let start: String = text.chars().take(MAX_QUOTED).collect();
    format!("{start:?}{}", if start.len() < text.len() { "..." } else { "" })
}

/// `topic orders`, `channel news` or `list queue mail`.
pub(super) fn topic(topic: &TopicSnapshot) -> String {
    let kind = if topic.kind == TopicKind::Queue { "list queue" } else { topic.kind.as_str() };
    format!("{kind} {}", name(&topic.name))
}

/// `1 message` or `2 messages`.
pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A duration in its largest fitting unit: `450 ms`, `2.5 s`, `40 s`, `3 min`, `5 h` or `3 days`.
pub(super) fn duration(ms: u64) -> String {
    match ms / 1_000 {
        0 => format!("{ms} ms"),
        seconds @ 1..10 => format!("{seconds}.{} s", ms % 1_000 / 100),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// `1.5 MiB` or `4.0 GiB`.
pub(in crate::driver::admin) fn bytes(bytes: u64) -> String {
    let (shift, unit) = match bytes {
        0..0x400 => return format!("{bytes} B"),
        0x400..0x10_0000 => (10, "KiB"),
        0x10_0000..0x4000_0000 => (20, "MiB"),
        _ => (30, "GiB"),
    };
    let tenths = (u128::from(bytes) * 10) >> shift;
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}
