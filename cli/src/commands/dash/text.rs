//! Size limits for the names, reasons and payloads that other programs wrote.

use std::borrow::Cow;
use std::fmt::Write as _;

use serde_json::{Value, json};

pub(super) use crate::server::text::{sentence, shorten};

/// The most bytes of a name. Flota's own names are shorter.
const NAME_BYTES: usize = 256;

pub(super) fn name(text: &str) -> Cow<'_, str> {
    shorten(text, NAME_BYTES)
}

/// Describes a body, key or header value: its `size`, and up to `limit` bytes as `text` or, if it is binary, as `hex`.
pub(super) fn payload(bytes: &[u8], limit: usize) -> Value {
    let (size, head) = (bytes.len(), &bytes[..bytes.len().min(limit)]);
    let truncated = size > limit;
    let text = match std::str::from_utf8(head) {
        // The limit may fall inside a character.
        Err(error) if truncated && error.error_len().is_none() => {
            std::str::from_utf8(&head[..error.valid_up_to()]).ok()
        }
        result => result.ok(),
    };
    if let Some(text) = text.filter(|text| !text.contains('\0')) {
        return json!({ "size": size, "truncated": truncated, "text": text });
    }
    let hex = head.iter().fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    });
    json!({ "size": size, "truncated": truncated, "hex": hex })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_inside_a_character_leaves_text_as_text() {
        assert_eq!(shorten("añb", 2), "a…");
        assert_eq!(payload("añb".as_bytes(), 2), json!({ "size": 4, "truncated": true, "text": "a" }));
    }

    #[test]
    fn invalid_utf8_and_nul_bytes_are_binary() {
        assert_eq!(payload(b"a\xc3", 8)["hex"], "61c3");
        assert_eq!(payload(b"a\0b", 2), json!({ "size": 3, "truncated": true, "hex": "6100" }));
    }
}
