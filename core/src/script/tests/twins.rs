//! Feeds the same cases to the rules that exist both in Rust and in Lua. The Lua runs on each installed server.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use flota_test_support::{Connection, Redis, require_redis, versions};

use crate::command::Command;
use crate::id::{BrokerId, DeliveryId, Id, SubId};
use crate::key::{self, Key};
use crate::machine::consumer::Tenancy;
use crate::namespace::{Namespace, redirect};
use crate::output::Delivery;
use crate::reply::{Entries, StreamId, Writer};
use crate::script::Lua;
use crate::topic::stored::{self, Times};

type Fields<'a> = Vec<(&'a str, &'a str)>;

const JSON_VALUES: &[&str] = &[
    r#""acme""#,
    r#""""#,
    r#""null""#,
    r#""é \u00e9 \ud83d\ude00 \" \\""#,
    r#""a, \"tenant\": {[""#,
    "7",
    "-0",
    "1.0",
    "1.50",
    "1E3",
    "1e999",
    "123456789012345",
    "1234567890123456789",
    "true",
    "false",
    "null",
    r#"[1, ["]"]]"#,
    r#"{"tenant": "}"}"#,
];

/// `$` stands for each of [`JSON_VALUES`].
const JSON_HEADERS: &[&str] = &[
    r#"{"tenant":$}"#,
    " {\n\t\"a\" : 1 , \"tenant\" : $ ,\r\"b\":2 } ",
    r#"{"other":$,"tenant":"last"}"#,
    r#"{"nested":{"tenant":1},"ten\u0061nt":$}"#,
    r#"{"tenant":$,"tenant":"repeated"}"#,
    r#"{"half a pair":"\ud83d","tenant":$}"#,
    r#"{"other":$}"#,
    r#"{"tenant":$"#,
    r#"{"tenant":$,}"#,
    r#"{"tenant":$} x"#,
    "$",
];

