//! Each check of the doctor against real servers.

use std::collections::BTreeSet;
use std::time::Duration;

use flota_test_support::certs::Authority;
use flota_tokio::diagnostic::Level;
use flota_tokio::{Client, Config, Finding, Options, Tls, connect_with};

use crate::support::Proxy;
use crate::support::{
    Redis, client_of, client_with, eventually, free_tcp_port, require_redis, stream, versions, within,
};

const SAFE: [&str; 4] = ["--appendonly", "yes", "--maxmemory", "100mb"];

async fn examine(client: &Client) -> Vec<Finding> {
    let admin = client.admin();
    let snapshot = within(admin.snapshot()).await.unwrap();
    within(admin.doctor().examine(&snapshot)).await
}

/// Asserts that a finding has this level and code, and `text` in its message or hint.
#[track_caller]
fn expect<'a>(findings: &'a [Finding], level: Level, code: &str, text: &str) -> &'a Finding {
    let is_it =
        |finding: &&Finding| (finding.level(), finding.code()) == (level, code) && finding.to_string().contains(text);
    findings.iter().find(is_it).unwrap_or_else(|| panic!("no {level} {code} with {text:?} in {findings:#?}"))
}

/// Without `broker_slow`, which a loaded machine can cause.
fn codes(findings: &[Finding]) -> Vec<&str> {
    findings.iter().map(Finding::code).filter(|code| *code != "broker_slow").collect()
}

async fn connect_as(server: &Redis, rules: &str, namespace: Option<&str>) -> Client {
    let words: Vec<&str> =
        ["ACL", "SETUSER", "app", "reset", "on", ">pw"].into_iter().chain(rules.split_whitespace()).collect();
    assert_eq!(server.ask(&words), ["OK"]);
    let options = Options::from_url(&format!("redis://app:pw@{}", server.address)).unwrap();
    let client = connect_with(namespace.into_iter().fold(options, Options::namespace)).await.unwrap();
    within(client.ready()).await.unwrap();
    client
}

#[tokio::test]
async fn a_working_fleet_has_no_findings() {
    require_redis!();
    let servers = Redis::several(2, &SAFE);
    let client = client_of(&servers).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    for body in ["a", "b"] {
        within(client.topic("t").send(body)).await.unwrap();
    }
    let _in_flight = within(jobs.next()).await.unwrap();
    assert_eq!(codes(&examine(&client).await), [""; 0]);
}

#[tokio::test]
async fn unsafe_settings_are_reported_with_their_fix() {
    require_redis!();
    let servers = [Redis::with(&["--maxmemory-policy", "allkeys-lru", "--maxclients", "5"])];
    let client = client_of(&servers).await;
    let mut others = [(); 3].map(|()| servers[0].connect());
    others.iter_mut().for_each(|wire| assert_eq!(wire.ask(&["PING"]), ["PONG"]));
    let findings = examine(&client).await;
    assert_eq!(findings[0].broker(), Some(&servers[0].address.into()));
    expect(&findings[..1], Level::Error, "eviction_policy", "`CONFIG SET maxmemory-policy noeviction`");
    expect(&findings, Level::Warn, "no_persistence", "a restart loses every message");
    expect(&findings, Level::Warn, "memory_unlimited", "`CONFIG SET maxmemory ");
    expect(&findings, Level::Warn, "connections_nearly_full", "of 5 connections");
}

