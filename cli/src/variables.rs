//! Reads the environment variables that `Options::from_env` does not, by the same rules.

use flota_core::text::unquoted;

/// The value without the white space and quotes around it. An empty variable counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| unquoted(&value).to_string()).filter(|value| !value.is_empty())
}
