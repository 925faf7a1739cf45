//! Reads standard input and text files, whole or by lines, with a bound on memory.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::OnceLock;

use flota_core::config::Limits;
use flota_core::text::Decoder;

use crate::error::Failure;

/// The UTF-8 byte order mark.
pub(crate) const BOM: &[u8] = b"\xef\xbb\xbf";
/// The end of an oversized line is searched for up to this multiple of the limit. The input may have no line ends at all.
const SKIP_FACTOR: u64 = 4;
/// The most bytes that are read from a file with one short value.
const VALUE_BYTES: u64 = 1 << 20;

/// The encoding of the input lines, if it is not UTF-8.
static CONVERTED_FROM: OnceLock<&str> = OnceLock::new();

/// The largest message body, in bytes.
pub(crate) fn body_limit() -> u32 {
    Limits::default().body_bytes
}

/// Reads all of `input`, and fails as soon as it exceeds `limit` bytes.
pub(crate) fn all(input: impl Read, limit: u32) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    input.take(u64::from(limit) + 1).read_to_end(&mut bytes).map_err(|error| unreadable(&error))?;
    if bytes.len() > limit as usize {
        return Err(too_large("standard input", limit)
            .hint("split the data into smaller messages, or store it elsewhere and send a reference"));
    }
    Ok(bytes)
}

/// Like [`all`], for text: drops a byte order mark, and converts UTF-16 and UTF-32 to UTF-8.
pub(crate) fn all_text(input: impl BufRead, limit: u32) -> Result<Vec<u8>, Failure> {
    all(Decoder::new(input), limit)
}

/// Reads a text file that holds one value, such as a token, without the white space around it.
pub(crate) fn value_in(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    Decoder::new(BufReader::new(File::open(path)?)).take(VALUE_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().into())
}

/// The shell command that passes on the input from `line`. `tail` alone would cut UTF-16 inside a character.
pub(crate) fn command_from_line(line: u64) -> String {
    let convert = CONVERTED_FROM.get().map_or(String::new(), |encoding| format!("iconv -f {encoding} -t UTF-8 | "));
    format!("{convert}tail -n +{line}")
}

/// A line without its line end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// Counted from 1.
    pub(crate) number: u64,
    /// `None` if the line exceeded the limit and was discarded.
    pub(crate) bytes: Option<Vec<u8>>,
}

/// The lines of an input. The iterator ends after its first error.
pub(crate) struct Lines<R> {
    input: BufReader<Decoder<R>>,
    limit: u32,
    raw: bool,
    number: u64,
    failed: bool,
}

impl<R: BufRead> Lines<R> {
    /// Unless `raw` is set, a leading byte order mark and the CR of each CRLF are dropped, and UTF-16 and UTF-32
    /// become UTF-8.
    pub(crate) fn new(input: R, limit: u32, raw: bool) -> Self {
        let input = BufReader::new(if raw { Decoder::raw(input) } else { Decoder::new(input) });
        Self { input, limit, raw, number: 0, failed: false }
    }

    fn read(&mut self) -> Result<Option<Line>, Failure> {
        self.number += 1;
        let (number, limit) = (self.number, self.limit as usize);
        let mut bytes = Vec::new();
        let mut longest = self.input.by_ref().take((limit + b"\r\n".len()) as u64);
        longest.read_until(b'\n', &mut bytes).map_err(|error| unreadable(&error))?;
        let is_cut = longest.limit() == 0 && !bytes.ends_with(b"\n");
        if let Some(encoding) = self.input.get_ref().converts_from() {
            CONVERTED_FROM.get_or_init(|| encoding);
        }
        if bytes.is_empty() {
            return Ok(None);
        }
        if is_cut {
            self.skip_rest()?;
        } else if bytes.pop_if(|byte| *byte == b'\n').is_some() && !self.raw {
            bytes.pop_if(|byte| *byte == b'\r');
        }
        Ok(Some(Line { number, bytes: (bytes.len() <= limit).then_some(bytes) }))
    }

    fn skip_rest(&mut self) -> Result<(), Failure> {
        let mut rest = self.input.by_ref().take((SKIP_FACTOR - 1) * u64::from(self.limit));
        rest.skip_until(b'\n').map_err(|error| unreadable(&error))?;
        if rest.limit() > 0 {
            return Ok(());
        }
        Err(too_large(&format!("line {}", self.number), self.limit)
            .hint("check that the input is text with one message per line"))
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Result<Line, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        self.read().inspect_err(|_| self.failed = true).transpose()
    }
}

/// The error for input that exceeds the limit on a message body.
fn too_large(what: &str, limit: u32) -> Failure {
    Failure::new("too_large", format!("{what} is larger than {limit} bytes, the limit for a message body"))
}

fn unreadable(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::InvalidData {
        return Failure::usage(format!("cannot read standard input: {error}")).hint("save the text as UTF-8");
    }
    Failure::io("cannot read standard input", error)
}
