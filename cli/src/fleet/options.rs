//! Combines the connection flags with the environment.
//!
//! Each flag takes the place of its variable, so the library's parser reads both.

use std::env;
use std::net::SocketAddr;

use flota_core::config::{ConfigError, Network};
use flota_core::text::unquoted;
use flota_tokio::Options;

use crate::args::{AnnounceArgs, ConnectionArgs, FleetArgs, Urls};
use crate::error::Failure;
use crate::variables::variable;

/// The most brokers that a command tracks. Monitoring a larger fleet is a job for a service.
const BROKERS_MAX: u32 = 1_024;

/// A variable, the flag that replaces it, and the flag's value. An empty value hides the variable.
type Override = (&'static str, &'static str, Option<String>);

impl FleetArgs {
    /// Flags override `FLOTA_*` variables, which override the older names.
    pub(crate) fn options(&self) -> Result<Options, Failure> {
        let namespace = self.connection.namespace.iter().map(|name| format!("--namespace={name}"));
        crate::suggest::set_flags(namespace.chain(self.repeated()));
        self.options_in(|name| env::var(name).ok())
    }

    fn options_in(&self, environment: impl Fn(&str) -> Option<String>) -> Result<Options, Failure> {
        let by_flag = !self.brokers.is_empty() || !self.bootstrap.is_empty() || self.discover.is_some();
        let mut flags = sources(by_flag, &self.brokers, self.discover);
        flags.push(("FLOTA_BOOTSTRAP", "--bootstrap", by_flag.then(|| joined(&self.bootstrap))));
        let mut options = self.connection.options_for_fleet(flags, self.name.clone(), &self.allow, environment)?;
        let config = options.config_mut();
        if let Some(wait) = self.wait {
            config.timing.send_init = wait;
        }
        Ok(options)
    }
}

impl AnnounceArgs {
    /// The options for the one server of `--redis` and the bootstrap addresses, whatever fleet the environment names.
    pub(crate) fn server_options(&self) -> Result<Options, Failure> {
        let server = ("FLOTA_BROKERS", "--redis", Some(self.redis.as_str().into()));
        self.options(vec![server, ("FLOTA_DISCOVER", "", Some(String::new()))], None)
    }

    /// The options for the other brokers of the fleet `name`. `discover` applies if no flag or variable selects brokers.
    pub(crate) fn fleet_options(&self, name: &str, discover: Option<SocketAddr>) -> Result<Options, Failure> {
        let (brokers, given) = (&self.drain.brokers, self.drain.discover);
        let by_flag = !brokers.is_empty() || given.is_some();
        let variables = ["FLOTA_BROKERS", "FLOTA_DISCOVER", "DISABLE_CLUSTER_MANAGER"];
        let by_variable =
            self.drain.drain_on_stop.is_some() && variables.into_iter().any(|name| variable(name).is_some());
        self.options(
            sources(by_flag || !by_variable, brokers, if by_flag { given } else { discover }),
            Some(name.into()),
        )
    }

    fn options(&self, mut flags: Vec<Override>, name: Option<String>) -> Result<Options, Failure> {
        let by_flag = self.no_roster || !self.bootstrap.is_empty();
        flags.push(("FLOTA_BOOTSTRAP", "--bootstrap", by_flag.then(|| joined(&self.bootstrap))));
        self.connection.options_for_fleet(flags, name, &self.allow, |name| env::var(name).ok())
    }
}

/// `--broker` and `--discover`. If the fleet is selected `by_flag`, they hide their variables.
fn sources(by_flag: bool, brokers: &[Urls], discover: Option<SocketAddr>) -> Vec<Override> {
    let discover = discover.map(|listen| listen.to_string()).unwrap_or_default();
    vec![
        ("FLOTA_BROKERS", "--broker", by_flag.then(|| joined(brokers))),
        ("FLOTA_DISCOVER", "--discover", by_flag.then_some(discover)),
    ]
}

fn joined(flags: &[Urls]) -> String {
    flags.iter().map(Urls::as_str).collect::<Vec<_>>().join(",")
}

