//! Short-lived tokens, on a server whose logins expire.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use flota_tokio::config::Credentials;
use flota_tokio::{Options, Policy, connect_with};

use crate::connect::fixtures::{ready, reported};
use crate::support::{Redis, eventually, require_redis, within};

const SECOND: Duration = Duration::from_secs(1);

/// Each token is a user of its own, because `ACL DELUSER` closes the connections of that user, as an expiry does.
fn token(number: u32) -> Credentials {
    Credentials { user: format!("user{number}"), password: number.to_string().repeat(1_800) }
}

fn issue(server: &Redis, number: u32) {
    let Credentials { user, password } = token(number);
    server.ask(&["ACL", "SETUSER", &user, "on", &format!(">{password}"), "~*", "&*", "+@all"]);
}

/// The client ids of the connections that are logged in with a token.
fn connections(server: &Redis, number: u32) -> BTreeSet<String> {
    let (list, user) = (server.text(&["CLIENT", "LIST"]), format!(" user=user{number} "));
    list.lines().filter(|line| line.contains(&user)).map(|line| line.split(' ').next().unwrap().into()).collect()
}

#[tokio::test]
async fn no_send_fails_and_no_job_repeats_while_tokens_expire() {
    require_redis!();
    let (server, newest) = (Redis::with(&["--notify-keyspace-events", "Ex"]), Arc::new(AtomicU32::new(0)));
    issue(&server, 0);
    let issued = newest.clone();
    let options = Options::from_url(&format!("localhost:{}", server.address.port())).unwrap();
    let client =
        ready(options.credentials_from(SECOND, move || std::future::ready(Ok(token(issued.load(SeqCst)))))).await;
    let topic = client.topic("t").policy(Policy::AtMostOnce);
    let mut jobs = within(topic.group("g").subscribe()).await.unwrap();
    let _blocked = within(client.topic("idle").group("g").subscribe()).await.unwrap();
    let _with_notifications = within(client.list("mail").subscribe()).await.unwrap();
    eventually(|| connections(&server, 0), |ids| ids.len() == 5).await;
    let before = connections(&server, 0);

    let rotate = async {
        for number in 1..=3 {
            issue(&server, number);
            newest.store(number, SeqCst);
            eventually(|| connections(&server, number - 1), BTreeSet::is_empty).await;
            server.ask(&["ACL", "DELUSER", &token(number - 1).user]);
        }
    };
    let work = async {
        for number in 0.. {
            within(topic.send(format!("{number}"))).await.unwrap();
            let job = within(jobs.next()).await.unwrap();
            assert_eq!((job.text().unwrap(), job.attempt()), (&*format!("{number}"), 1));
            job.done();
        }
    };
    tokio::select! { () = rotate => {}, () = work => {} }
    within(topic.send("last")).await.unwrap();
    assert_eq!(connections(&server, 3), before);
}

#[tokio::test]
async fn a_failing_callback_is_reported_and_called_again() {
    require_redis!();
    let (server, calls) = (Redis::start(), AtomicU32::new(0));
    issue(&server, 0);
    let (proceed, may_proceed) = tokio::sync::watch::channel(false);
    let options = Options::from_url(&server.address()).unwrap().credentials_from(3_600 * SECOND, move || {
        let (call, mut may_proceed) = (calls.fetch_add(1, SeqCst), may_proceed.clone());
        assert_ne!(call, 1, "a bug in the callback");
        async move {
            if call == 0 {
                return Err("no identity".into());
            }
            may_proceed.wait_for(|may| *may).await?;
            Ok(token(0))
        }
    });
    let client = connect_with(options).await.unwrap();
    within(client.until(|fleet| fleet.iter().any(|broker| broker.unready.is_some()))).await.unwrap();
    assert!(client.fleet()[0].unready.as_ref().unwrap().detail.starts_with("the credentials callback failed: "));
    assert_eq!(server.count(&["DBSIZE"]), 0, "the client has connected as the default user");
    proceed.send(true).unwrap();
    within(client.until(|fleet| fleet[0].ready)).await.unwrap();
    assert_eq!(connections(&server, 0).len(), 1);
}

#[tokio::test]
async fn a_password_that_the_server_does_not_know_yet_stops_nothing() {
    require_redis!();
    let server = Redis::start();
    let file = server.folder().join("password");
    issue(&server, 0);
    fs::write(&file, token(0).password).unwrap();
    let client = ready(Options::from_url(&server.address()).unwrap().password_file("user0", &file)).await;
    let mut diagnostics = client.diagnostics();
    fs::write(&file, "").unwrap();
    assert!(reported(&mut diagnostics, "password_reload_failed").await.message().contains("empty"));
    fs::write(&file, "next-secret").unwrap();
    assert!(!reported(&mut diagnostics, "password_refused").await.message().contains("next-secret"));

    // The read connection is new.
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    within(client.topic("t").send("x")).await.unwrap();
    within(jobs.next()).await.unwrap().done();

    server.ask(&["ACL", "SETUSER", "user0", "resetpass", ">next-secret"]);
    let accepted = || {
        let stats = server.text(&["INFO", "commandstats"]);
        let line = stats.lines().find_map(|line| line.strip_prefix("cmdstat_auth:")).unwrap();
        let count = |name| line.split(',').find_map(|it| it.strip_prefix(name)).unwrap().parse::<u32>().unwrap();
        count("calls=") - count("failed_calls=")
    };
    eventually(accepted, |count| *count == 2).await;
}
