//! `flota publish` reaches every `flota subscribe`.

use crate::support::{Redis, Running, require_redis, run};

fn at<'a>(servers: &'a [String], args: &[&'a str]) -> Vec<&'a str> {
    args.iter().copied().chain(servers.iter().flat_map(|server| ["--broker", server])).collect()
}

#[test]
fn every_subscriber_prints_the_published_messages() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    run(&at(&addresses, &["publish", "news", "early"]), b"").succeeded();
    let listen = ["subscribe", "news", "--json", "--max", "4", "-v"];
    let listeners = [(); 2].map(|()| Running::start(&at(&addresses, &listen)));
    listeners.iter().for_each(|listener| drop(listener.until_said("listening to news")));
    let publish = ["publish", "news", "--key", "k", "--header", "a=b", "--json"];
    let sums = run(&at(&addresses, &publish), b"1\n2\n3\n").succeeded().json();
    assert_eq!((&sums[0]["sent"], &sums[0]["failed"]), (&3.into(), &0.into()));
    run(&at(&addresses, &["publish", "news", "4"]), b"").succeeded();
    for listener in listeners {
        let heard = listener.ended().succeeded().json();
        let mut bodies: Vec<&str> = heard.iter().map(|message| message["body"].as_str().unwrap()).collect();
        bodies.sort_unstable();
        assert_eq!(bodies, ["1", "2", "3", "4"]);
        let first = heard.iter().find(|message| message["body"] == "1").unwrap();
        assert_eq!(
            (&first["key"], &first["headers"]["a"], &first["channel"]),
            (&"k".into(), &"b".into(), &"news".into())
        );
        assert!(addresses.iter().any(|address| first["broker"] == **address), "{first}");
    }
}

#[test]
fn subscribe_exits_on_idle_timeout_or_sigterm() {
    require_redis!();
    let server = Redis::start();
    let addresses = [server.address()];
    let silent = run(&at(&addresses, &["subscribe", "news", "--idle", "2"]), b"").succeeded();
    assert_eq!(silent.text(), "");
    let listener = Running::start(&at(&addresses, &["subscribe", "news", "-v"]));
    listener.until_said("listening to news");
    listener.signal("TERM");
    listener.ended().succeeded();
    assert_eq!(server.text(&["KEYS", "*"]), "streaming:mq:store", "nothing of it is left");
}
