//! The options of a client. Most replace an environment variable, so that they combine as they do for the command.

use std::collections::HashMap;
use std::time::Duration;

use flota_tokio::Options;
use flota_tokio::config::{ConfigError, Placement};
use serde_json::Value;

use super::{Builder, Fields};
use crate::{Dialect, Failure};

const SOURCES: [&str; 3] = ["FLOTA_BROKERS", "FLOTA_BOOTSTRAP", "FLOTA_DISCOVER"];
const LISTS: [(&str, &str); 3] =
    [("brokers", "FLOTA_BROKERS"), ("bootstrap", "FLOTA_BOOTSTRAP"), ("allow", "FLOTA_ALLOW")];
const TEXTS: [(&str, &str); 6] = [
    ("name", "REDIS_BROADCAST_NAME"),
    ("announce_key_file", "FLOTA_ANNOUNCE_KEY_FILE"),
    ("user", "FLOTA_USER"),
    ("password", "FLOTA_PASSWORD"),
    ("password_file", "FLOTA_PASSWORD_FILE"),
    ("namespace", "FLOTA_NAMESPACE"),
];
const TLS: [(&str, &str); 5] = [
    ("ca_file", "FLOTA_TLS_CA"),
    ("cert_file", "FLOTA_TLS_CERT"),
    ("key_file", "FLOTA_TLS_KEY"),
    ("key_passphrase", "FLOTA_TLS_KEY_PASSPHRASE"),
    ("server_name", "FLOTA_TLS_SERVER_NAME"),
];
const PLACEMENTS: [(&str, Placement); 2] = [("rehome", Placement::Rehome), ("strict", Placement::Strict)];

pub(crate) struct Connection {
    dialect: Dialect,
    env: HashMap<String, String>,
    /// The option's name and its value, for each variable that an option replaces.
    given: Given,
    service: Option<String>,
    wait: Option<Duration>,
    placement: Option<Placement>,
    rehome_after: Option<Duration>,
    body_bytes: Option<u32>,
    pending_bytes: Option<u32>,
    slow_when_failing: Option<bool>,
    /// The host replaces the option `middleware` with this.
    pub(crate) wants_outcomes: bool,
    /// `None` without the option `credentials`. Otherwise the user, if the callback names none.
    pub(crate) callback_user: Option<String>,
}

type Given = HashMap<&'static str, (String, String)>;

impl Connection {
    pub(crate) fn read(dialect: Dialect, json: &str, mut env: HashMap<String, String>) -> Result<Self, Failure> {
        Fields::read(dialect, json, |fields| {
            fields.exclusive("credentials", "password")?;
            fields.exclusive("credentials", "password_file")?;
            let asks_for_credentials = fields.flag("credentials")? == Some(true);
            let mut given = variables(fields.of_host("logger"))?;
            if SOURCES.iter().any(|source| given.contains_key(source)) {
                env.retain(|name, _| !SOURCES.contains(&name.as_str()));
            }
            if given.contains_key("FLOTA_PASSWORD") {
                env.remove("FLOTA_PASSWORD_FILE");
            }
            let callback_user = asks_for_credentials.then(|| {
                env.retain(|name, _| !["FLOTA_PASSWORD", "FLOTA_PASSWORD_FILE"].contains(&name.as_str()));
                given.remove("FLOTA_USER").map(|(_, user)| user).or(env.remove("FLOTA_USER")).unwrap_or_default()
            });
            Ok(Self {
                dialect,
                env,
                given,
                service: fields.text("service")?,
                wait: fields.duration("wait")?,
                placement: fields.choice("placement", &PLACEMENTS)?,
                rehome_after: fields.duration("rehome_after")?,
                body_bytes: fields.count("body_bytes")?,
                pending_bytes: fields.count("pending_bytes")?,
                slow_when_failing: fields.flag("slow_when_failing")?,
                wants_outcomes: fields.flag("middleware")? == Some(true),
                callback_user,
            })
        })
    }

    /// Checks the addresses, and keeps only the options that need no file, no variable and no socket.
    pub(crate) fn offline(dialect: Dialect, json: &str) -> Result<Self, Failure> {
        let mut this = Self::read(dialect, json, HashMap::new())?;
        // The client refuses strict placement in a changing fleet before it opens a socket, so these can be checked too.
        let mut changing = this.given.clone();
        let is_strict = this.placement == Some(Placement::Strict);
        changing.retain(|variable, _| is_strict && ["FLOTA_BOOTSTRAP", "FLOTA_DISCOVER"].contains(variable));
        this.given.retain(|variable, _| ["FLOTA_BROKERS", "FLOTA_BOOTSTRAP", "FLOTA_NAMESPACE"].contains(variable));
        this.options().map(drop).map_err(|error| this.explain(&error))?;
        this.given.retain(|variable, _| !SOURCES.contains(variable));
        this.given.extend(changing);
        // Without a broker, a client would bind the port of announcements.
        this.env.insert("FLOTA_BROKERS".into(), "127.0.0.1:1".into());
        Ok(this)
    }

