//! List queues: pushed to and taken from.

use crate::support::{Redis, require_redis, run};

#[test]
fn a_pushed_message_is_popped_once() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let brokers: Vec<String> = servers.iter().flat_map(|server| ["--broker".to_string(), server.address()]).collect();
    let at = |args: &[&str], input: &[u8]| {
        let args: Vec<&str> = args.iter().copied().chain(brokers.iter().map(String::as_str)).collect();
        run(&args, input)
    };
    at(&["push", "mail:client", r#"{"to": "Ada"}"#], b"").succeeded();
    at(&["push", "mail:client", "--gzip"], b"one\n2\nthree\n").succeeded();
    let said = at(&["pop", "mail:client", "--max", "4", "--idle", "20"], b"").succeeded().text();
    let mut lines: Vec<&str> = said.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["2", "one", "three", r#"{"to": "Ada"}"#]);
    for server in &servers {
        assert_eq!(server.text(&["EXISTS", "imq:mail:client"]), "0");
    }
    let said = at(&["pop", "mail:client", "--idle", "2"], b"").succeeded().text();
    assert_eq!(said, "");
}

#[test]
fn pop_json_includes_the_sender() {
    require_redis!();
    let server = Redis::start();
    let address = server.address();
    run(&["push", "mail", "hello", "--from", "Alpha", "--broker", &address], b"").succeeded();
    let said = run(&["pop", "mail", "--max", "1", "--json", "--broker", &address], b"").succeeded().text();
    let line: serde_json::Value = serde_json::from_str(&said).expect("a line of JSON");
    assert_eq!((&line["body"], &line["from"], &line["broker"]), (&"hello".into(), &"Alpha".into(), &address.into()));
}

#[test]
fn an_invalid_queue_name_is_reported() {
    let said = run(&["push", "a b", "x", "--broker", "127.0.0.1:1"], b"");
    assert_ne!(said.code(), 0);
    assert!(said.err.contains("invalid list queue name"), "{said:?}");
}

#[test]
fn push_refuses_input_that_is_not_utf8() {
    require_redis!();
    let server = Redis::start();
    let address = server.address();
    let push = |args: &[&str], input: &[u8]| run(&[&["push", "mail", "--broker", &address], args].concat(), input);
    let one = push(&["-"], b"a\xff");
    assert_eq!((one.code(), one.out.len()), (2, 0), "{one:?}");
    assert!(one.err.contains("not UTF-8") && one.err.contains("base64"), "{one:?}");
    assert_eq!(server.text(&["EXISTS", "imq:mail"]), "0");
    let lines = push(&[], b"1\n2\na\xff\n4\n");
    assert!(lines.code() == 2 && lines.err.contains("sent before this error: 2 of 2"), "{lines:?}");
    assert_eq!(server.text(&["LLEN", "imq:mail"]), "2");
}

#[test]
fn clear_shows_the_counts_and_deletes_only_with_yes() {
    require_redis!();
    let server = Redis::start();
    let address = server.address();
    let at = |args: &[&str], input: &[u8]| run(&[args, &["--broker", &address]].concat(), input);
    at(&["push", "mail"], b"1\n2\n3\n").succeeded();
    at(&["push", "mail", "later", "--delay", "1h"], b"").succeeded();
    let would = at(&["clear", "mail"], b"");
    assert_eq!(would.code(), 2);
    assert!(would.err.contains("3 waiting messages and 1 delayed message"), "{}", would.err);
    assert_eq!(server.text(&["LLEN", "imq:mail"]), "3");
    let cleared = at(&["clear", "mail", "--yes", "--json"], b"").succeeded().json().remove(0);
    assert_eq!((&cleared["length"], &cleared["scheduled"]), (&3.into(), &1.into()));
    assert_eq!(server.text(&["EXISTS", "imq:mail", "imq:mail:delayed"]), "0");
}
