//! Converts between the text of a case and the bytes on a server: names, times, quotes and MessagePack.

use std::cmp::Reverse;

use bytes::Bytes;
use flota_sim::broker::msgpack;

use super::servers::START_MS;
use crate::differential::wire::Wire;

/// The name of the start of a case in each unit, and that unit's count in a millisecond.
const UNITS: [(&str, i64); 2] = [("T", 1), ("U", 1_000)];
/// A number this close to the start is shown as a time: about 115 days.
const NEAR_MS: i64 = 10_000_000_000;
/// The errors that cases provoke. Their texts differ between versions.
const ERROR_CODES: [&str; 4] = ["OOM", "NOREPLICAS", "WRONGTYPE", "NOGROUP"];

pub(super) struct Notation {
    namespace: &'static str,
    /// Each name and its text, the longest text first.
    names: Vec<(String, String)>,
}

impl Notation {
    pub(super) fn new(namespace: &'static str) -> Self {
        Self { namespace, names: Vec::new() }
    }

    pub(super) fn define(&mut self, name: &str, text: &str) -> Result<(), String> {
        let text = self.expand(text)?;
        self.names.retain(|(known, _)| known != name);
        self.names.push((name.into(), text));
        self.names.sort_by_key(|(_, text)| Reverse(text.len()));
        Ok(())
    }

    /// Expands the names in a line, and splits it into words.
    pub(super) fn words(&self, line: &str) -> Result<Vec<Bytes>, String> {
        let line = self.expand(line)?;
        let mut words = Vec::new();
        let mut bracket = None;
        for (index, part) in line.split('\'').enumerate() {
            if index % 2 == 1 {
                words.push(part.replace("\\n", "\n").replace("\\0", "\0").into());
                continue;
            }
            for word in part.split_whitespace() {
                match word {
                    "[" => bracket = Some(words.len()),
                    "]" => {
                        let items = words.split_off(bracket.take().ok_or("] without [")?);
                        words.push(pack(&items));
                    }
                    _ => words.push(word.to_string().into()),
                }
            }
        }
        if bracket.is_some() || line.matches('\'').count() % 2 == 1 {
            return Err("a bracket or quote is not closed".into());
        }
        Ok(words)
    }

    /// Shows a reply. All its strings are quoted, so that they differ from integers.
    pub(super) fn reply(&self, reply: &Wire) -> String {
        match reply {
            Wire::Nil(_) => "nil".into(),
            Wire::Int(number) => relative_times(&number.to_string()),
            Wire::Bulk(bytes) => format!("'{}'", self.abbreviate(bytes)),
            Wire::Array(items) => {
                format!("[{}]", items.iter().map(|item| self.reply(item)).collect::<Vec<_>>().join(" "))
            }
            Wire::Error(text) => {
                format!("error {}", ERROR_CODES.into_iter().find(|code| text.contains(code)).unwrap_or(text))
            }
            other => format!("{other:?}"),
        }
    }

    /// Shows stored words as a case would write them.
    pub(super) fn line(&self, words: &[Bytes]) -> String {
        let show = |word: &Bytes| match msgpack::texts(word) {
            Some(items) => format!("[ {} ]", self.line(&items)),
            None if !word.is_empty() && word.iter().all(u8::is_ascii_graphic) => self.abbreviate(word),
            None => format!("'{}'", self.abbreviate(word)),
        };
        words.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    fn expand(&self, text: &str) -> Result<String, String> {
        let mut parts = text.split('{');
        let mut expanded = parts.next().unwrap_or_default().to_string();
        for part in parts {
            match part.split_once('}') {
                Some((name, rest)) if name.starts_with(char::is_alphabetic) => {
                    expanded += &self.value(name).ok_or_else(|| format!("{{{name}}} is not defined"))?;
                    expanded += rest;
                }
                // JSON.
                _ => expanded.extend(["{", part]),
            }
        }
        Ok(expanded)
    }

    fn value(&self, name: &str) -> Option<String> {
        if name == "ns" {
            return Some(self.namespace.into());
        }
        if let Some((_, text)) = self.names.iter().find(|(known, _)| known == name) {
            return Some(text.clone());
        }
        let (offset, per_ms) = UNITS.iter().find_map(|(unit, per_ms)| Some((name.strip_prefix(unit)?, per_ms)))?;
        let offset = if offset.is_empty() { 0 } else { offset.parse().ok()? };
        Some((START_MS.cast_signed() * per_ms + offset).to_string())
    }

    fn abbreviate(&self, bytes: &[u8]) -> String {
        let mut text = bytes.escape_ascii().to_string().replace("\\x00", "\\0").replace("\\\"", "\"");
        for (name, value) in &self.names {
            if value.len() <= text.len() && text.contains(value) {
                text = text.replace(value, &format!("{{{name}}}"));
            }
        }
        relative_times(&text)
    }
}

fn relative_times(text: &str) -> String {
    let relative = |digits: &str| {
        let number: i64 = digits.parse().ok()?;
        UNITS.iter().find_map(|(unit, per_ms)| match number - START_MS.cast_signed() * per_ms {
            0 => Some(format!("{{{unit}}}")),
            offset => (offset.abs() < NEAR_MS * per_ms).then(|| format!("{{{unit}{offset:+}}}")),
        })
    };
    let parts = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    parts.map(String::from_utf8_lossy).map(|part| relative(&part).unwrap_or_else(|| part.into())).collect()
}

/// Packs short strings as `cmsgpack.pack` does.
fn pack(items: &[Bytes]) -> Bytes {
    let byte = |length: usize| u8::try_from(length).expect("at most 255 words of 255 bytes");
    let mut packed = match byte(items.len()) {
        count @ ..16 => vec![0x90 + count],
        count => vec![0xdc, 0, count],
    };
    for item in items {
        match byte(item.len()) {
            length @ ..32 => packed.push(0xa0 + length),
            length => packed.extend([0xd9, length]),
        }
        packed.extend_from_slice(item);
    }
    packed.into()
}
