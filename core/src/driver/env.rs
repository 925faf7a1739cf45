//! Settings from environment variables, shared by services and the command line.

mod tls;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::secret_file::without_line_end;
use crate::config::{Config, ConfigError, Credentials, Discovery, Timing, redact};
use crate::options::Options;
use crate::parse::{boolean, listen_address};
use crate::text::{trimmed, unquoted};
use crate::url::BrokerUrl;

#[cfg(test)]
mod tests;

impl Options {
    /// Reads the settings from the process's environment.
    ///
    /// | variable | meaning |
    /// | --- | --- |
    /// | `FLOTA_BROKERS` | a fixed fleet: [hosts or URLs](BrokerUrl), separated by commas |
    /// | `FLOTA_BOOTSTRAP` | a changing fleet: hosts or URLs of brokers to [ask for it](Self::bootstrap), separated by commas |
    /// | `FLOTA_DISCOVER` | `IP:PORT` to listen for announcements, `on` for `0.0.0.0:63000`, or `off`. Without either variable above, the default is `on` |
    /// | `DISABLE_CLUSTER_MANAGER`, `REDIS_CLUSTER` | if the first is a non-zero number, the second is the fixed fleet (default `localhost:6379`) |
    /// | `REDIS_BROADCAST_NAME` | the fleet name to accept in announcements and the roster; `*` accepts any |
    /// | `FLOTA_ALLOW` | the networks that announced and listed addresses must be in, separated by commas |
    /// | `FLOTA_ANNOUNCE_KEY_FILE` | a [file of keys](Self::announce_key_file) that sign and verify announcements |
    /// | `FLOTA_USER`, `FLOTA_PASSWORD` | the credentials for brokers whose URL has none |
    /// | `FLOTA_PASSWORD_FILE` | a [password file](Self::password_file), or a folder with one for each broker; overrides `FLOTA_PASSWORD` |
    /// | `FLOTA_NAMESPACE` | a [prefix](Self::namespace) for every key |
    /// | `FLOTA_TLS` | `on` or `off`: TLS for every broker. A `rediss://` URL always uses TLS |
    /// | `FLOTA_TLS_CA`, `FLOTA_TLS_CERT`, `FLOTA_TLS_KEY`, `FLOTA_TLS_SERVER_NAME` | see [`Tls`](crate::tls::Tls); each turns TLS on unless `FLOTA_TLS` is `off` |
    /// | `FLOTA_TLS_KEY_PASSPHRASE` | decrypts the client key |
    /// | `IMQ_REDIS_TLS`, `IMQ_REDIS_TLS_*` | the TLS variables of `@imqueue/core` |
    /// | `IMQ_SEND_INIT_TIMEOUT` | how long a send waits for a broker, in milliseconds; 0 or an invalid value means 30 s |
    ///
    /// `FLOTA_*` variables override the others. An empty variable counts as unset. Quotes around a value are removed,
    /// except from a password and the namespace.
    ///
    /// With `FLOTA_TLS=off`, the certificate variables apply to `rediss://` URLs only. `IMQ_REDIS_TLS=false` disables
    /// all `IMQ_REDIS_TLS_*` variables. A byte order mark, final line ends and blank lines in `FLOTA_PASSWORD` are
    /// ignored. Spaces and quotes belong to the password; if a broker rejects it, the error points them out.
    ///
    /// # Errors
    ///
    /// The first invalid variable. [`ConfigError::field`] is its name.
    pub fn from_env() -> Result<Self, ConfigError> {
        Self::from_lookup(|name| std::env::var(name).ok())
    }

