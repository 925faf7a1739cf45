//! Certificate verification, its errors, and certificate renewal.

use std::fs;
use std::process::Command;

use flota_core::output::UnreadyReason;
use flota_test_support::certs::Authority;
use flota_tokio::{Options, Tls, connect_with};

use crate::connect::fixtures::{NAME, Secured, mutual_tls, ready, refusal, reported};
use crate::support::{Broadcaster, discovery, free_udp_port, has_run, require_redis, within};

#[tokio::test]
async fn a_server_that_fails_verification_receives_no_command() {
    require_redis!();
    let (ca, stranger) = (Authority::new(), Authority::new());
    let system_roots = Tls::new().server_name(NAME);
    for (identity, tls, expected) in [
        (stranger.issue("a", &[NAME]), mutual_tls(&ca), format!("not signed by a CA in {}", ca.ca())),
        (ca.issue("b", &[NAME]), system_roots, "not signed by a CA that the system trusts".into()),
        (ca.issue("c", &["a.test", "10.0.0.1"]), mutual_tls(&ca), format!("is for a.test, 10.0.0.1, not for {NAME}")),
        (ca.issue("d", &[NAME]), Tls::new().ca_file(ca.ca()), format!("is for {NAME}, not for 127.0.0.1")),
        (ca.issue("e", &[]), mutual_tls(&ca), "has no subjectAltName".into()),
        (ca.issue_expired("f", &[NAME]), mutual_tls(&ca), "expired at 2020-01-02T00:00:00Z".into()),
    ] {
        let server = Secured::with(&ca, &identity, &["--tls-auth-clients", "no"]);
        let options = || Options::from_url(&format!("rediss://:secret@{}", server.tls)).unwrap();
        let why = refusal(options().tls(tls.clone())).await;
        assert!(why.reason == UnreadyReason::Tls && why.detail.contains(&expected), "{why:?}");
        assert!(!has_run(&server.redis, "hello") && !has_run(&server.redis, "auth"));

        // The same check sees the login once verification is off.
        let client = ready(options().tls(tls.danger_accept_invalid_certs())).await;
        assert!(has_run(&server.redis, "hello"));
        reported(&mut client.diagnostics(), "tls_unverified").await;
    }
}

#[tokio::test]
async fn a_refused_client_certificate_is_explained() {
    require_redis!();
    let (ca, stranger) = (Authority::new(), Authority::new());
    let (expired, foreign) = (ca.issue_expired("expired", &[]), stranger.issue("foreign", &[]));
    for protocol in ["TLSv1.3", "TLSv1.2"] {
        let server = Secured::with(&ca, &ca.issue("server", &[NAME]), &["--tls-protocols", protocol]);
        let base = || Tls::new().ca_file(ca.ca()).server_name(NAME);
        for (tls, expected) in [
            (base(), "a client certificate".to_string()),
            (base().client_cert(&expired.cert, &expired.key), format!("{} expired at 2020-01-02", expired.cert)),
            (
                base().client_cert(&foreign.cert, &foreign.key),
                format!("CA of the client certificate in {}", foreign.cert),
            ),
        ] {
            let why = refusal(server.options(tls)).await;
            assert!(why.reason == UnreadyReason::Tls && why.detail.contains(&expected), "{protocol}: {why:?}");
        }
        ready(server.options(mutual_tls(&ca))).await;
    }
}

#[tokio::test]
async fn plaintext_against_tls_gets_a_hint_in_both_directions() {
    require_redis!();
    let ca = Authority::new();
    let server = Secured::start(&ca);
    let why = refusal(Options::from_url(&server.tls.to_string()).unwrap()).await;
    assert!(why.detail.contains("use a rediss:// URL"), "{why:?}");

    let client = connect_with(Options::from_url(&server.redis.address.to_string()).unwrap().tls(mutual_tls(&ca))).await;
    let client = client.unwrap();
    within(client.until(|fleet| fleet.iter().any(|broker| broker.unready.is_some()))).await.unwrap();
    let why = client.fleet()[0].unready.clone().unwrap();
    assert!(why.detail.contains("TLS port"), "{why:?}");
}

#[tokio::test]
async fn the_marker_of_an_announcement_does_not_switch_encryption() {
    require_redis!();
    let ca = Authority::new();
    let server = Secured::start(&ca);
    for (address, wrong_marker, tls) in
        [(server.tls, "plain", Some(mutual_tls(&ca))), (server.redis.address, "tls", None)]
    {
        let port = free_udp_port();
        let options = tls.into_iter().fold(Options::from(discovery(port)), Options::tls);
        let client = connect_with(options).await.unwrap();
        let up = format!("imq-broker\t00000001-0000-4000-8000-000000000000\tup\t{address}\t60\t{wrong_marker}");
        Broadcaster::to(port).send(up.as_bytes());
        within(client.topic("t").send("a")).await.unwrap();
    }
}

#[tokio::test]
async fn new_connections_use_renewed_files() {
    require_redis!();
    let (old, new) = (Authority::new(), Authority::new());
    let server = Secured::start(&old);
    let client = ready(server.options(mutual_tls(&old))).await;
    let mut diagnostics = client.diagnostics();
    let reconnect = async || {
        server.redis.ask(&["CLIENT", "KILL", "LADDR", &server.tls.to_string()]);
        within(client.topic("t").send("a")).await.unwrap();
    };

    // The certificate is replaced before its key.
    let renewed = new.issue("client", &[]);
    fs::copy(&renewed.cert, old.path("client.crt")).unwrap();
    reconnect().await;
    assert!(reported(&mut diagnostics, "tls_reload_failed").await.message().contains(&old.path("client.key")));

    fs::copy(&renewed.key, old.path("client.key")).unwrap();
    fs::copy(new.ca(), old.ca()).unwrap();
    // Redis 6.2 sets one file at a time, so the server's files are replaced in place.
    let identity = new.issue("server", &[NAME]);
    for (setting, file) in [("tls-cert-file", &identity.cert), ("tls-key-file", &identity.key)] {
        fs::copy(file, &server.redis.ask(&["CONFIG", "GET", setting])[1]).unwrap();
    }
    assert_eq!(server.redis.ask(&["CONFIG", "SET", "tls-ca-cert-file", &new.ca()]), ["OK"]);
    reconnect().await;
    reported(&mut diagnostics, "tls_reloaded").await;
}

/// Before OpenSSL 3.2, `openssl x509 -req` without extensions issues X.509 version 1 certificates, which servers accept.
#[tokio::test]
async fn a_client_certificate_and_an_encrypted_rsa_key_from_openssl_work() {
    require_redis!();
    if Command::new("openssl").arg("version").output().is_err() {
        return flota_test_support::report_skip("openssl is not installed");
    }
    let ca = Authority::new();
    for args in [
        "req -newkey rsa:2048 -nodes -subj /CN=client -keyout plain.key -out client.csr",
        "x509 -req -in client.csr -CA ca.crt -CAkey ca.key -set_serial 1 -out client.crt",
        "pkcs8 -topk8 -v2 aes-256-cbc -in plain.key -passout pass:phrase -out client.key",
    ] {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(ca.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let tls = Tls::new().ca_file(ca.ca()).server_name(NAME).client_cert(ca.path("client.crt"), ca.path("client.key"));
    let server = Secured::start(&ca);
    ready(server.options(tls.key_passphrase("phrase"))).await;
}
