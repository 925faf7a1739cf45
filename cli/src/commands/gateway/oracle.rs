//! What must hold for any batch and any headers. `fuzz/` includes this file, and the test replays its corpus.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;

use super::batch::Parser;
use super::budget::Budget;
use super::item::{Item, TRACE_BYTES};
use crate::http_headers;

/// The parser agrees with one that builds the whole tree, and counts the memory of what it keeps.
pub(crate) fn check_batch(input: &[u8]) {
    let budget = Budget::default();
    let share = budget.admit().unwrap();
    let before = budget.used();
    share.grow(input.len()).unwrap();
    let parsed = Parser { trace: &[], max_headers: usize::MAX, share: &share }.parse(Bytes::copy_from_slice(input));
    match (serde_json::from_slice(input), parsed) {
        (Ok(Value::Array(elements)), parsed) if elements.len() <= 1_000 => {
            let (items, mut kept) = (parsed.unwrap(), 0);
            assert_eq!(items.len(), elements.len());
            for (item, element) in items.into_iter().zip(&elements) {
                match item {
                    // A tree hides a repeated name.
                    Err(why) => assert!(why.len() < 1_000 && (item_of(element).is_none() || is_repeat(&why)), "{why}"),
                    // A tree also loses the spelling of a fraction.
                    Ok(_) if element.as_object().unwrap().values().any(Value::is_f64) => {}
                    Ok(item) => assert_eq!(Some(item), item_of(element).inspect(|_| kept += size(element))),
                }
            }
            assert!(budget.used() >= before + kept);
        }
        (Ok(_), parsed) => assert!(parsed.is_err()),
        (Err(_), _) => {}
    }
    drop(share);
    assert_eq!(budget.used(), 0);
}

/// Each line of the input is `NAME:VALUE`. The headers that are read survive `--post` and a second pass through the gateway.
pub(crate) fn check_headers(input: &[u8]) {
    let field = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        HeaderName::from_bytes(name).ok().zip(HeaderValue::from_bytes(value[1..].trim_ascii()).ok())
    };
    let http: HeaderMap = input.split(|byte| *byte == b'\n').filter_map(field).take(200).collect();
    if let Ok(trace) = Item::of_request(&http, Bytes::new()).and_then(|mut item| item.take_trace()) {
        assert!(trace.len() <= 2 && trace.iter().all(|(_, value)| value.len() <= TRACE_BYTES));
    }
    let (Ok(headers), mut posted) = (http_headers::read(&http), HeaderMap::new()) else { return };
    http_headers::write(&mut posted, headers.iter().map(|(name, value)| (&**name, &**value))).unwrap();
    http_headers::add_second_spellings(&mut posted);
    // HTTP keeps neither the order of different names, nor two spellings of one.
    let sorted = |mut headers: Vec<(String, Bytes)>| {
        headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
        headers.sort();
        headers
    };
    assert_eq!(sorted(http_headers::read(&posted).unwrap()), sorted(headers));
}

fn item_of(element: &Value) -> Option<Item> {
    let mut fields = element.as_object()?.clone();
    let mut take = |name: &str| fields.remove(name).filter(|value| !value.is_null());
    let mut headers = Vec::new();
    if let Some(value) = take("content_type") {
        headers.push(("content-type".into(), value.as_str()?.to_string().into()));
    }
    if let Some(mut named) = take("headers") {
        named.sort_all_objects();
        for (name, value) in named.as_object()? {
            headers.push((name.clone(), bytes(value)?));
        }
    }
    let mut item = Item::new(bytes(&take("body")?)?, headers);
    for name in ["key", "unique", "delay", "debounce", "expires", "timeout"] {
        if let Some(value) = take(name) {
            item.set(name, value.as_u64().map(|it| it.to_string().into()).or_else(|| bytes(&value))?).ok()?;
        }
    }
    fields.is_empty().then_some(item)
}

fn bytes(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(text.clone().into()),
        Value::Object(one) if one.len() == 1 => STANDARD.decode(one.get("base64")?.as_str()?).ok().map(Bytes::from),
        _ => None,
    }
}

fn size(value: &Value) -> usize {
    let members = value.as_object().into_iter().flatten();
    bytes(value).map_or_else(|| members.map(|(name, value)| name.len() + size(value)).sum(), |bytes| bytes.len())
}

fn is_repeat(why: &str) -> bool {
    why.contains("duplicate field") || why.contains("expected a string or")
}

#[test]
fn the_corpus_passes_with_any_one_byte_removed() {
    for (target, check) in [("batch", check_batch as fn(&[u8])), ("headers", check_headers)] {
        for file in std::fs::read_dir(format!("{}/../fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"))).unwrap() {
            let input = std::fs::read(file.unwrap().path()).unwrap();
            check(&input);
            (0..input.len()).for_each(|at| check(&[&input[..at], &input[at + 1..]].concat()));
        }
    }
}