    /// Like [`from_env`](Self::from_env), with `lookup` in place of the environment.
    ///
    /// # Errors
    ///
    /// The first invalid variable.
    pub fn from_lookup(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, ConfigError> {
        let env = Env(&lookup);
        let in_variable = |error| ConfigError { field: "FLOTA_BOOTSTRAP", ..error };
        let seeds = BrokerUrl::parse_list(&env.get("FLOTA_BOOTSTRAP").unwrap_or_default()).map_err(in_variable)?;
        let options = credentials(fleet(env, !seeds.is_empty())?, env)?.bootstrap(seeds).map_err(in_variable)?;
        let mut options = tls::apply(options, env)?;
        options.config_mut().timing.send_init = send_init(env.get("IMQ_SEND_INIT_TIMEOUT").as_deref());
        if let Some(file) = env.get("FLOTA_ANNOUNCE_KEY_FILE") {
            options = options.announce_key_file(file);
        }
        Ok(match namespace(env) {
            Some(name) => options.namespace(name),
            None => options,
        })
    }
}

impl Config {
    /// Reads the variables of [`Options::from_env`] that a `Config` can hold. Prefer that function: it also supports TLS,
    /// database numbers, per-broker passwords, password files, signed announcements and namespaces.
    ///
    /// # Errors
    ///
    /// The first invalid variable, or a URL or `FLOTA_*` variable that only [`Options`] can hold. `IMQ_REDIS_TLS*` variables
    /// are ignored with a logged warning.
    pub fn from_env() -> Result<Self, ConfigError> {
        Self::from_lookup(|name| std::env::var(name).ok())
    }