    pub(crate) fn options(&self) -> Result<Options, ConfigError> {
        let lookup = |name: &str| self.given.get(name).map(|(_, value)| value).or(self.env.get(name)).cloned();
        let options = Options::from_lookup(lookup)?.tracing(false).process(&process_name());
        // Only the benchmark sets this variable, to measure the cost of metrics.
        let options = options.metrics(lookup("_FLOTA_NO_METRICS").is_none());
        let mut options = options.set(self.slow_when_failing, Options::slow_when_failing);
        let config = options.config_mut();
        config.service.clone_from(&self.service);
        config.timing.send_init = self.wait.unwrap_or(config.timing.send_init);
        config.placement = self.placement.unwrap_or(config.placement);
        config.timing.rehome_after = self.rehome_after.unwrap_or(config.timing.rehome_after);
        config.limits.body_bytes = self.body_bytes.unwrap_or(config.limits.body_bytes);
        config.limits.backlog_bytes = config.limits.backlog_bytes.max(config.limits.body_bytes.into());
        Ok(options)
    }

    pub(crate) fn pending_bytes(&self) -> Option<u64> {
        self.pending_bytes.map(u64::from)
    }

    /// Names the option in an error, unless the value came from the environment.
    pub(crate) fn explain(&self, error: &ConfigError) -> Failure {
        let name = match self.given.get(error.field) {
            Some((option, _)) => option.clone(),
            None if error.field.starts_with(char::is_uppercase) => error.field.into(),
            None => self.dialect.spell(error.field.trim_start_matches("limits.")),
        };
        // The client shows a placement as its Rust variant.
        let value = if error.field == "placement" { error.value.to_lowercase() } else { error.value.clone() };
        let text = ConfigError::new(error.field, &value, error.must).to_string();
        Failure::invalid(self.dialect.translate(&text.replacen(error.field, &name, 1)))
    }
}

/// Tells an operator which of a service's processes a consumer is.
fn process_name() -> String {
    format!("{:.63}.{}", gethostname::gethostname().to_string_lossy(), std::process::id())
}

fn variables(fields: &mut Fields) -> Result<Given, Failure> {
    let mut given = Given::new();
    fields.exclusive("password", "password_file")?;
    texts(fields, &TEXTS, &mut given)?;
    for (option, variable) in LISTS {
        let list = fields.parse(option, "a string or a list of strings, with at least one address", list)?;
        given.extend(list.map(|list| (variable, (fields.name(option), list))));
    }
    let address = |value: &Value| value.as_bool().map(|is_on| is_on.to_string()).or_else(|| list(value));
    let discover = fields.parse("discover", "true, false or \"IP:PORT\"", address)?;
    given.extend(discover.map(|value| ("FLOTA_DISCOVER", ("discover".into(), value))));
    if let Some(tls) = fields.take("tls") {
        given.insert("FLOTA_TLS", ("tls".into(), tls.as_bool().unwrap_or(true).to_string()));
        if !tls.is_boolean() {
            fields.nested("tls", tls, |fields| texts(fields, &TLS, &mut given))?;
        }
    }
    Ok(given)
}

/// An empty text unsets its variable. The error omits the value, which may be a secret.
fn texts(fields: &mut Fields, options: &[(&'static str, &'static str)], given: &mut Given) -> Result<(), Failure> {
    for (option, variable) in options {
        let name = fields.name(option);
        match fields.take(option) {
            Some(Value::String(text)) if option.ends_with("_file") && text.contains("-----BEGIN") => {
                return Err(Failure::invalid(format!(
                    "the option {name} must be the path of a file, not its contents"
                )));
            }
            Some(Value::String(text)) => _ = given.insert(variable, (name, text)),
            Some(_) => return Err(Failure::invalid(format!("the option {name} must be a string"))),
            None => {}
        }
    }
    Ok(())
}

/// An empty list of brokers would turn discovery on.
fn list(value: &Value) -> Option<String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let list = items.iter().map(Value::as_str).collect::<Option<Vec<_>>>()?.join(",");
    list.contains(char::is_alphanumeric).then_some(list)
}
