//! Keeps passwords out of usage errors and out of the environment of child processes.

use std::ffi::OsString;

use flota_core::config::redact;
use flota_tokio::BrokerUrl;

/// Variables that commands run by `--exec` do not inherit.
pub(crate) const REMOVED: [&str; 6] = [
    "FLOTA_USER",
    "FLOTA_PASSWORD",
    "FLOTA_PASSWORD_FILE",
    "FLOTA_TLS_KEY_PASSPHRASE",
    "IMQ_REDIS_TLS_KEY_PASSPHRASE",
    "REDISCLI_AUTH",
];

/// The broker lists in the environment that may hold credentials, rewritten without them. An invalid list becomes empty.
pub(crate) fn broker_lists() -> Vec<(&'static str, String)> {
    let rewritten = |name| {
        let list = std::env::var_os(name)?.to_string_lossy().into_owned();
        let urls = BrokerUrl::parse_list(&list).unwrap_or_default();
        let clean = urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        (redact(&list) != list).then_some((name, clean))
    };
    ["FLOTA_BROKERS", "FLOTA_BOOTSTRAP", "REDIS_CLUSTER"].into_iter().filter_map(rewritten).collect()
}

/// Redacts the URLs among `args` wherever `message` quotes them, and replaces a message that quotes a private key.
pub(crate) fn without_secrets(message: &str, args: &[OsString]) -> String {
    if message.contains("PRIVATE KEY-----") {
        return "error: an argument contains a private key; pass the path of its file\n".to_string();
    }
    args.iter().map(|arg| arg.to_string_lossy()).fold(message.to_string(), |message, arg| {
        let value = arg.split_once('=').filter(|_| arg.starts_with('-')).map_or(&*arg, |(_, value)| value);
        if value.contains("://") || value.contains('@') { message.replace(value, &redact(value)) } else { message }
    })
}
