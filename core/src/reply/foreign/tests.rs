use alloc::string::ToString;

use proptest::prelude::*;

use super::*;
use crate::reply::{Reply, ReplyBuilder};

fn entry(fields: &[(&[u8], &[u8])]) -> Entries {
    let mut reply = ReplyBuilder::new();
    reply.map(1).bulk(b"stream").array(1).array(2).bulk(b"1000-0").array(2 * fields.len() as u32);
    for (name, value) in fields {
        reply.bulk(name).bulk(value);
    }
    reply.finish().entries().unwrap()
}

fn body(fields: &[(&[u8], &[u8])], writer: Writer) -> String {
    let entries = entry(fields);
    assert_eq!(entries.body(0, writer), entries.body_bytes(0, writer));
    String::from_utf8(entries.body(0, writer).to_vec()).unwrap()
}

fn headers(json: &str) -> Vec<String> {
    let entries = entry(&[(b"payload", b""), (b"headers", json.as_bytes()), (b"h:own", b"1")]);
    entries.headers(0).map(|(name, value)| alloc::format!("{name}={}", String::from_utf8_lossy(value))).collect()
}

#[test]
fn a_payload_is_the_body_even_if_it_is_empty() {
    assert_eq!(body(&[(b"total", b"1"), (b"payload", b"")], Writer::Sender), "");
}

#[test]
fn fields_without_a_payload_become_a_json_object() {
    let fields: [(&[u8], &[u8]); 4] = [(b"id", b"007"), (b"a\"", "ü\n".as_bytes()), (b"id", b""), (b"z", b"\xff\0")];
    assert_eq!(body(&fields, Writer::Sender), r#"{"id":"007","a\"":"ü\n","id":"","z":{"base64":"/wA="}}"#);
}

#[test]
fn only_a_copy_has_bookkeeping_fields() {
    let fields: [(&[u8], &[u8]); 4] =
        [(b"foreign:origin", b"JFK"), (b"attempt", b"2"), (b"origin", b"1-0"), (b"dead-group", b"g")];
    assert_eq!(body(&fields, Writer::Flota), r#"{"origin":"JFK"}"#);
    let all = r#"{"foreign:origin":"JFK","attempt":"2","origin":"1-0","dead-group":"g"}"#;
    assert_eq!(body(&fields, Writer::Sender), all);
}

#[test]
fn folded_fields_are_unfolded_and_anything_else_is_data() {
    assert_eq!(body(&[(b"a", b"1"), (FOLDED, b"\x92\xa1b\xd9\x012")], Writer::Flota), r#"{"a":"1","b":"2"}"#);
    assert_eq!(body(&[(FOLDED, b"no")], Writer::Flota), r#"{"folded-fields":"no"}"#);
    assert_eq!(unfold(b"\xdd\xff\xff\xff\xfe\xa1a"), None);
}

#[test]
fn a_list_element_has_no_body() {
    assert_eq!(Entries::of_values(&Reply::bulk(b"mail"), 0).body(0, Writer::Sender), b"");
}

#[test]
fn json_headers_follow_the_header_fields() {
    let json = r#" {"a": "b\u00fc", "n": 5, "o": {"x": [1]}, "none": null} "#;
    assert_eq!(headers(json), ["own=1", "a=bü", "n=5", r#"o={"x": [1]}"#]);
    for no_members in ["{}", "", "[]", r#"{"a":"b""#, r#"{"a":"b",}"#, r#"{"a":"b"} x"#] {
        assert_eq!(headers(no_members), ["own=1".to_string()], "{no_members}");
    }
}

proptest! {
    #[test]
    fn no_value_panics(bytes: Vec<u8>, json in "[\\[\\]{}:,\"\\\\a-c ]*") {
        let entries = entry(&[(FOLDED, &bytes), (JSON_HEADERS, json.as_bytes()), (&bytes, b"")]);
        prop_assert!(entries.body(0, Writer::Flota).starts_with(b"{") || bytes == BODY, "not an object");
        prop_assert!(entries.headers(0).count() <= json.len() + 1);
    }
}
