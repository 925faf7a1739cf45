//! Escapes control characters on their way to a terminal.
//!
//! Bodies, names and error replies come from other programs. A terminal would execute their escape sequences, which can
//! rewrite the screen, the window title or the clipboard. `output` and `sink` therefore [`escape`] everything that they write to a
//! terminal, except text that is passed to them as styled.

use std::borrow::Cow;
use std::fmt::Write as _;

use flota_core::text::is_control;

/// The bytes to write to a stream: escaped for a terminal, unchanged for a pipe or a file.
pub(crate) fn for_stream(is_terminal: bool, bytes: &[u8]) -> Cow<'_, [u8]> {
    if is_terminal { escape(bytes).into_bytes().into() } else { bytes.into() }
}

/// Escapes control characters other than LF and tab, and bytes that are not UTF-8.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if matches!(c, '\n' | '\t') { text.push(c) } else { push_escaped(&mut text, c) }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Appends `c`, or its escape if it is a control character or reorders text.
pub(crate) fn push_escaped(text: &mut String, c: char) {
    match c {
        ..' ' => text.extend(c.escape_default()),
        // JSON allows these controls unescaped in strings. This notation keeps `--json` output valid.
        _ if is_control(c) => _ = write!(text, "\\u{:04x}", u32::from(c)),
        _ => text.push(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_controls_and_invalid_bytes_are_escaped() {
        assert_eq!(escape("größe\t✅\\\n".as_bytes()), "größe\t✅\\\n");
        assert_eq!(escape(b"\x1b[2J\r\x07\0\x9b\xc2\x9b\x7f"), r"\u{1b}[2J\r\u{7}\u{0}\x9b\u009b\u007f");
        assert_eq!(escape("a\u{202e}b\u{2066}".as_bytes()), r"a\u202eb\u2066");
        assert_eq!(for_stream(false, b"\x1b\xff"), &b"\x1b\xff"[..]);
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let text: String = ('\0'..='\u{2100}').collect();
        let shown = escape(serde_json::to_string(&text).unwrap().as_bytes());
        assert!(!shown.contains(is_control));
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }
}