#[tokio::test]
async fn a_failed_snapshot_is_an_error_whether_or_not_it_stops_writes() {
    require_redis!();
    let servers = [Redis::with(&["--save", "3600 1", "--stop-writes-on-bgsave-error", "no"])];
    let (server, client) = (&servers[0], client_of(&servers).await);
    expect(&examine(&client).await, Level::Warn, "no_persistence", "since its last snapshot");
    // The server cannot rename its snapshot to the name of a directory.
    std::fs::create_dir(format!("{}/dump.rdb", server.ask(&["CONFIG", "GET", "dir"])[1])).unwrap();
    server.ask(&["BGSAVE"]);
    eventually(|| server.ask(&["INFO", "persistence"]).remove(0), |info| info.contains("bgsave_status:err")).await;
    expect(&examine(&client).await, Level::Error, "persistence_failing", "last snapshot failed");
    server.ask(&["CONFIG", "SET", "stop-writes-on-bgsave-error", "yes"]);
    let refused = connect_with(Config::brokers([server.address.to_string()]).unwrap()).await.unwrap();
    within(refused.until(|fleet| fleet.iter().any(|broker| broker.unready.is_some()))).await.unwrap();
    expect(&examine(&refused).await, Level::Error, "persistence_failing", "refuses all writes");
}

#[tokio::test]
async fn memory_pressure_raises_the_level_of_an_abandoned_group() {
    require_redis!();
    let servers = [Redis::with(&SAFE)];
    let (server, client) = (&servers[0], client_of(&servers).await);
    let topic = client.topic("orders");
    let [mut live, mut old] =
        [within(topic.group("live").subscribe()).await, within(topic.group("old").subscribe()).await]
            .map(Result::unwrap);
    within(topic.send("first")).await.unwrap();
    for jobs in [&mut live, &mut old] {
        within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    }
    within(old.close(Duration::ZERO)).await.unwrap();
    within(topic.send("second")).await.unwrap();
    within(within(live.next()).await.unwrap().done()).await.unwrap();
    eventually(|| server.ask(&["CLIENT", "LIST"]).remove(0), |clients| !clients.contains("old")).await;
    let findings = examine(&client).await;
    let found = expect(&findings, Level::Info, "abandoned_group", "`flota groups delete orders old`");
    assert_eq!((found.topic(), found.group(), codes(&findings).len()), (Some("orders"), Some("old"), 1));

    // Large enough that the connections' buffers do not matter.
    server.ask(&["SETRANGE", "ballast", "40000000", "x"]);
    let used = server.info("memory", "used_memory");
    server.ask(&["CONFIG", "SET", "maxmemory", &(used * 100 / 88).to_string()]);
    let findings = examine(&client).await;
    expect(&findings, Level::Warn, "memory_nearly_full", "topic orders has the most messages");
    expect(&findings, Level::Warn, "abandoned_group", "nearly full");
    server.ask(&["CONFIG", "SET", "maxmemory", &(used / 2).to_string()]);
    let findings = examine(&client).await;
    expect(&findings, Level::Error, "memory_full", "refuses new messages");
    expect(&findings, Level::Error, "abandoned_group", "is full");
}

#[tokio::test]
async fn waiting_messages_are_explained() {
    require_redis!();
    let servers = [Redis::with(&SAFE)];
    let (server, client) = (&servers[0], client_of(&servers).await);
    let mut consumers = Vec::new();
    for topic in ["running", "stopped", "paused"] {
        // The id dates the message to 1970.
        server.ask(&["XADD", &stream(topic, 0), "1-1", "payload", "old"]);
        let mut jobs = within(client.topic(topic).group("g").subscribe()).await.unwrap();
        let job = within(jobs.next()).await.unwrap();
        consumers.push((job, jobs));
    }
    for (job, jobs) in consumers.drain(1..) {
        drop(job.release());
        within(jobs.close(Duration::from_secs(5))).await.unwrap();
    }
    within(client.admin().pause_group("paused", "g")).await.unwrap();
    within(client.topic("unread").send("a")).await.unwrap();
    within(client.topic("later").send(flota_tokio::Message::new("a").delay(Duration::from_millis(1)))).await.unwrap();
    eventually(|| server.ask(&["CLIENT", "LIST"]).remove(0), |clients| !clients.contains("stopped")).await;
    let findings = within(async {
        loop {
            let findings = examine(&client).await;
            if codes(&findings).contains(&"scheduled_overdue") {
                return findings;
            }
        }
    })
    .await;
    assert!(findings.iter().all(|finding| finding.topic() != Some("running")), "{findings:#?}");
    assert!(
        findings.iter().any(|finding| (finding.code(), finding.topic()) == ("no_consumers", Some("stopped"))),
        "{findings:#?}"
    );
    expect(&findings, Level::Warn, "group_paused", "`flota groups resume paused g`");
    expect(&findings, Level::Info, "no_consumers", "topic unread has 1 message and no consumer group");
    expect(&findings, Level::Info, "scheduled_overdue", "topic later");
    let item = server.ask(&["ZRANGE", "streaming:mq:delay:later:0", "0", "0"]).remove(0);
    server.ask(&["ZADD", "streaming:mq:delay:later:0", "1", &item]);
    expect(&examine(&client).await, Level::Error, "scheduled_overdue", "topic later");
}

