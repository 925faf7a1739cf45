//! Short-lived tokens, on a server whose logins expire.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_tokio::config::Credentials;
use flota_tokio::{Client, Endpoint, Options, Policy, connect_with};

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

/// Makes `password` the only one of the user `app`.
fn accept_only(server: &Redis, password: &str) {
    server.ask(&["ACL", "SETUSER", "app", "on", "resetpass", &format!(">{password}"), "~*", "&*", "+@all"]);
}

fn file_of(server: &Redis) -> String {
    server.address().replace(':', "_")
}

/// Replaces all files at once, as Kubernetes does in the volume of a Secret.
#[cfg(unix)]
fn mount(folder: &Path, version: &str, files: &[(&str, &str)]) {
    use std::os::unix::fs::symlink;
    fs::create_dir_all(folder.join(version)).unwrap();
    for (name, password) in files {
        fs::write(folder.join(version).join(name), password).unwrap();
        if !folder.join(name).is_symlink() {
            symlink(Path::new("..data").join(name), folder.join(name)).unwrap();
        }
    }
    symlink(version, folder.join("..new")).unwrap();
    fs::rename(folder.join("..new"), folder.join("..data")).unwrap();
}

/// Why the broker at `server` is unavailable, once all the others are ready.
async fn only_failure(client: &Client, server: &Redis) -> String {
    let address = Endpoint::from(server.address);
    let fleet = eventually(
        || client.fleet(),
        |fleet| {
            fleet.iter().any(|broker| broker.address == address && broker.unready.is_some())
                && fleet.iter().all(|broker| broker.address == address || broker.ready)
        },
    )
    .await;
    fleet.iter().find_map(|broker| broker.unready.as_ref()).unwrap().detail.clone()
}

#[cfg(unix)]
#[tokio::test]
async fn each_broker_has_its_own_file_in_a_secret_volume_and_renews_its_open_connections() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let folder = servers[0].folder().join("tokens");
    let rotate = |serial: u32| {
        let tokens = [0, 1, 2].map(|cache| format!("cache-{cache}-{serial}"));
        servers.iter().zip(&tokens).for_each(|(server, token)| accept_only(server, token));
        // The first broker's file overrides that of its host, which the second one uses. The third has a host name.
        let names = [&*file_of(&servers[0]), "127.0.0.1", "localhost"].map(String::from);
        let files: Vec<_> = names.iter().zip(&tokens).map(|(name, token)| (name.as_str(), token.as_str())).collect();
        mount(&folder, &format!("..{serial}"), &files);
    };
    rotate(1);
    let urls = format!("{},{},localhost:{}", servers[0].address(), servers[1].address(), servers[2].address.port());
    let client = ready(Options::from_url(&urls).unwrap().password_file("app", &folder)).await;
    assert!(servers.iter().all(|server| server.text(&["CLIENT", "LIST"]).contains(" user=app ")));

    rotate(2);
    for server in &servers {
        let stats =
            eventually(|| server.text(&["INFO", "commandstats"]), |stats| stats.contains("cmdstat_auth:")).await;
        assert!(stats.lines().any(|line| line.starts_with("cmdstat_auth:") && line.contains("failed_calls=0")));
    }
    for server in &servers {
        assert!(server.count(&["CLIENT", "KILL", "USER", "app"]) > 0);
        eventually(|| server.text(&["CLIENT", "LIST"]), |list| list.contains(" user=app ")).await;
    }
    within(client.topic("t").send("x")).await.unwrap();
}

#[tokio::test]
async fn a_missing_file_is_named_and_stops_only_its_broker() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    servers.iter().for_each(|server| accept_only(server, &format!("secret-{}", server.address.port())));
    let folder = servers[0].folder().join("tokens");
    let file = |n: usize| folder.join(file_of(&servers[n]));
    let write = |n: usize| fs::write(file(n), format!("secret-{}\n", servers[n].address.port())).unwrap();
    fs::create_dir(&folder).unwrap();
    write(0);
    // A broker whose URL has a password needs no file.
    let own = format!("redis://app:secret-{}@{}", servers[2].address.port(), servers[2].address());
    let urls = format!("{},{}", servers[0].address(), servers[1].address());
    let options = Options::from_url(&urls).unwrap().brokers([own.parse().unwrap()]).unwrap();
    let client = connect_with(options.password_file("app", &folder)).await.unwrap();
    let why = only_failure(&client, &servers[1]).await;
    assert!(why.contains(file(1).to_str().unwrap()) && why.contains("does not exist"), "{why}");
    within(client.topic("t").send("x")).await.unwrap();
    assert_eq!(servers[1].count(&["DBSIZE"]), 0, "the client has connected as the default user");

    write(1);
    within(client.until(|fleet| fleet.iter().all(|broker| broker.ready))).await.unwrap();
    let mut diagnostics = client.diagnostics();
    fs::remove_file(file(0)).unwrap();
    let warning = reported(&mut diagnostics, "password_reload_failed").await.to_string();
    assert!(warning.contains(file(0).to_str().unwrap()) && !warning.contains("secret-"), "{warning}");
    assert!(client.fleet().iter().all(|broker| broker.ready));
}

#[tokio::test]
async fn a_bootstrap_name_and_the_brokers_in_its_roster_use_their_own_files() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let folder = servers[0].folder().join("tokens");
    fs::create_dir(&folder).unwrap();
    let seed = format!("localhost:{}", servers[0].address.port());
    let operator = ready(Options::from_url(&format!("{seed},{}", servers[1].address())).unwrap()).await;
    for broker in operator.fleet().iter() {
        within(operator.admin().add_to_roster(&broker.address)).await.unwrap();
    }
    for (server, file) in servers.iter().zip(["localhost".into(), file_of(&servers[1])]) {
        accept_only(server, &file);
        fs::write(folder.join(&file), &file).unwrap();
    }
    let client = connect_with(Options::from_bootstrap(&seed).unwrap().password_file("app", &folder)).await.unwrap();
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2)).await.unwrap();
    assert!(servers.iter().all(|server| server.text(&["CLIENT", "LIST"]).contains(" user=app ")));
}

#[tokio::test]
async fn the_callback_learns_the_broker_and_is_called_again_for_one_that_fails() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    (0..2).for_each(|n| issue(&servers[n as usize], n));
    let named = format!("localhost:{}", servers[0].address.port());
    let known = Arc::new(Mutex::new(vec![(named.clone(), 0)]));
    let (options, tokens) = (Options::from_url(&format!("{named},{}", servers[1].address())).unwrap(), known.clone());
    let options = options.credentials_for(3_600 * SECOND, move |broker| {
        let number = tokens.lock().unwrap().iter().find(|(address, _)| *address == broker.to_string()).map(|it| it.1);
        async move { Ok(token(number.ok_or("unknown cache")?)) }
    });
    let client = connect_with(options).await.unwrap();
    assert_eq!(only_failure(&client, &servers[1]).await, "the credentials callback failed: unknown cache");
    assert!(!connections(&servers[0], 0).is_empty());

    known.lock().unwrap().push((servers[1].address(), 1));
    eventually(|| connections(&servers[1], 1), |ids| !ids.is_empty()).await;

    // The token expires long before the next call is due.
    issue(&servers[1], 2);
    known.lock().unwrap()[1].1 = 2;
    servers[1].ask(&["ACL", "DELUSER", "user1"]);
    eventually(|| connections(&servers[1], 2), |ids| !ids.is_empty()).await;
}