    /// Like [`from_env`](Self::from_env), with `lookup` in place of the environment.
    ///
    /// # Errors
    ///
    /// As for [`from_env`](Self::from_env).
    pub fn from_lookup(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, ConfigError> {
        let env = Env(&lookup);
        if tls::is_on_for_imqueue(env) {
            tracing::warn!("Config::from_env ignores IMQ_REDIS_TLS*; use Options::from_env and connect_with for TLS");
        }
        let options = Options::from_lookup(|name| env.literal(name).filter(|_| !name.starts_with("IMQ_REDIS_TLS")));
        options.map_err(|error| ConfigError { field: config_field(error.field), ..error })?.into_plain()
    }
}

/// Errors of [`Config::from_lookup`] name a field of `Config`.
fn config_field(variable: &'static str) -> &'static str {
    match variable {
        "FLOTA_BROKERS" | "REDIS_CLUSTER" => "brokers",
        "FLOTA_DISCOVER" => "discovery.listen",
        "FLOTA_ALLOW" => "allow",
        "FLOTA_USER" => "credentials",
        other => other,
    }
}

#[derive(Clone, Copy)]
struct Env<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Env<'_> {
    fn get(self, name: &str) -> Option<String> {
        (self.0)(name).map(|value| unquoted(&value).to_string()).filter(|value| !value.is_empty())
    }

    /// The value with its quotes.
    fn literal(self, name: &str) -> Option<String> {
        (self.0)(name).map(|value| trimmed(&value).to_string()).filter(|value| !value.is_empty())
    }

    fn secret(self, name: &str) -> Option<String> {
        (self.0)(name).map(|value| without_line_end(&value).to_string()).filter(|value| !value.is_empty())
    }
}

/// Quotes stay in a namespace, because keys may already be stored under it.
fn namespace(env: Env<'_>) -> Option<String> {
    let name = env.literal("FLOTA_NAMESPACE")?;
    if unquoted(&name) != name {
        tracing::warn!(
            code = "quoted_namespace",
            "the quotes in the namespace {name} are part of every key, so clients without them see other data; unless \
             it already holds messages, remove them from FLOTA_NAMESPACE"
        );
    }
    Some(name)
}

fn fleet(env: Env<'_>, bootstraps: bool) -> Result<Options, ConfigError> {
    let listed = |field, list: &str| {
        let options = BrokerUrl::parse_list(list).and_then(|urls| Options::new(Config::default()).brokers(urls));
        options.map_err(|error| ConfigError { field, ..error })
    };
    let mut options = listed("FLOTA_BROKERS", &env.get("FLOTA_BROKERS").unwrap_or_default())?;
    let switch = env.get("FLOTA_DISCOVER");
    let mut discovery = switch.as_deref().map_or(Ok(None), discovery)?;
    if options.config().brokers.is_empty() && discovery.is_none() && !bootstraps {
        if env.get("DISABLE_CLUSTER_MANAGER").is_some_and(|flag| is_number_other_than_zero(&flag)) {
            return listed("REDIS_CLUSTER", env.get("REDIS_CLUSTER").as_deref().unwrap_or("localhost"));
        }
        if let Some(off) = switch {
            let must = "discovery is off and no broker is configured; set FLOTA_BROKERS, or turn discovery on";
            return Err(ConfigError::new("FLOTA_DISCOVER", &off, must));
        }
        discovery = Some(Discovery::default());
    }
    if let Some(name) = env.get("REDIS_BROADCAST_NAME") {
        match &mut discovery {
            Some(discovery) => discovery.name = (name != "*").then_some(name),
            None => options = options.roster_name(name),
        }
    }
    let allow = env.get("FLOTA_ALLOW").filter(|_| bootstraps || discovery.is_some()).unwrap_or_default();
    let networks = allow.split([',', ' ']).filter(|item| !item.is_empty()).map(str::parse);
    let allow =
        networks.collect::<Result<Vec<_>, _>>().map_err(|error| ConfigError { field: "FLOTA_ALLOW", ..error })?;
    // The roster follows the settings of discovery.
    match &mut discovery {
        Some(discovery) => discovery.allow = allow,
        None => options = options.roster_allow(allow),
    }
    options.config_mut().discovery = discovery;
    Ok(options)
}

fn discovery(text: &str) -> Result<Option<Discovery>, ConfigError> {
    match (boolean(text), listen_address(text)) {
        (Some(on), _) => Ok(on.then(Discovery::default)),
        (None, Ok(listen)) => Ok(Some(Discovery { listen, ..Discovery::default() })),
        (None, Err(_)) => Err(ConfigError::new("FLOTA_DISCOVER", &redact(text), "use IP:PORT, \"on\" or \"off\"")),
    }
}

fn credentials(mut options: Options, env: Env<'_>) -> Result<Options, ConfigError> {
    let user = env.get("FLOTA_USER").unwrap_or_default();
    if let Some(file) = env.get("FLOTA_PASSWORD_FILE") {
        return Ok(options.password_file(user, file));
    }
    match env.secret("FLOTA_PASSWORD") {
        Some(password) => options.config_mut().credentials = Some(Arc::new(Credentials { user, password })),
        None if user.is_empty() => {}
        None => {
            let must = "the user has no password; set FLOTA_PASSWORD or a password file (--password-file)";
            return Err(ConfigError::new("FLOTA_USER", user.split(':').next().unwrap_or_default(), must));
        }
    }
    Ok(options)
}

/// Parses `IMQ_SEND_INIT_TIMEOUT` as existing services do. An unset, zero or non-numeric value means the default. A
/// negative or fractional value means that sends do not wait.
fn send_init(text: Option<&str>) -> Duration {
    let default = Timing::default().send_init;
    let Some(text) = text else { return default };
    let (digits, negative) = text.strip_prefix('-').map_or((text, false), |digits| (digits, true));
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let number =
        !(whole.is_empty() && part.is_empty()) && [whole, part].iter().all(|d| d.bytes().all(|b| b.is_ascii_digit()));
    let zero = [whole, part].iter().all(|d| d.bytes().all(|b| b == b'0'));
    if !number || zero {
        default
    } else if negative || !part.is_empty() {
        Duration::from_millis(1)
    } else {
        whole.parse().map_or(default, Duration::from_millis)
    }
}

fn is_number_other_than_zero(text: &str) -> bool {
    let digits = text.trim_start_matches(['+', '-']);
    let number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    number && digits.bytes().any(|b| matches!(b, b'1'..=b'9'))
}