#[test]
fn both_languages_name_the_same_tenant() {
    require_redis!();
    let tenant_of = "tenant_of({ rule = ARGV[3] }, { unpack(ARGV, 4) })";
    let texts: Vec<_> =
        JSON_HEADERS.iter().flat_map(|of| JSON_VALUES.iter().map(|value| of.replace('$', value))).collect();
    let mut entries = combinations(&[
        ("payload", &["x"]),
        ("tenant", &["field"]),
        ("headers", &["", "{}", r#"{"tenant":"json"}"#]),
        ("h:tenant", &["", "header"]),
        ("key", &["k"]),
    ]);
    entries.extend(texts.iter().map(|text| vec![("headers", &**text), ("tenant", "field")]));
    on_each_server(&["namespace", "json", "tenant_queues"], tenant_of, |lua| {
        for (topic, names) in [("t", "h:tenant"), ("@adopted", "h:tenant"), ("t", "key"), ("t", "key\0h:tenant")] {
            let tenancy = Tenancy::new(names.split('\0').map(String::from).collect(), String::new(), 1);
            for fields in &entries {
                let in_rust = String::from_utf8(tenancy.tenant_of(&delivery(topic, fields))).unwrap();
                let in_lua = lua.run(&[], &[topic, "g", &format!("-\0{names}")], fields);
                assert_eq!(in_lua, in_rust, "{names:?} of {fields:?} in {topic}");
            }
        }
    });
}

const NOW_MS: u64 = 10_000;

#[test]
fn both_languages_find_the_same_stored_time() {
    require_redis!();
    let entries = combinations(&[
        ("payload", &["x"]),
        ("origin", &["700-3", "90000-0", "shop"]),
        (stored::FIELD, &["5000", "90000", "5e3"]),
        (
            "id",
            &[
                "00000000-10aB-7000-8000-000000000000",
                "00000001-1000-7000-8000-000000000000",
                "00000000-1000-5000-8000-000000000000",
                "17",
            ],
        ),
    ]);
    let streams = [
        (key::partition("t", 0), Writer::Sender),
        (key::retry_stream("t", 0, "g"), Writer::Flota),
        ("adopted".into(), Writer::Sender),
    ];
    on_each_server(&["clock"], &format!("stored_ms(KEYS[1], {{ ARGV[1], {{ unpack(ARGV, 2) }} }}, {NOW_MS})"), |lua| {
        for ((stream, writer), fields) in streams.iter().flat_map(|of| entries.iter().map(move |fields| (of, fields))) {
            let batch = Entries::of_fields(fields.iter().copied());
            let field =
                |name: &[u8]| batch.field(0, name).filter(|_| name != b"payload" || stream.as_str() != "adopted");
            for id in [9_000, 11_000, 11_001].map(|ms| StreamId { ms, seq: 1 }) {
                let in_rust = Times::of(field, id, *writer).stored_ms(NOW_MS);
                let in_lua = lua.run(&[stream.as_str()], &[&id.to_string()], fields).parse().ok();
                assert_eq!(in_lua, in_rust, "{id} {fields:?} in {stream:?}");
            }
        }
    });
}

#[test]
fn a_script_finds_the_namespace_that_the_link_has_added() {
    require_redis!();
    let topics = ["t", "stream", "streaming", "@shop/orders", "@a/stream/b", "@streaming/x"];
    let first_keys: [fn(&str) -> Key; 4] =
        [|topic| key::partition(topic, 0), key::meta, key::cancel_marks, |topic| key::tenants(topic, "stream")];
    on_each_server(&["namespace"], "namespace()", |lua| {
        for prefix in ["", "shop:", "shop:prod:", "upstream:topic:", "livestreaming:mq:", "streams:", "{a}.%-(:"] {
            for keys in topics.iter().flat_map(|topic| first_keys.map(|first| [first(topic), key::meta(topic)])) {
                let mut call = Lua::FindJob.call(&keys, []);
                if !prefix.is_empty() {
                    Namespace::new(prefix).unwrap().add_prefix(&mut call);
                }
                redirect(&mut call, prefix.len());
                let Command::Raw(words) = call else { unreachable!() };
                let sent: Vec<_> = words[3..].iter().map(|key| str::from_utf8(key).unwrap()).collect();
                assert_eq!(lua.run(&sent, &[], &[]), prefix, "{sent:?}");
            }
        }
    });
}

/// A Lua expression that a server has loaded.
struct Expression {
    connection: Connection,
    sha1: String,
}

impl Expression {
    /// `ARGV` is `args`, and then the names and values of `fields`.
    fn run(&mut self, keys: &[&str], args: &[&str], fields: &[(&str, &str)]) -> String {
        let fields: Vec<_> = fields.iter().flat_map(|(name, value)| [*name, *value]).collect();
        let reply =
            self.connection.ask(&[&["EVALSHA", &self.sha1, &keys.len().to_string()], keys, args, &fields].concat());
        assert_eq!(reply[0], "value", "{args:?} {fields:?}");
        reply[1..].concat()
    }
}

fn on_each_server(libraries: &[&str], expression: &str, test: impl Fn(&mut Expression)) {
    let folder = super::source_folder().join("scripts/lib");
    let read = |name| std::fs::read_to_string(folder.join(name).with_extension("lua")).unwrap();
    let text = format!("{}return {{ 'value', {expression} }}", libraries.iter().map(read).collect::<String>());
    for version in versions::installed() {
        let server = Redis::of(&version.program, &[]);
        test(&mut Expression { connection: server.connect(), sha1: server.text(&["SCRIPT", "LOAD", &text]) });
    }
}

/// Every entry in which each field is absent or has one of its values.
fn combinations<'a>(fields: &[(&'a str, &[&'a str])]) -> Vec<Fields<'a>> {
    let mut entries = vec![Vec::new()];
    for (name, values) in fields {
        for entry in entries.clone() {
            entries.extend(values.iter().map(|value| [&entry[..], &[(*name, *value)]].concat()));
        }
    }
    entries
}

fn delivery(topic: &str, fields: &[(&str, &str)]) -> Delivery {
    let mut batch = Entries::of_fields(fields.iter().copied());
    if key::partition(topic, 0).is_adopted() {
        batch.set_adopted(0);
    }
    Delivery {
        delivery: DeliveryId::from_parts(0, 0),
        sub: SubId::from_parts(0, 0),
        broker: BrokerId::from_parts(0, 0),
        partition: 0,
        retry: false,
        deliveries: 1,
        attempt: 1,
        fence: None,
        batch: Arc::new(batch),
        index: 0,
    }
}
