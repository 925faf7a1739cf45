//! Writes entries as version 0.2 of the library does.

use flota_test_support::Connection;
use serde_json::{Value, json};

pub(super) struct Writer {
    pub(super) connection: Connection,
    /// The namespace and its colon, which Java has in both key prefixes.
    pub(super) prefix: &'static str,
}

impl Writer {
    pub(super) fn send(&mut self, number: u32, payload: &Value) {
        self.add(&format!("p:{}", number % 17 % 4), "t", number, payload, 0);
    }

    /// Each retry encodes the payload once more, and stores it in the entry whatever its size.
    pub(super) fn retry(&mut self, number: u32, payload: &Value, retries: u32) {
        self.add(&format!("p:{}", number % 17 % 4), "", number, &payload.to_string().into(), retries);
    }

    pub(super) fn dead_letter(&mut self, number: u32, payload: &Value, retries: u32) {
        self.add("dlq", "dlq:t", number, payload, retries);
    }

    fn add(&mut self, stream: &str, owner: &str, number: u32, payload: &Value, retries: u32) {
        let (prefix, json) = (self.prefix, payload.to_string());
        let (mut text, mut headers) = (payload.as_str().unwrap_or(&json), json!({"x-payload-storage-type": "inline"}));
        if json.len() > 65_536 && !owner.is_empty() {
            let key = format!("{prefix}streaming:mq:payload:{owner}:p:0:{number}");
            self.connection.ask(&["SET", &key, &json]);
            self.connection.ask(&["SADD", &format!("{prefix}streaming:mq:payload:idx:{owner}"), &key]);
            self.connection.ask(&["ZADD", &format!("{prefix}streaming:mq:payload:ts"), "1", &key]);
            (text, headers) = ("", json!({"x-payload-storage-type": "hash", "x-payload-hash-ref": key}));
        }
        if retries > 0 {
            headers["x-original-message-id"] = "1-0".into();
        }
        self.connection.ask(&["HSET", &format!("{prefix}streaming:mq:topic:t:meta"), "partitionCount", "4"]);
        let (stream, headers) = (format!("{prefix}stream:topic:t:{stream}"), headers.to_string());
        let rest = format!("retryCount {retries} key k{} partitionId {}", number % 17, number % 17 % 4);
        let add = ["XADD", &stream, "*", "headers", &headers, "payload", text].into_iter().chain(rest.split(' '));
        self.connection.ask(&add.collect::<Vec<_>>());
    }
}

/// Every tenth body is too large for its entry.
pub(super) fn body(number: u32) -> String {
    json!({"n": number, "text": "é \"/\n😀".repeat(if number.is_multiple_of(10) { 6_000 } else { 1 })}).to_string()
}

/// Java programs send objects and strings.
pub(super) fn payload(number: u32) -> Value {
    if number.is_multiple_of(3) { serde_json::from_str(&body(number)).unwrap() } else { body(number).into() }
}

/// The first number in a body, however it is quoted.
pub(super) fn number_in(text: &str) -> u32 {
    text.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok()).expect(text)
}
