//! Bad URLs and names.

use flota_broadcast::{ErrorKind, connect};

/// The password in each URL is `hunter2`.
async fn assert_invalid(cases: &[(&str, &str)]) {
    for (url, expected) in cases {
        let error = connect(url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{url}: {error}");
        assert!(error.to_string().contains(expected), "{url}: {error}");
        assert!(!format!("{error:?}").contains("hunter2"), "{url}: {error}");
    }
}

#[tokio::test]
async fn a_url_needs_a_known_scheme() {
    assert_invalid(&[
        (" \n", "empty"),
        ("127.0.0.1:1", "must start with a scheme"),
        ("app:hunter2@127.0.0.1/nats://", "must start with a scheme"),
        ("\"nats://127.0.0.1:1\"", "must start with a scheme"),
        ("mqtt://app:hunter2@127.0.0.1:1", "unknown scheme \"mqtt\"; use redis"),
        ("sqs://queue", "no ephemeral subscriptions"),
        ("memory://a\nmemory://b", "line break"),
        ("memory://a?size=1", "unknown parameter \"size\""),
    ])
    .await;
}

#[cfg(not(any(feature = "fleet", feature = "nats", feature = "rabbitmq", feature = "kafka")))]
#[tokio::test]
async fn a_disabled_backend_names_its_feature() {
    assert_invalid(&[
        ("rediss://127.0.0.1:1", "feature \"fleet\""),
        ("nats://127.0.0.1:1", "feature \"nats\""),
        ("amqp://127.0.0.1:1", "feature \"rabbitmq\""),
        ("kafka://127.0.0.1:1", "feature \"kafka\""),
    ])
    .await;
}

#[cfg(all(feature = "fleet", feature = "nats", feature = "rabbitmq", feature = "kafka"))]
#[tokio::test]
async fn a_malformed_url_is_explained_without_its_password() {
    assert_invalid(&[
        ("nats://", "host"),
        ("nats://app:hunter2", "invalid port"),
        ("nats://app:hunter2@127.0.0.1:99999", "invalid port"),
        ("nats://,127.0.0.1:1", "host"),
        ("nats://127.0.0.1:1/prices", "takes no path"),
        ("nats://127.0.0.1:1,tls://127.0.0.1:2", "same scheme"),
        ("nats://a:hunter2@127.0.0.1:1,nats://b:hunter2@127.0.0.1:2", "same credentials"),
        ("nats://127.0.0.1:1?password=hunter2", "unknown parameter \"password\"; nats:// accepts creds"),
        ("nats://127.0.0.1:1?creds=missing.creds", "creds file \"missing.creds\""),
        ("nats://127.0.0.1:1?tls_ca=ca.pem", "need the scheme tls://"),
        ("nats://127.0.0.1:1?replicas=0", "from 1 to 5"),
        ("tls://127.0.0.1:1?tls_ca=missing.pem", "tls_ca file \"missing.pem\""),
        ("tls://127.0.0.1:1?tls_ca=Cargo.toml", "no PEM certificate"),
        ("amqp://app:hunter2/x@127.0.0.1:1", "%2F"),
        ("amqp://app:hunter2%ff@127.0.0.1:1", "not UTF-8"),
        ("amqp://127.0.0.1:1?heartbeat=soon", "heartbeat"),
        ("amqp://127.0.0.1:1?heartbeat=1&heartbeat=2", "twice"),
        ("amqps://127.0.0.1:1?tls_cert=a.pem", "together"),
        ("kafka://127.0.0.1:1?sasl=plain", "user and a password"),
        ("kafka://app:hunter2@127.0.0.1:1?sasl=gssapi", "scram-sha-512"),
        ("kafka://127.0.0.1:1?hunter2", "NAME=VALUE"),
        ("redis://app:hunter2@127.0.0.1:port", "port"),
        ("redis://:hunter2@127.0.0.1:1?tls_ca=ca.pem", "need the scheme rediss://"),
        ("rediss://127.0.0.1:1?ssl_cert_reqs=required", "rediss:// accepts db, tls_ca"),
        ("SASL_SSL://127.0.0.1:1", "kafkas"),
        ("flota://127.0.0.1:1", "FLOTA_BROKERS"),
    ])
    .await;
}

#[cfg(all(feature = "fleet", feature = "nats", feature = "rabbitmq", feature = "kafka"))]
#[tokio::test]
async fn an_unreachable_or_silent_broker_is_named() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // A bound socket that does not listen refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let check = async |scheme: &str, address: std::net::SocketAddr| {
        let options = flota_broadcast::Options::new().timeout(std::time::Duration::from_secs(3));
        let error =
            flota_broadcast::connect_with(&format!("{scheme}://app:hunter2@{address}"), options).await.unwrap_err();
        println!("{error}");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().contains(&address.to_string()) && !error.to_string().contains("hunter2"), "{error}");
    };
    let addresses = [silent.local_addr().unwrap(), closed.local_addr().unwrap()];
    let checks = ["redis", "nats", "amqp", "kafka"]
        .into_iter()
        .flat_map(|scheme| addresses.map(|address| check(scheme, address)));
    futures_util::future::join_all(checks).await;
}

#[tokio::test]
async fn a_name_must_be_valid_on_every_backend() {
    let broker = connect("memory://").await.unwrap();
    for name in ["a", "Prices_v2.eu-west", &"a".repeat(100)] {
        assert_eq!(broker.channel(name).await.unwrap().name(), name);
    }
    for name in ["", ".", "a..b", "a.", "a b", "a.*", "a>", "a/b", "preisänderung", "a\r\nPUB", &"a".repeat(101)] {
        let error = broker.channel(name).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidName, "{name:?}");
        assert!(error.to_string().contains(&format!("{name:?}")), "{error}");
    }
}
