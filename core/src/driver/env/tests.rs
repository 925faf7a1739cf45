use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use crate::config::{Config, ConfigError};
use crate::options::Options;

fn from(variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
    Config::from_lookup(|name| {
        variables.iter().find(|(found, _)| *found == name).map(|(_, value)| (*value).to_string())
    })
}

fn options(variables: &[(&str, &str)]) -> Result<Options, ConfigError> {
    Options::from_lookup(|name| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_string()))
}

fn brokers(config: &Config) -> Vec<String> {
    config.brokers.iter().map(ToString::to_string).collect()
}

#[test]
fn an_empty_environment_discovers() {
    let config = from(&[]).unwrap();
    let discovery = config.discovery.unwrap();
    assert_eq!(discovery.listen.to_string(), "0.0.0.0:63000");
    assert_eq!(discovery.name.as_deref(), Some("imq-broker"));
    assert_eq!(config.timing.send_init, Duration::from_secs(30));
    assert!(config.credentials.is_none());
}

#[test]
fn flota_variables_override_the_legacy_variables() {
    let older = [("DISABLE_CLUSTER_MANAGER", "1"), ("REDIS_CLUSTER", "a:1,b:2")];
    let config = from(&older).unwrap();
    assert_eq!(brokers(&config), ["a:1", "b:2"]);
    assert!(config.discovery.is_none());

    let both = [older[0], older[1], ("FLOTA_BROKERS", "10.0.0.1:7, c:3")];
    let config = from(&both).unwrap();
    assert_eq!(brokers(&config), ["10.0.0.1:7", "c:3"]);
    assert!(config.discovery.is_none());

    let discover = [older[0], older[1], ("FLOTA_DISCOVER", "127.0.0.1:9000")];
    let config = from(&discover).unwrap();
    assert_eq!(brokers(&config), [""; 0]);
    assert_eq!(config.discovery.unwrap().listen.to_string(), "127.0.0.1:9000");
}

#[test]
fn redis_cluster_is_ignored_unless_the_cluster_manager_is_disabled() {
    for switch in ["", "0", "0.0", "no", "-"] {
        let config = from(&[("DISABLE_CLUSTER_MANAGER", switch), ("REDIS_CLUSTER", "a:1")]).unwrap();
        assert!(config.brokers.is_empty() && config.discovery.is_some(), "{switch}");
    }
    for switch in ["1", "-1", "2", "0.5"] {
        let config = from(&[("DISABLE_CLUSTER_MANAGER", switch)]).unwrap();
        assert_eq!(brokers(&config), ["localhost:6379"], "{switch}");
    }
}

#[test]
fn fixed_brokers_and_discovery_can_be_combined() {
    let config = from(&[("FLOTA_BROKERS", "a:1"), ("FLOTA_DISCOVER", "1")]).unwrap();
    assert_eq!(brokers(&config), ["a:1"]);
    assert_eq!(config.discovery.unwrap().listen.port(), 63000);
}

#[test]
fn name_and_allow_variables_restrict_discovery() {
    let config = from(&[("REDIS_BROADCAST_NAME", "blue"), ("FLOTA_ALLOW", "10.0.0.0/8, fd00::/8")]).unwrap();
    let discovery = config.discovery.unwrap();
    assert_eq!(discovery.name.as_deref(), Some("blue"));
    assert_eq!(discovery.allow.len(), 2);
    assert_eq!(from(&[("REDIS_BROADCAST_NAME", "*")]).unwrap().discovery.unwrap().name, None);
}

#[test]
fn imq_send_init_timeout_keeps_its_legacy_parsing() {
    let wait = |text| from(&[("IMQ_SEND_INIT_TIMEOUT", text)]).unwrap().timing.send_init.as_millis();
    for default in ["", "0", "-0", "0.0", "soon", "1e3", ".", "-", "99999999999999999999999"] {
        assert_eq!(wait(default), 30_000, "{default}");
    }
    assert_eq!(wait(" 1500 "), 1_500);
    for at_once in ["-1", "-2.5", "0.5", "1500.7"] {
        assert_eq!(wait(at_once), 1, "{at_once}");
    }
}

#[test]
fn a_user_needs_a_password_but_a_password_needs_no_user() {
    let given = |variables: &[_]| from(variables).unwrap().credentials.unwrap();
    assert_eq!(given(&[("FLOTA_PASSWORD", "p")]).user, "");
    assert_eq!(given(&[("FLOTA_USER", "u"), ("FLOTA_PASSWORD", "p")]).user, "u");
    assert_eq!(from(&[("FLOTA_USER", "u")]).unwrap_err().field, "credentials");
}

#[test]
fn an_error_names_the_invalid_field_or_variable() {
    assert_eq!(from(&[("FLOTA_BROKERS", "a:0")]).unwrap_err().value, "a:0");
    assert_eq!(from(&[("FLOTA_BROKERS", "a:0")]).unwrap_err().field, "brokers");
    assert_eq!(options(&[("FLOTA_BROKERS", "a:0")]).unwrap_err().field, "FLOTA_BROKERS");
    assert_eq!(options(&[("FLOTA_TLS", "ture")]).unwrap_err().field, "FLOTA_TLS");
    assert_eq!(from(&[("FLOTA_DISCOVER", "localhost")]).unwrap_err().field, "discovery.listen");
    assert_eq!(from(&[("FLOTA_ALLOW", "ten")]).unwrap_err().field, "allow");
}

