//! An application can put a message id into a URL or JSON, and read it back.

use flota_tokio::MessageId;
use serde_json::{from_value, json};

#[test]
fn an_id_is_parsed_and_serialized_as_its_text() {
    let id = MessageId::of(b"report-7");
    assert_eq!(id.to_string().parse(), Ok(id));
    assert_eq!(json!(id), json!(id.to_string()));
    assert_eq!(from_value::<MessageId>(json!(id)).unwrap(), id);
}

#[test]
fn other_text_is_refused_with_its_value() {
    for text in ["", "report-7", &"0".repeat(32), &"é".repeat(18)] {
        let error = text.parse::<MessageId>().unwrap_err().to_string();
        assert!(error.starts_with(&format!("{text:?} is not a message id")), "{error}");
        assert_eq!(from_value::<MessageId>(json!(text)).unwrap_err().to_string(), error);
    }
}
