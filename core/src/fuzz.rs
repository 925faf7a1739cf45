//! Properties that must hold for any input and need access to private items. Fuzz targets check them on generated
//! inputs, and tests check them on the saved corpus.

use alloc::string::String;

use bytes::Bytes;
use serde_json::Value;

use crate::call::envelope::Envelope;
use crate::driver::client::list::envelope as list;
pub use crate::driver::testing::correlation::check as correlation;
pub use crate::engine::property::check as engine;
use crate::time::Wall;

/// Checks that any bytes are either rejected as an envelope or parsed as `serde_json` parses them.
pub fn envelope(bytes: &[u8]) {
    let json: Option<Value> = serde_json::from_slice(bytes).ok();
    let envelope = Envelope::open(bytes);
    if let Some(Value::Object(json)) = &json {
        let envelope = envelope.unwrap_or_else(|| panic!("refused: {}", bytes.escape_ascii()));
        let text = |name: &str| json.get(name).and_then(Value::as_str).map(String::from);
        assert_eq!(envelope.reply_to, text("reply_to"));
        assert_eq!(envelope.id, text("id"));
        assert_eq!(envelope.content_type, text("content_type"));
        assert_eq!(envelope.body, text("body"));
        assert_eq!(envelope.server_id, text("server_id"));
        assert_eq!(envelope.error, text("error"));
        // The two parsers treat fractions and integers over 64 bits differently.
        let number = |name: &str| json.get(name).filter(|value| value.is_i64()).and_then(Value::as_i64);
        assert!(number("date").is_none_or(|date| envelope.date == Some(Wall(date))), "{:?}", envelope.date);
        assert!(number("think_time").is_none_or(|time| envelope.think_time == Some(time)), "{:?}", envelope.think_time);
    }

    let opened = list::decode(&Bytes::copy_from_slice(bytes));
    if let (Some(json), Ok(opened)) = (&json, &opened) {
        let message = json.get("message").unwrap_or(&Value::Null);
        assert_eq!(serde_json::from_slice::<Value>(&opened.message).as_ref().ok(), Some(message));
        assert_eq!(list::decode(&list::compress(bytes).into()).as_ref(), Ok(opened), "another message when compressed");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{fs, println};

    #[test]
    fn the_contract_holds_for_the_corpus() {
        replay("engine", super::engine);
    }

    #[test]
    fn replies_match_their_requests_for_the_corpus() {
        replay("correlation", |acts| {
            super::correlation(acts);
        });
    }

    #[test]
    fn envelopes_of_the_corpus_are_opened_or_refused() {
        replay("envelope", super::envelope);
    }

    fn replay(target: &str, check: fn(&[u8])) {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target);
        let inputs = fs::read_dir(&corpus).unwrap_or_else(|error| panic!("{}: {error}", corpus.display()));
        let mut count = 0;
        for input in inputs {
            let path = input.expect("a file of the corpus").path();
            // The test harness shows this output on failure.
            println!("{}", path.display());
            check(&fs::read(path).expect("an input"));
            count += 1;
        }
        assert!(count >= 10, "only {count} inputs in {}", corpus.display());
    }
}
