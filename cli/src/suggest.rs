//! The `flota` commands that warnings and hints suggest, in a form that can be pasted.

use std::sync::OnceLock;

use crate::output::one_line;

/// The value of `--namespace`. A pasted command inherits `FLOTA_NAMESPACE` by itself.
static NAMESPACE: OnceLock<String> = OnceLock::new();

pub(crate) fn set_namespace(namespace: &str) {
    NAMESPACE.get_or_init(|| namespace.into());
}

/// `flota SUBCOMMAND NAMES` in backticks. `subcommand` may include flags.
pub(crate) fn command(subcommand: &str, names: &[&str]) -> String {
    let namespace = NAMESPACE.get().map(|name| format!(" --namespace={}", quote(name))).unwrap_or_default();
    let words: String = names.iter().map(|name| format!(" {}", quote(name))).collect();
    if names.iter().any(|name| name.starts_with('-')) {
        format!("`flota {subcommand}{namespace} --{words}`")
    } else {
        format!("`flota {subcommand}{words}{namespace}`")
    }
}

/// Quotes text as one word of a POSIX shell.
fn quote(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/".contains(c));
    if is_plain { text.into() } else { format!("'{}'", one_line(text).replace('\'', r"'\''")) }
}
