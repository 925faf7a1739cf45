#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::prelude::*;

use super::BrokerUrl;
use crate::config::Credentials;
use crate::options::Options;

fn shown(list: &str) -> Vec<String> {
    BrokerUrl::parse_list(list).unwrap().iter().map(ToString::to_string).collect()
}

fn login(url: &str, fleet_password: Option<&str>) -> Option<(String, String)> {
    let fleet =
        fleet_password.map(|password| Arc::new(Credentials { user: "fleet".into(), password: password.into() }));
    let credentials = url.parse::<BrokerUrl>().unwrap().access().credentials(fleet.as_ref())?;
    Some((credentials.user.clone(), credentials.password.clone()))
}

#[test]
fn accepts_hosts_and_urls() {
    for (text, expected) in [
        ("redis", "redis:6379"),
        ("10.0.0.5", "10.0.0.5:6379"),
        ("[::1]", "[::1]:6379"),
        ("app_redis_1:7000", "app_redis_1:7000"),
        ("redis.default.svc.:7000", "redis.default.svc.:7000"),
        ("\"redis://:p@host:1\"", "host:1"),
        ("redis://host/", "host:6379"),
        ("VALKEY://host:7000/0", "host:7000"),
        ("redis://[::1]:7000/3", "redis://[::1]:7000/3"),
        ("redis://host?db=4", "redis://host:6379/4"),
        ("rediss://u:p@host:6380", "rediss://host:6380"),
        ("valkeys://host/15\r\n", "rediss://host:6379/15"),
    ] {
        assert_eq!(shown(text), [expected], "{text}");
        assert_eq!(shown(expected), [expected]);
    }
}

#[test]
fn refuses_invalid_entries_with_the_reason() {
    for (text, reason) in [
        ("6379", "HOST:PORT"),
        ("host:0", "HOST:PORT"),
        ("::1", "HOST:PORT"),
        ("999.1.1.1.", "HOST:PORT"),
        ("redis-cli -u redis://host", "HOST:PORT"),
        ("redis://", "SCHEME://"),
        ("redis://host:99999", "65535"),
        ("https://host", "scheme"),
        ("redis://host/cache", "database number"),
        ("redis://host/-1", "database number"),
        ("rediss://host/0?ssl_cert_reqs=none", "query parameters"),
        ("app:pw@host:6379", "need a URL"),
        ("host:6380,password=pw,ssl=True", "need a URL"),
        ("redis://:100%ff@host", "%25"),
    ] {
        let error = BrokerUrl::parse_list(text).unwrap_err();
        assert!(error.must.contains(reason), "{text}: {error}");
    }
}

#[test]
fn splits_lists_outside_of_passwords() {
    assert_eq!(shown("\u{feff}a, b:2\nredis://c/1,,"), ["a:6379", "b:2", "redis://c:6379/1"]);
    assert_eq!(shown("a,redis://:x,y z@b:1,c,rediss://:p@q,r@d"), ["a:6379", "b:1", "c:6379", "rediss://d:6379"]);
}

#[test]
fn url_credentials_override_those_of_the_fleet() {
    let pair = |user: &str, password: &str| Some((user.to_string(), password.to_string()));
    assert_eq!(login("redis://host", None), None);
    assert_eq!(login("redis://:@host", Some("f")), pair("fleet", "f"));
    assert_eq!(login("redis://a%40b:p%23%3Aw@host", Some("f")), pair("a@b", "p#:w"));
    assert_eq!(login("redis://:a/b+c=#?@:100%@host", None), pair("", "a/b+c=#?@:100%"));
    assert_eq!(login("redis://word@host", None), pair("", "word"));
    assert_eq!(login("redis://word@host", Some("f")), pair("word", "f"));
}

#[test]
fn one_address_cannot_have_two_different_urls() {
    assert_eq!(Options::from_url("a,redis://a:6379/0").unwrap().config().brokers.len(), 1);
    for list in ["redis://a/1,redis://a/2", "redis://a,rediss://a", "redis://:x@a,redis://:y@a"] {
        assert!(Options::from_url(list).unwrap_err().must.contains("twice"), "{list}");
    }
}

proptest! {
    #[test]
    fn any_encoded_password_arrives_unchanged(password in "\\PC{1,20}") {
        let url = format!("redis://app:{}@host/1", utf8_percent_encode(&password, NON_ALPHANUMERIC));
        prop_assert_eq!(login(&url, None), Some(("app".to_string(), password)));
    }

    #[test]
    fn no_error_or_debug_output_shows_a_password(
        start in "(redis://|rediss://|http://|a,redis://|)(app:|:|)",
        before in "[ -~]{0,4}",
        after in "[ -~]{0,4}",
        end in "(host|host:0|host/x|host\\?a=b||\\[::1)",
    ) {
        let text = format!("{start}{before}SECRET{after}@{end}");
        let shown = format!("{:?} {:?}", Options::from_url(&text), crate::config::Config::brokers([&text]));
        prop_assert!(!shown.contains("SECRET"), "{}", shown);
    }
}
