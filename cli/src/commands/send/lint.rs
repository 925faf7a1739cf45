//! Warns about input that is sent as it is but is probably a mistake.
//!
//! A warning names the first line of its kind (the first ten with broken JSON), and the total follows at the end. Plain
//! text for `push` is reported once, if other lines are JSON objects. With `--raw`, only `push` reports `broken_json`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::Format;
use crate::input::BOM;

/// The most lines with broken JSON that get a warning of their own. Other findings get one.
const BROKEN_JSON_WARNINGS: u64 = 10;

/// Checks bodies and limits the number of warnings.
pub(super) struct Lint {
    /// Whether each body is a line of standard input.
    lines: bool,
    raw: bool,
    format: Format,
    counts: BTreeMap<Finding, u64>,
    has_object: bool,
    /// The first line that is not JSON and does not look like it.
    text_line: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Blank,
    Utf16,
    InnerBom,
    BareCr,
    BrokenJson,
    /// The first line of a JSON value that spans several, where any bytes can be sent.
    IndentedJson,
    /// Plain text among JSON objects, such as a comment or a heading.
    Mixed,
}

impl Lint {
    pub(super) fn new(lines: bool, raw: bool, format: Format) -> Self {
        Self { lines, raw, format, counts: BTreeMap::new(), has_object: false, text_line: None }
    }

    /// The name of a body in warnings and errors.
    pub(super) fn subject(&self, line: u64) -> String {
        if self.lines { format!("line {line}") } else { "the message".into() }
    }

    pub(super) fn check(&mut self, line: u64, body: &[u8]) {
        if let Some(finding) = (self.lines && !self.raw).then(|| line_finding(line, body)).flatten() {
            self.warn(finding, line, "");
        } else if let Some(error) = (self.format == Format::Json).then(|| broken_json(body)).flatten() {
            // The parser counts lines within the body, which would contradict the line number of the input.
            let error = if self.lines { error.replace("line 1 column", "column") } else { error };
            self.warn(Finding::BrokenJson, line, &format!(" ({error})"));
        } else if self.format == Format::Json && !self.counts.contains_key(&Finding::Mixed) {
            self.check_mixed(line, body);
        } else if self.lines && !self.raw && opens_json(body) {
            self.warn(Finding::IndentedJson, line, "");
        }
    }

    /// A body that starts with a brace is a valid object here, because broken JSON was reported before.
    fn check_mixed(&mut self, line: u64, body: &[u8]) {
        if body.trim_ascii_start().starts_with(b"{") {
            self.has_object = true;
        } else if self.text_line.is_none() && serde_json::from_slice::<IgnoredAny>(body).is_err() {
            self.text_line = Some(line);
        }
        if let Some(line) = self.text_line.filter(|_| self.has_object) {
            self.warn(Finding::Mixed, line, "");
        }
    }

    fn warn(&mut self, finding: Finding, line: u64, detail: &str) {
        let count = self.counts.entry(finding).or_default();
        *count += 1;
        if *count > finding.warnings() {
            return;
        }
        let consequence = match finding {
            Finding::Blank => "it is sent as a message. Use --skip-blank to skip blank lines",
            Finding::Utf16 => "it is sent unchanged. Convert the input with `iconv -f UTF-16LE -t UTF-8` (or UTF-16BE)",
            Finding::InnerBom => "it is sent unchanged. Send concatenated files one at a time",
            Finding::BareCr => "it is sent as one message. If CR ends the lines, convert them with `tr '\\r' '\\n'`",
            Finding::BrokenJson if self.lines => {
                "it is pushed as a string. Put each JSON value on one line, for example with `jq -c .`"
            }
            Finding::BrokenJson | Finding::Mixed => "it is pushed as a string",
            Finding::IndentedJson => {
                "each of its lines is sent as a message. Use `jq -c '.[]'` to send the elements of an array, `jq -c .` \
                 to send whole values, or the body `-` to send all input as one message"
            }
        };
        tracing::warn!(code = finding.code(), "{} {}{detail}: {consequence}", self.subject(line), finding.text());
    }

    /// Logs the total of each finding that occurred more often than it was reported.
    pub(super) fn summarize(&self) {
        for (finding, count) in self.counts.iter().filter(|(finding, count)| **count > finding.warnings()) {
            tracing::warn!(code = finding.code(), "{count} lines in total {}", finding.plural());
        }
    }
}

