//! The `FLOTA_TLS*` variables and their `IMQ_REDIS_TLS*` equivalents.

use super::Env;
use crate::config::{ConfigError, redact};
use crate::options::Options;
use crate::parse::boolean;
use crate::tls::Tls;

pub(super) fn apply(options: Options, env: Env<'_>) -> Result<Options, ConfigError> {
    if let (Some(text), None) = (env.get("IMQ_REDIS_TLS"), imq_switch(env)) {
        tracing::warn!("ignoring IMQ_REDIS_TLS={:?}: use 1 or 0", redact(&text));
    }
    // As in @imqueue/core, `IMQ_REDIS_TLS=false` overrides its other variables.
    let has_imq = imq_switch(env) != Some(false);
    let lookup = |name: &str| (env.0)(name).filter(|_| has_imq);
    let imq = Env(&lookup);

    let mut tls = Tls::new();
    let ca = env.get("FLOTA_TLS_CA");
    // An explicit CA file asks for verification.
    if ca.is_none() && imq.get("IMQ_REDIS_TLS_REJECT_UNAUTHORIZED").and_then(|text| boolean(&text)) == Some(false) {
        tls = tls.danger_accept_invalid_certs();
    }
    if let Some(file) = ca.or_else(|| imq.get("IMQ_REDIS_TLS_CA_FILE")) {
        tls = tls.ca_file(file);
    }
    // A certificate and its key come from the same set of variables.
    let (cert, key) = match (env.get("FLOTA_TLS_CERT"), env.get("FLOTA_TLS_KEY")) {
        (None, None) => (imq.get("IMQ_REDIS_TLS_CERT_FILE"), imq.get("IMQ_REDIS_TLS_KEY_FILE")),
        pair => pair,
    };
    match (cert, key) {
        (Some(cert), key) => tls = tls.client_cert(&cert, key.as_ref().unwrap_or(&cert)),
        (None, Some(_)) => return Err(ConfigError::new("tls.cert_file", "", "a client key needs its certificate")),
        (None, None) => {}
    }
    if let Some(text) = env.secret("FLOTA_TLS_KEY_PASSPHRASE").or_else(|| imq.secret("IMQ_REDIS_TLS_KEY_PASSPHRASE")) {
        tls = tls.key_passphrase(text);
    }
    if let Some(name) = env.get("FLOTA_TLS_SERVER_NAME").or_else(|| imq.get("IMQ_REDIS_TLS_SERVERNAME")) {
        tls = tls.server_name(name);
    }
    Ok(if is_on(env)? { options.tls(tls) } else { options.tls_for_urls(tls) })
}

fn is_on(env: Env<'_>) -> Result<bool, ConfigError> {
    const ENABLING: [&str; 4] = ["FLOTA_TLS_CA", "FLOTA_TLS_CERT", "FLOTA_TLS_KEY", "FLOTA_TLS_SERVER_NAME"];
    match env.get("FLOTA_TLS") {
        // A misspelt value must not mean plaintext.
        Some(text) => {
            boolean(&text).ok_or_else(|| ConfigError::new("FLOTA_TLS", &redact(&text), "use \"on\" or \"off\""))
        }
        None => Ok(ENABLING.iter().any(|name| env.get(name).is_some()) || is_on_for_imqueue(env)),
    }
}

pub(super) fn is_on_for_imqueue(env: Env<'_>) -> bool {
    const ENABLING: [&str; 3] = ["IMQ_REDIS_TLS_CA_FILE", "IMQ_REDIS_TLS_CERT_FILE", "IMQ_REDIS_TLS_KEY_FILE"];
    imq_switch(env).unwrap_or_else(|| ENABLING.iter().any(|name| env.get(name).is_some()))
}

/// `@imqueue/core` treats any other value as unset.
fn imq_switch(env: Env<'_>) -> Option<bool> {
    boolean(&env.get("IMQ_REDIS_TLS")?)
}
