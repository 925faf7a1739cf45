//! JSON without `std`: a pull parser for flat objects, such as call envelopes and Java headers, and string escaping.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};

/// The unread rest of a JSON text.
pub(crate) struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self(text)
    }

    /// The JSON text of the next value.
    pub(crate) fn raw(&mut self) -> Option<&'a str> {
        self.skip_space();
        let value = self.0;
        self.step_over()?;
        value.get(..value.len() - self.0.len())
    }

    fn skip_space(&mut self) {
        self.0 = self.0.trim_start_matches([' ', '\t', '\n', '\r']);
    }

    pub(crate) fn take(&mut self, sign: char) -> Option<()> {
        self.skip_space();
        self.0 = self.0.strip_prefix(sign)?;
        Some(())
    }

    pub(crate) fn end(&mut self) -> bool {
        self.skip_space();
        self.0.is_empty()
    }

    /// Parses the next value if it is a string, and skips it otherwise.
    pub(crate) fn text_or_none(&mut self) -> Option<Option<String>> {
        self.skip_space();
        if self.0.starts_with('"') { self.text().map(Some) } else { self.step_over().map(|()| None) }
    }

    /// Parses the integer part of the next value if it is a number.
    pub(crate) fn number_or_none(&mut self) -> Option<Option<i64>> {
        self.skip_space();
        let value = self.0;
        self.step_over()?;
        let digits = value.strip_prefix('-').unwrap_or(value).bytes().take_while(u8::is_ascii_digit).count();
        let length = value.len() - value.strip_prefix('-').unwrap_or(value).len() + digits;
        // Exponents are not accepted in a time.
        let exact = !value[..value.len() - self.0.len()].contains(['e', 'E']);
        Some(value[..length].parse().ok().filter(|_| exact))
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        self.take('"')?;
        let mut text = String::new();
        loop {
            let at = find_byte(self.0, |byte| matches!(byte, b'"' | b'\\'))?;
            let (plain, rest) = self.0.split_at(at);
            text.push_str(plain);
            if let Some(rest) = rest.strip_prefix('"') {
                self.0 = rest;
                return Some(text);
            }
            self.0 = &rest[1..];
            text.push(self.escaped()?);
        }
    }

    /// Parses the escape sequence after a backslash. A lone surrogate becomes U+FFFD.
    fn escaped(&mut self) -> Option<char> {
        let mut signs = self.0.chars();
        let sign = signs.next()?;
        self.0 = signs.as_str();
        Some(match sign {
            '"' | '\\' | '/' => sign,
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'u' => {
                let first = self.unit()?;
                let is_first_half = (0xd800..0xdc00).contains(&first);
                let second = self.0.strip_prefix("\\u").filter(|_| is_first_half).map(Json);
                let pair = second.and_then(|mut rest| Some((rest.unit()?, rest.0)));
                match pair.filter(|(second, _)| (0xdc00..0xe000).contains(second)) {
                    Some((second, rest)) => {
                        self.0 = rest;
                        char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00))?
                    }
                    None => char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER),
                }
            }
            _ => return None,
        })
    }

    /// Parses four hexadecimal digits.
    fn unit(&mut self) -> Option<u32> {
        let (digits, rest) = self.0.split_at_checked(4)?;
        self.0 = rest;
        digits.bytes().all(|b| b.is_ascii_hexdigit()).then(|| u32::from_str_radix(digits, 16).ok())?
    }

    /// Skips a value of any type without validating its contents.
    pub(crate) fn step_over(&mut self) -> Option<()> {
        let mut depth = 0_u32;
        loop {
            self.skip_space();
            match self.0.chars().next()? {
                '"' => drop(self.text()?),
                '{' | '[' => {
                    depth += 1;
                    self.0 = &self.0[1..];
                    continue;
                }
                '}' | ']' => {
                    depth = depth.checked_sub(1)?;
                    self.0 = &self.0[1..];
                }
                ',' | ':' if depth > 0 => {
                    self.0 = &self.0[1..];
                    continue;
                }
                ',' | ':' => return None,
                _ => {
                    self.0 = &self.0[self.0.find([',', ':', '}', ']', ' ', '\t', '\n', '\r']).unwrap_or(self.0.len())..]
                }
            }
            if depth == 0 {
                return Some(());
            }
        }
    }
}

/// The members of a JSON object. A value that is not a string keeps its JSON text, and `null` counts as absent.
pub(crate) fn members(json: &[u8]) -> Option<Vec<(String, String)>> {
    let mut json = Json::new(core::str::from_utf8(json).ok()?);
    let mut members = Vec::new();
    json.take('{')?;
    let mut is_open = json.take('}').is_none();
    while is_open {
        let name = json.text()?;
        json.take(':')?;
        match json.raw()? {
            "null" => {}
            raw => members.push((name, Json::new(raw).text().unwrap_or_else(|| raw.into()))),
        }
        is_open = json.take(',').is_some();
        if !is_open {
            json.take('}')?;
        }
    }
    json.end().then_some(members)
}

/// Writes the contents of a JSON string, escaping only the characters that JSON requires.
pub(crate) struct Escaped<'a, W>(pub(crate) &'a mut W);

impl<W: Write> Write for Escaped<'_, W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text;
        while let Some(at) = find_byte(rest, |byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
            self.0.write_str(&rest[..at])?;
            self.write_char(rest.as_bytes()[at].into())?;
            rest = &rest[at + 1..];
        }
        self.0.write_str(rest)
    }

    fn write_char(&mut self, c: char) -> fmt::Result {
        let out = &mut *self.0;
        match c {
            '"' => out.write_str("\\\""),
            '\\' => out.write_str("\\\\"),
            '\n' => out.write_str("\\n"),
            '\r' => out.write_str("\\r"),
            '\t' => out.write_str("\\t"),
            '\u{8}' => out.write_str("\\b"),
            '\u{c}' => out.write_str("\\f"),
            '\0'..='\u{1f}' => write!(out, "\\u{:04x}", u32::from(c)),
            _ => out.write_char(c),
        }
    }
}

/// The index of the first wanted byte. Whole chunks are tested without a branch, so that the compiler can use SIMD.
fn find_byte(text: &str, is_wanted: impl Fn(u8) -> bool) -> Option<usize> {
    const CHUNK: usize = 16;
    let (chunks, _) = text.as_bytes().as_chunks::<CHUNK>();
    let lacks = |chunk: &&[u8; CHUNK]| !chunk.iter().fold(false, |found, byte| found | is_wanted(*byte));
    let start = chunks.iter().take_while(lacks).count() * CHUNK;
    text.bytes().skip(start).position(&is_wanted).map(|at| start + at)
}
