use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::*;
use crate::command::{Command, tests::every_kind};
use crate::reply::{Reply, ReplyBuilder};

fn shop() -> Namespace {
    Namespace::new("shop").unwrap()
}

fn rewrite(line: &str) -> (String, Option<Names>) {
    let mut command = Command::Raw(line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect());
    let names = shop().add_prefix(&mut command);
    (format!("{command:?}"), names)
}

#[test]
fn names_are_validated() {
    for (name, prefix) in [("shop", "shop:"), ("shop:", "shop:"), ("shop:prod", "shop:prod:"), ("{a}/b", "{a}/b:")] {
        assert_eq!(&*Namespace::new(name).unwrap().prefix, prefix);
    }
    let long = "a".repeat(MAX_LENGTH + 1);
    let globs = ["shop:*", "sh?p", "[shop]", "a\\b"];
    let reserved = ["imq", "req", "shop:stream", "streaming:mq", "a:chan:b"];
    for name in ["", ":", "a b", "a\n", "größe", ":a", "a::b", "a::", &long].into_iter().chain(globs).chain(reserved)
    {
        let error = Namespace::new(name).unwrap_err();
        assert_eq!((error.field, error.value.as_str()), ("namespace", name));
    }
}

#[test]
fn typed_commands_change_only_in_their_keys_and_connection_names() {
    for mut command in every_kind() {
        let expected = format!("{command:?}")
            .replace("stream:topic:", "shop:stream:topic:")
            .replace("streaming:mq:", "shop:streaming:mq:")
            .replace("SETNAME ", "SETNAME shop:");
        shop().add_prefix(&mut command);
        assert_eq!(format!("{command:?}"), expected);
    }
}

#[test]
fn raw_commands_have_their_keys_prefixed() {
    // `@` marks a key.
    for line in [
        "get @a",
        "SET @a b NX",
        "UNLINK @a @b @c",
        "MSET @a 1 @b 2",
        "LMOVE @a @b LEFT RIGHT",
        "BLPOP @a @b 1",
        "XINFO GROUPS @a",
        "EVAL text 2 @a @b c",
        "EVAL text 0 a",
        "ZUNIONSTORE @a 2 @b @c WEIGHTS 1 2",
        "XREAD COUNT 1 STREAMS @a @b 0 0",
        "XREADGROUP GROUP streams streams STREAMS @a >",
        "SCAN 0 COUNT 5 match @a* TYPE list",
        "KEYS @*",
        "SELECT 3",
        "CONFIG GET a",
        "SUBSCRIBE __keyevent.0__:expired",
        // Malformed commands are the server's to refuse.
        "GET",
        "BLPOP",
        "XREAD STREAMS",
        "EVAL text x a",
        "EVAL text 18446744073709551615 @a",
        "SCAN 0 MATCH",
    ] {
        assert_eq!(rewrite(&line.replace('@', "")).0, line.replace('@', "shop:"));
    }
    assert_eq!(rewrite("SCAN 0 TYPE match"), ("SCAN 0 TYPE match MATCH shop:*".into(), Some(Names::Scan)));
    assert_eq!(rewrite("client list").1, Some(Names::Clients));
}

#[test]
fn replies_lose_the_prefix_of_keys_but_not_of_values() {
    type Build = fn(&mut ReplyBuilder, &[u8]);
    fn entries(build: &mut ReplyBuilder) -> &mut ReplyBuilder {
        build.array(1).array(2).bulk(b"1-1").array(2).bulk(b"shop:field").bulk(b"shop:value")
    }
    let cases: [(Names, Build); 7] = [
        (Names::Streams, |build, key| _ = entries(entries(build.map(2).bulk(key)).bulk(key))),
        (Names::Streams, |build, key| _ = entries(entries(build.array(2).array(2).bulk(key)).array(2).bulk(key))),
        (Names::Streams, |build, _| _ = build.nil()),
        (Names::First, |build, key| _ = build.array(2).bulk(key).bulk(b"shop:value")),
        (Names::All, |build, key| _ = build.array(2).bulk(key).bulk(key)),
        (Names::Scan, |build, key| _ = build.array(2).bulk(b"0").array(2).bulk(key).bulk(key)),
        (Names::Scan, |build, _| _ = build.array(2).array(0).int(7)),
    ];
    for (names, build) in cases {
        let [mut reply, expected] = [&b"shop:shop:a"[..], b"shop:a"].map(|key| {
            let mut builder = ReplyBuilder::new();
            build(&mut builder, key);
            builder.finish()
        });
        shop().remove_prefix(names, &mut reply);
        assert_eq!(reply, expected, "{names:?}");
    }
}

#[test]
fn the_client_list_has_only_the_connections_of_the_namespace() {
    let line = |name| format!("id=1 name={name} idle=0 lib-name=shop:x\n");
    let list: Vec<_> = ["flota.a:t:g", "shop:flota.b:t:g", "", "shopping:flota.c"].map(line).into();
    let mut reply = Reply::bulk(list.concat().as_bytes());
    shop().remove_prefix(Names::Clients, &mut reply);
    assert_eq!(reply.view().as_str(), Some(line("flota.b:t:g").as_str()));
}

#[test]
fn notifications_about_other_keys_are_dropped() {
    let expired = |key: &str| {
        let mut build = ReplyBuilder::new();
        build.push(3).bulk(b"message").bulk(b"__keyevent@0__:expired").bulk(key.as_bytes());
        build.finish()
    };
    assert_eq!(shop().own_notification(&expired("shop:imq:q:1:ttl")), Some(expired("imq:q:1:ttl")));
    assert_eq!(shop().own_notification(&expired("imq:q:1:ttl")), None);
}