#[tokio::test]
async fn dead_letters_show_their_most_common_reason() {
    require_redis!();
    let servers = [Redis::with(&SAFE)];
    let client = client_of(&servers).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    for reason in ["bad\nprice", "bad\nprice", "timeout"] {
        within(client.topic("t").send("a")).await.unwrap();
        within(within(jobs.next()).await.unwrap().reject(reason)).await.unwrap();
    }
    let text = r#"group g gave the reason "bad\nprice" for 2 of the last 3"#;
    assert_eq!(expect(&examine(&client).await, Level::Warn, "dead_letters", text).group(), Some("g"));
    let without_scripts = connect_as(&servers[0], "~* &* +@all -eval", None).await;
    expect(&examine(&without_scripts).await, Level::Warn, "dead_letters", text);
}

#[tokio::test]
async fn missing_permissions_are_named_without_changing_data() {
    require_redis!();
    let page = include_str!("../../../docs/managed-servers.md");
    let smallest = page.split("ACL SETUSER flota on >PASSWORD").nth(2).unwrap().split("```").next().unwrap();
    for version in versions::installed() {
        let server = Redis::of(&version.program, &SAFE);
        let findings = examine(&connect_as(&server, smallest, None).await).await;
        assert_eq!(codes(&findings), ["check_skipped"; 2], "{findings:#?}");
        expect(
            &findings,
            Level::Info,
            "check_skipped",
            "the eviction policy, persistence, memory, connections: the broker denies INFO",
        );

        // Without EVAL, every version is probed with the commands themselves.
        for (rules, fix) in
            [("-xack -xadd", "+xadd +xack"), ("-eval -xtrim", "+eval +xtrim"), ("-xinfo -scan", "+scan")]
        {
            let client = connect_as(&server, &format!("~shop:* &* +@all {rules}"), Some("shop")).await;
            let changes = server.info("persistence", "rdb_changes_since_last_save");
            let findings = examine(&client).await;
            let level = if fix == "+scan" { Level::Warn } else { Level::Error };
            expect(&findings, level, "missing_permission", &format!("`ACL SETUSER app {fix}`"));
            assert!(!codes(&findings).contains(&"broker_unavailable"), "{findings:#?}");
            assert_eq!(server.info("persistence", "rdb_changes_since_last_save"), changes);
        }
        let findings = examine(&connect_as(&server, "~streaming:mq:* &* +@all", None).await).await;
        expect(&findings, Level::Error, "missing_permission", "`ACL SETUSER app '~stream:topic:*'`");
        server.ask(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
        let findings = examine(&connect_as(&server, "~* &* +@all -info", None).await).await;
        expect(&findings, Level::Error, "eviction_policy", "volatile-lru");
    }
}

#[tokio::test]
async fn probes_are_reused() {
    require_redis!();
    let servers = [Redis::start()];
    let admin = client_of(&servers).await.admin();
    let (snapshot, mut doctor) = (within(admin.snapshot()).await.unwrap(), admin.doctor());
    let first = within(doctor.examine(&snapshot)).await;
    servers[0].ask(&["CONFIG", "RESETSTAT"]);
    assert_eq!(within(doctor.examine(&snapshot)).await, first);
    assert!(!crate::support::has_run(&servers[0], "eval"));
}

#[tokio::test]
async fn a_slow_broker_and_a_clone_are_named() {
    require_redis!();
    let servers = Redis::several(2, &SAFE);
    servers.iter().for_each(|server| drop(server.ask(&["SET", "streaming:mq:store", "copied"])));
    let proxy = Proxy::to(servers[1].address);
    let client =
        client_with(Config::brokers([servers[0].address.to_string(), proxy.address.to_string()]).unwrap()).await;
    within(client.until(|fleet| fleet.iter().all(|broker| broker.ready))).await.unwrap();
    proxy.delay_replies(Duration::from_millis(260));
    let findings = examine(&client).await;
    expect(&findings, Level::Warn, "broker_slow", &format!("`flota drain {}`", proxy.address));
    let clone = expect(&findings, Level::Error, "duplicate_store", "`DEL streaming:mq:store`").to_string();
    assert!(clone.contains(&servers[0].address.to_string()) && clone.contains(&proxy.address.to_string()), "{clone}");
}

#[tokio::test]
async fn a_broker_that_returns_without_its_data_has_vanished() {
    require_redis!();
    let mut servers = [Redis::start()];
    let client = client_of(&servers).await;
    within(client.topic("t").send("a")).await.unwrap();
    let (mut monitor, mut doctor) = (client.admin().monitor(), client.admin().doctor());
    let mut examine = async || doctor.examine(&monitor.refresh().await.unwrap()).await;
    within(examine()).await;
    servers[0].kill();
    let findings = within(examine()).await;
    expect(&findings, Level::Error, "broker_unavailable", "1 message cannot be consumed");
    expect(&findings, Level::Error, "no_broker", "no broker is available");
    servers[0].start_again();
    within(client.ready()).await.unwrap();
    expect(&within(examine()).await, Level::Error, "broker_vanished", "1 unprocessed message");
}

#[tokio::test]
async fn expiring_certificates_are_reported() {
    require_redis!();
    let (ca, names) = (Authority::new(), ["127.0.0.1"]);
    let soon = |file| ca.issue_expiring(file, &names, Duration::from_secs(10 * 86_400 + 3_600));
    let broker_expiring = "the broker's certificate expires in 10 days";
    for (broker, own, expected) in [
        (ca.issue("a", &names), ca.issue("b", &[]), None),
        (soon("c"), ca.issue("d", &[]), Some((Level::Warn, broker_expiring))),
        (ca.issue("e", &names), soon("f"), Some((Level::Warn, "this client's certificate expires in 10 days"))),
        (
            ca.issue_expired("g", &names),
            ca.issue("h", &[]),
            Some((Level::Error, "the broker's certificate has expired")),
        ),
        (ca.issue("i", &names), ca.issue_expired("j", &[]), Some((Level::Error, "this client's certificate expired"))),
    ] {
        let port = free_tcp_port();
        let _server = Redis::with(&ca.server_args(port, &broker).iter().map(String::as_str).collect::<Vec<_>>());
        let tls = Tls::new().ca_file(ca.ca()).client_cert(own.cert, own.key);
        let client =
            connect_with(Options::from_url(&format!("rediss://127.0.0.1:{port}")).unwrap().tls(tls)).await.unwrap();
        let findings = examine(&client).await;
        let about: BTreeSet<_> =
            findings.iter().filter(|finding| finding.message().contains("certificate")).map(Finding::code).collect();
        match expected {
            Some((level, text)) => drop(expect(&findings, level, "certificate_expiry", text)),
            None => assert_eq!(about, BTreeSet::new()),
        }
    }
}
