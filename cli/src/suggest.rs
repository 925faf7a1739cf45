//! The `flota` commands that warnings and hints suggest, in a form that can be pasted.

use std::sync::OnceLock;

/// The connection flags of this command. A pasted command inherits the variables by itself.
static FLAGS: OnceLock<Vec<String>> = OnceLock::new();

pub(crate) fn set_flags(flags: impl Iterator<Item = String>) {
    FLAGS.get_or_init(|| flags.collect());
}

/// `flota SUBCOMMAND NAMES` in backticks. `subcommand` may include flags.
pub(crate) fn command(subcommand: &str, names: &[&str]) -> String {
    let flags: Vec<&str> = FLAGS.get().into_iter().flatten().map(String::as_str).collect();
    flota_core::text::command(subcommand, names, &flags)
}