impl ConnectionArgs {
    /// The options for the fleet that `flags`, `--name` and `--allow` select.
    fn options_for_fleet(
        &self,
        mut flags: Vec<Override>,
        name: Option<String>,
        allow: &[Network],
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Options, Failure> {
        let allow = (!allow.is_empty()).then(|| allow.iter().map(ToString::to_string).collect::<Vec<_>>().join(","));
        flags.extend([("REDIS_BROADCAST_NAME", "--name", name), ("FLOTA_ALLOW", "--allow", allow)]);
        let mut options = self.options_in(flags, environment)?;
        options.config_mut().limits.brokers = BROKERS_MAX;
        Ok(options)
    }

    fn options_in(
        &self,
        mut overrides: Vec<Override>,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Options, Failure> {
        let files = [&self.tls_ca, &self.tls_cert, &self.tls_key, &self.tls_server_name];
        let tls = self.tls || files.iter().any(|flag| flag.is_some());
        overrides.extend([
            ("FLOTA_USER", "--user", self.user.clone()),
            (
                "FLOTA_PASSWORD_FILE",
                "--password-file",
                self.password_file.as_ref().map(|file| file.display().to_string()),
            ),
            ("FLOTA_NAMESPACE", "--namespace", self.namespace.clone()),
            ("FLOTA_TLS", "--tls", tls.then(|| "on".to_string())),
            ("FLOTA_TLS_CA", "--tls-ca", self.tls_ca.clone()),
            ("FLOTA_TLS_CERT", "--tls-cert", self.tls_cert.clone()),
            ("FLOTA_TLS_KEY", "--tls-key", self.tls_key.clone()),
            ("FLOTA_TLS_SERVER_NAME", "--tls-server-name", self.tls_server_name.clone()),
        ]);
        let flag = |name: &str| overrides.iter().find(|(variable, _, value)| *variable == name && value.is_some());
        let options = Options::from_lookup(|name| flag(name).map_or_else(|| environment(name), |flag| flag.2.clone()));
        let mut options = options.map_err(|error| invalid(&error, flag(error.field).map(|flag| flag.1)))?;
        // A variable cannot carry a path that is not UTF-8.
        if let Some(file) = &self.announce_key_file {
            options = options.announce_key_file(file);
        }
        let user = self.user.clone().or_else(|| environment("FLOTA_USER")).unwrap_or_default();
        Ok(match &self.password_file {
            Some(file) => options.password_file(unquoted(&user), file),
            None => options,
        })
    }
}

fn invalid(error: &ConfigError, flag: Option<&str>) -> Failure {
    let ConfigError { field, value, must } = error;
    match flag {
        _ if value.is_empty() => error.clone().into(),
        Some(flag) => Failure::usage(format!("{flag} {value:?} is invalid: {must}")),
        None => Failure::usage(format!("{field}={value:?} is invalid: {must}")),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser;
    use flota_core::config::Config;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        fleet: FleetArgs,
    }

    fn options(flags: &str, variables: &[(&str, &str)]) -> Result<Options, Failure> {
        let find = |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_string());
        Flags::parse_from(["flota"].into_iter().chain(flags.split_whitespace())).fleet.options_in(find)
    }

    fn config(flags: &str, variables: &[(&str, &str)]) -> Config {
        options(flags, variables).unwrap().config().clone()
    }

    fn brokers(config: &Config) -> String {
        config.brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn flags_come_before_the_environment() {
        let everything = [
            ("FLOTA_BROKERS", "a:1"),
            ("FLOTA_DISCOVER", "127.0.0.1:1"),
            ("DISABLE_CLUSTER_MANAGER", "1"),
            ("REDIS_CLUSTER", "b:2"),
            ("REDIS_BROADCAST_NAME", "blue"),
            ("FLOTA_ALLOW", "10.0.0.0/8,11.0.0.0/8"),
            ("IMQ_SEND_INIT_TIMEOUT", "5000"),
        ];
        let fixed = config("--broker c:3 --broker d:4,redis://e", &everything);
        assert_eq!(brokers(&fixed), "c:3,d:4,e:6379");
        assert!(fixed.discovery.is_none());
        assert_eq!(fixed.timing.send_init, Duration::from_secs(5));

        let discovered = config("--discover=127.0.0.1:9 --name * --allow 127.0.0.0/8 --wait 0.5", &everything);
        let discovery = discovered.discovery.unwrap();
        assert_eq!((discovery.listen.port(), discovery.name, discovery.allow.len()), (9, None, 1));
        assert!(discovered.brokers.is_empty());
        assert_eq!(discovered.timing.send_init, Duration::from_millis(500));

        let environment = config("", &everything);
        assert_eq!(brokers(&environment), "a:1");
        assert_eq!(environment.discovery.unwrap().name.as_deref(), Some("blue"));
        assert_eq!(brokers(&config("", &everything[2..])), "b:2");
    }

    #[test]
    fn bootstrap_addresses_replace_the_other_sources_and_give_the_fleet_their_login() {
        let others = [("FLOTA_BROKERS", "a:1"), ("FLOTA_DISCOVER", "on"), ("FLOTA_BOOTSTRAP", "b:2")];
        let found = options("--bootstrap c:3,rediss://app:secret@d:4", &others).unwrap();
        assert_eq!(format!("{:?}", found.bootstrap_addresses()), "[c:3, d:4]");
        assert!(found.config().brokers.is_empty() && found.config().discovery.is_none());
        assert_eq!(["c:3", "d:4", "e:5"].map(|at| found.uses_tls(&at.parse().unwrap())), [false, true, true]);
        assert_eq!(found.config().credentials.as_ref().unwrap().password, "secret");
        let own = config("--bootstrap redis://:secret@d", &[("FLOTA_PASSWORD", "fleet")]);
        assert_eq!(own.credentials.unwrap().password, "fleet");
        assert!(options("--broker c:3", &others).unwrap().bootstrap_addresses().is_empty());
    }

    #[test]
    fn a_user_by_flag_goes_with_a_password_from_the_environment() {
        let variables = [("FLOTA_USER", "you"), ("FLOTA_PASSWORD", " secret \r\n")];
        let credentials = config("--user me", &variables).credentials.unwrap();
        assert_eq!((credentials.user.as_str(), credentials.password.as_str()), ("me", " secret "));
        assert!(options("--user me", &[]).is_err(), "a user without a password");
    }

    #[test]
    fn every_tls_flag_turns_tls_on_whatever_the_environment_says() {
        for flags in ["--tls", "--tls-ca a", "--tls-cert a --tls-key b", "--tls-server-name a"] {
            let options = options(flags, &[("FLOTA_TLS", "off"), ("IMQ_REDIS_TLS", "0")]).unwrap();
            assert!(options.uses_tls(&"a:1".parse().unwrap()), "{flags}");
        }
    }

    #[test]
    fn an_error_names_the_flag_or_the_variable() {
        let message = |flags, variables: &[_]| options(flags, variables).unwrap_err().in_one_line();
        assert!(message("--broker a:0", &[]).starts_with(r#"--broker "a:0" is invalid"#));
        assert!(message("", &[("FLOTA_BROKERS", "a:0")]).starts_with(r#"FLOTA_BROKERS="a:0" is invalid"#));
    }
}