impl Finding {
    fn code(self) -> &'static str {
        match self {
            Self::Blank => "blank_line",
            Self::Utf16 | Self::InnerBom | Self::BareCr => "input_encoding",
            Self::BrokenJson | Self::IndentedJson | Self::Mixed => "broken_json",
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Blank => "is blank",
            Self::Utf16 => "looks like UTF-16",
            Self::InnerBom => "starts with a byte order mark",
            Self::BareCr => "contains a CR without an LF",
            Self::BrokenJson => "looks like broken JSON",
            Self::IndentedJson => "starts a JSON value that spans several lines",
            Self::Mixed => "is not JSON, although other lines are JSON objects",
        }
    }

    fn plural(self) -> &'static str {
        match self {
            Self::Blank => "are blank",
            Self::Utf16 => "look like UTF-16",
            Self::InnerBom => "start with a byte order mark",
            Self::BareCr => "contain a CR without an LF",
            Self::BrokenJson | Self::Mixed => "look like broken JSON",
            Self::IndentedJson => "start a JSON value that spans several lines",
        }
    }

    fn warnings(self) -> u64 {
        if self == Self::BrokenJson { BROKEN_JSON_WARNINGS } else { 1 }
    }
}

/// Signs of another encoding or line end show in the first line, so later lines are not searched for them.
fn line_finding(line: u64, body: &[u8]) -> Option<Finding> {
    match body {
        _ if body.trim_ascii().is_empty() => Some(Finding::Blank),
        _ if body.starts_with(BOM) => Some(Finding::InnerBom),
        _ if line > 1 => None,
        [1..=255, 0] | [0, 1..=255, 0] | [1..=255, 0, 1..=255, 0, ..] | [0, 1..=255, 0, 1..=255, ..] => {
            Some(Finding::Utf16)
        }
        _ if body.trim_ascii_end().contains(&b'\r') => Some(Finding::BareCr),
        _ => None,
    }
}

/// Whether the line holds only opening brackets, as the first line of indented JSON does.
fn opens_json(body: &[u8]) -> bool {
    matches!(body.first(), Some(b'[' | b'{')) && body.iter().all(|byte| b"[{ \t".contains(byte))
}

/// The parse error of a text that was probably meant to be JSON. `[INFO] ready` and `"a","b"` were not.
fn broken_json(body: &[u8]) -> Option<String> {
    let text = body.trim_ascii();
    let (first, rest) = text.split_first().filter(|(first, _)| b"{}[]\"".contains(first))?;
    let error = serde_json::from_slice::<IgnoredAny>(body).err()?;
    let is_one_of = |byte: Option<&u8>, set: &[u8]| byte.is_some_and(|byte| set.contains(byte));
    let was_meant = match first {
        b'[' => is_one_of(rest.trim_ascii_start().first(), b"{[\"'") || is_one_of(rest.last(), b"],"),
        b'"' => rest.windows(2).any(|pair| pair == b"\":"),
        _ => true,
    };
    (was_meant || error.is_eof()).then(|| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_json_is_distinguished_from_other_text() {
        for broken in ["{", r#"  "a": 1,"#, "},", r#"{"a":1},"#, "{'a': 1}", r#"{"a":NaN}"#, "[1, 2", "[1,]", "\"a"] {
            assert!(broken_json(broken.as_bytes()).is_some(), "{broken}");
        }
        for fine in ["", "hello", "17", r#"{"a":1e999}"#, "[INFO] ready", "[2026-01-31] ready", r#""a","b""#] {
            assert_eq!(broken_json(fine.as_bytes()), None, "{fine}");
        }
    }

    #[test]
    fn other_encodings_and_line_ends_are_noticed() {
        assert_eq!(line_finding(1, b"a\0b\0"), Some(Finding::Utf16));
        assert_eq!(line_finding(1, b"\0a\0b\0"), Some(Finding::Utf16));
        assert_eq!(line_finding(1, b"a\rb\r"), Some(Finding::BareCr));
        assert_eq!(line_finding(7, "\u{feff}a".as_bytes()), Some(Finding::InnerBom));
        assert_eq!(line_finding(7, b" \t"), Some(Finding::Blank));
        assert_eq!(line_finding(1, "größe\t1".as_bytes()), None);
    }
}