#[test]
fn discovery_stays_off_when_it_is_turned_off() {
    assert!(from(&[("FLOTA_DISCOVER", "off")]).unwrap_err().must.contains("no broker is configured"));
    for fleet in [("FLOTA_BROKERS", "a"), ("DISABLE_CLUSTER_MANAGER", "1")] {
        assert!(from(&[("FLOTA_DISCOVER", "off"), fleet]).unwrap().discovery.is_none());
    }
}

#[test]
fn a_config_takes_a_url_only_if_no_setting_is_lost() {
    let config = from(&[("FLOTA_BROKERS", "redis://u:p@a/0,redis://u:p@b")]).unwrap();
    assert_eq!((brokers(&config).len(), config.credentials.unwrap().password.as_str()), (2, "p"));
    for variables in [
        &[("FLOTA_BROKERS", "rediss://a")][..],
        &[("FLOTA_BROKERS", "redis://a/1")],
        &[("FLOTA_BROKERS", "redis://:p@a,b")],
        &[("FLOTA_BROKERS", "redis://:p@a"), ("FLOTA_DISCOVER", "on")],
        &[("FLOTA_TLS_CA", "ca.crt")],
        &[("FLOTA_NAMESPACE", "shop")],
        &[("FLOTA_PASSWORD_FILE", "password")],
    ] {
        assert!(from(variables).unwrap_err().must.contains("Options::from_env"), "{variables:?}");
        assert!(options(variables).is_ok());
    }
    assert!(from(&[("IMQ_REDIS_TLS", "1")]).is_ok(), "released programs ignore this variable");
}

#[test]
fn tls_variables_follow_their_precedence() {
    let (ca, name) = (("IMQ_REDIS_TLS_CA_FILE", "imq.crt"), ("IMQ_REDIS_TLS_SERVERNAME", "n"));
    let unverified = ("IMQ_REDIS_TLS_REJECT_UNAUTHORIZED", "0");
    for (variables, is_on, ca_file, accepts_invalid) in [
        (&[("IMQ_REDIS_TLS", " YES ")][..], true, None, false),
        (&[("IMQ_REDIS_TLS", "maybe")], false, None, false),
        (&[ca], true, Some("imq.crt"), false),
        (&[name, unverified, ("IMQ_REDIS_TLS_KEY_PASSPHRASE", "p")], false, None, true),
        (&[ca, unverified, ("IMQ_REDIS_TLS", "false")], false, None, false),
        (&[ca, unverified, ("FLOTA_TLS_CA", "own.crt")], true, Some("own.crt"), false),
        (&[("IMQ_REDIS_TLS", "0"), ("FLOTA_TLS_SERVER_NAME", "n")], true, None, false),
        (&[("FLOTA_TLS", "off"), ("FLOTA_TLS_CA", "own.crt")], false, Some("own.crt"), false),
    ] {
        let options = options(variables).unwrap();
        let tls = &options.settings().connection.tls;
        let file = tls.ca_file.as_ref().and_then(|path| path.to_str());
        let seen = (options.uses_tls(&"a:1".parse().unwrap()), file, tls.accept_invalid_certs);
        assert_eq!(seen, (is_on, ca_file, accepts_invalid), "{variables:?}");
    }
    let by_url = options(&[("FLOTA_TLS", "off"), ("FLOTA_BROKERS", "rediss://a:1")]).unwrap();
    assert!(by_url.uses_tls(&"a:1".parse().unwrap()));
}

#[test]
fn quotes_are_removed_except_from_passwords_and_the_namespace() {
    let config = from(&[
        ("FLOTA_DISCOVER", "\"localhost:9000\""),
        ("REDIS_BROADCAST_NAME", "'*'"),
        ("FLOTA_ALLOW", "\"10.0.0.0/8\"\r"),
        ("IMQ_SEND_INIT_TIMEOUT", "\"1500\""),
        ("FLOTA_TLS", "\"off\""),
        ("FLOTA_PASSWORD_FILE", "\"\""),
        ("FLOTA_USER", "\"u\""),
        ("FLOTA_PASSWORD", "\"p\""),
    ])
    .unwrap();
    let (discovery, login) = (config.discovery.unwrap(), config.credentials.unwrap());
    assert_eq!((&*discovery.listen.to_string(), discovery.name, discovery.allow.len()), ("127.0.0.1:9000", None, 1));
    assert_eq!((config.timing.send_init.as_millis(), &*login.user, &*login.password), (1_500, "u", "\"p\""));
    let quoted = options(&[("FLOTA_NAMESPACE", "\"shop\"")]).unwrap();
    assert_eq!(quoted.settings().namespace.as_deref(), Some("\"shop\""));
}

#[test]
fn redis_cluster_may_have_spaces_around_colons() {
    let config = from(&[("DISABLE_CLUSTER_MANAGER", "1"), ("REDIS_CLUSTER", "a : 1 , b: 2,[::1] :3")]).unwrap();
    assert_eq!(brokers(&config), ["a:1", "b:2", "[::1]:3"]);
    let with_password = from(&[("FLOTA_BROKERS", "redis://:p : q,r@a")]).unwrap();
    assert_eq!(with_password.credentials.unwrap().password, "p : q,r");
}
