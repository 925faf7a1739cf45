//! TLS, SASL and ACLs.

use std::time::Duration;

use flota_broadcast::{ErrorKind, Message, Options, Outcome, connect};

use super::{Kafka, open_patiently, start_node};
use crate::recorder::Recorder;
use crate::rig::{Rig, assert_error, blocking, check_tls_and_login, eventually, open, try_open, unique_name};
use crate::servers::{Certificates, KafkaNode, LOGIN};

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_login_come_from_the_url() {
    let certificates = Certificates::new();
    let node = blocking(|| KafkaNode::start("", Some(&certificates)));
    check_tls_and_login("kafkas", node.sasl_port, &certificates).await;

    let (port, cert, key) = (node.sasl_port, &certificates.client.cert, &certificates.server.key);
    let error = connect(&format!("kafkas://127.0.0.1:{port}?tls_cert={cert}&tls_key={key}")).await;
    assert_error(&error.unwrap_err(), ErrorKind::InvalidUrl, &["tls_key"]);
    let error = connect(&format!("kafka://{LOGIN}@127.0.0.1:{port}")).await;
    assert_error(&error.unwrap_err(), ErrorKind::Unavailable, &["TLS"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sasl_mechanism_comes_from_the_url() {
    let (rig, name) = (Kafka::start().await, unique_name());
    for mechanism in ["scram-sha-256", "scram-sha-512"] {
        let channel = open_patiently(&format!("{}?sasl={mechanism}", rig.url_of("app")), &name).await;
        let mut recorder = Recorder::subscribe(&channel).await;
        channel.publish(mechanism).await.unwrap();
        recorder.expect([mechanism]).await;

        let error = connect(&format!("kafka://app:wrong@127.0.0.1:{}?sasl={mechanism}", rig.node.sasl_port)).await;
        assert_error(&error.unwrap_err(), ErrorKind::Refused, &[&mechanism.to_uppercase()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_login_is_a_clear_error() {
    let rig = Kafka::start().await;
    let error = connect(&format!("kafka://127.0.0.1:{}", rig.node.sasl_port)).await;
    assert_error(&error.unwrap_err(), ErrorKind::Unavailable, &["SASL"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_logins_and_idle_connections_are_no_gap() {
    let rig = Kafka::on(start_node("connections.max.reauth.ms=10000\nconnections.max.idle.ms=8000")).await;
    let channel = open(&rig.url_of("app"), &unique_name()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    tokio::time::sleep(Duration::from_secs(25)).await;
    channel.publish("after").await.unwrap();
    recorder.expect(["before", "after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_needs_no_permission_on_a_group_or_the_cluster() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.allow("minimal", &name, &["Create", "Describe", "Read", "Write"]);
    let channel = open_patiently(&rig.url_of("minimal"), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let refusal = "User:minimal is Denied operation = DESCRIBE from host = 127.0.0.1 on resource = Group";
    eventually("the lookup of the group is refused", async || rig.node.log().matches(refusal).count() >= 2).await;
    channel.publish("a").await.unwrap();
    recorder.expect(["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_is_refused_until_it_has_its_permissions() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let url = rig.url_of("restricted");
    assert_error(&try_open(&url, &name, Options::new()).await.unwrap_err(), ErrorKind::Refused, &["ACLs"]);
    rig.allow("restricted", &name, &["Describe"]);
    assert_error(&try_open(&url, &name, Options::new()).await.unwrap_err(), ErrorKind::Refused, &["creating", "ACLs"]);

    let mut recorder = Recorder::subscribe(&open_patiently(&rig.url(), &name).await).await;
    let gateway = super::Gateway::start(rig.node.sasl_port).await;
    let channel =
        open_patiently(&url.replace(&rig.node.sasl_port.to_string(), &gateway.proxy.port.to_string()), &name).await;
    assert_error(&channel.publish("rejected").await.unwrap_err(), ErrorKind::Refused, &["ACLs"]);
    rig.allow("restricted", &name, &["Write"]);
    channel.publish("accepted").await.unwrap();
    // The refusals have not cost the publisher its idempotence.
    gateway.lose_next_confirmation();
    channel.publish("once").await.unwrap();
    channel.publish("last").await.unwrap();
    recorder.expect(["accepted", "once", "last"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_is_refused_until_it_may_read() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.allow("blind", &name, &["Create", "Write"]);
    let channel = open_patiently(&rig.url_of("blind"), &name).await;
    let subscribed = channel.subscribe(async |_: Message| Ok(Outcome::Done)).await;
    assert_error(&subscribed.unwrap_err(), ErrorKind::Refused, &["ACLs"]);

    rig.allow("blind", &name, &["Read"]);
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("a").await.unwrap();
    recorder.expect(["a"]).await;
}
