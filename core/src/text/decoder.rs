//! Reads text in the encoding that its byte order mark names. PowerShell's `>` writes UTF-16.

use alloc::collections::VecDeque;
use alloc::format;
use std::io::{self, BufRead, Read};

/// A reader that drops a leading byte order mark, and converts UTF-16 and UTF-32 to UTF-8. Input without a mark passes
/// unchanged, whatever its bytes. Invalid UTF-16 or UTF-32 fails with [`io::ErrorKind::InvalidData`].
#[derive(Debug)]
pub struct Decoder<R> {
    input: R,
    /// `None` until the start of the input has been read.
    encoding: Option<Encoding>,
    /// Bytes that were read in search of a mark and are not part of one.
    ahead: VecDeque<u8>,
    /// The rest of a converted character.
    converted: VecDeque<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Encoding {
    name: &'static str,
    mark: &'static [u8],
    unit_bytes: usize,
}

const UNMARKED: Encoding = Encoding { name: "UTF-8", mark: b"", unit_bytes: 1 };
/// UTF-32 comes first, because its little-endian mark starts with that of UTF-16.
const MARKED: [Encoding; 5] = [
    Encoding { name: "UTF-32", mark: b"\xff\xfe\0\0", unit_bytes: 4 },
    Encoding { name: "UTF-32", mark: b"\0\0\xfe\xff", unit_bytes: 4 },
    Encoding { name: "UTF-16", mark: b"\xff\xfe", unit_bytes: 2 },
    Encoding { name: "UTF-16", mark: b"\xfe\xff", unit_bytes: 2 },
    Encoding { name: "UTF-8", mark: b"\xef\xbb\xbf", unit_bytes: 1 },
];

impl<R: BufRead> Decoder<R> {
    /// Reads nothing until the first call of `read`.
    pub fn new(input: R) -> Self {
        Self { input, encoding: None, ahead: VecDeque::new(), converted: VecDeque::new() }
    }

    /// Passes all bytes unchanged, including a mark.
    pub fn raw(input: R) -> Self {
        Self { encoding: Some(UNMARKED), ..Self::new(input) }
    }

    /// `UTF-16` or `UTF-32`, once a read has found that the input needs converting.
    pub fn converts_from(&self) -> Option<&'static str> {
        self.encoding.filter(|encoding| encoding.unit_bytes > 1).map(|encoding| encoding.name)
    }

    /// Reads only as far as the input could be a mark, so that a short line on a pipe is not held back.
    fn detect(&mut self) -> io::Result<Encoding> {
        let may_grow = |start: &[u8]| MARKED.iter().any(|it| it.mark.len() > start.len() && it.mark.starts_with(start));
        while may_grow(self.ahead.make_contiguous()) {
            let Some(byte) = (&mut self.input).bytes().next().transpose()? else { break };
            self.ahead.push_back(byte);
        }
        let start = self.ahead.make_contiguous();
        let encoding = MARKED.into_iter().find(|it| start.starts_with(it.mark)).unwrap_or(UNMARKED);
        self.ahead.drain(..encoding.mark.len());
        Ok(*self.encoding.insert(encoding))
    }

    fn next_char(&mut self, encoding: Encoding) -> io::Result<Option<char>> {
        let Some(first) = self.next_unit(encoding)? else { return Ok(None) };
        let decoded = if encoding.unit_bytes == 2 && (0xd800..0xdc00).contains(&first) {
            let second = self.next_unit(encoding)?.unwrap_or_default();
            char::decode_utf16([first as u16, second as u16]).next().and_then(Result::ok)
        } else {
            char::from_u32(first)
        };
        decoded.map(Some).ok_or_else(|| encoding.invalid())
    }

    fn next_unit(&mut self, encoding: Encoding) -> io::Result<Option<u32>> {
        let (mut unit, is_little_endian) = (0, encoding.mark.starts_with(b"\xff"));
        for at in 0..encoding.unit_bytes {
            let byte = match self.ahead.pop_front().map(Ok).or_else(|| (&mut self.input).bytes().next()) {
                Some(byte) => u32::from(byte?),
                None if at == 0 => return Ok(None),
                None => return Err(encoding.invalid()),
            };
            unit = if is_little_endian { unit | byte << (8 * at) } else { unit << 8 | byte };
        }
        Ok(Some(unit))
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let encoding = self.encoding.map_or_else(|| self.detect(), Ok)?;
        if encoding.unit_bytes == 1 {
            return if self.ahead.is_empty() { self.input.read(buffer) } else { self.ahead.read(buffer) };
        }
        if self.converted.is_empty()
            && let Some(c) = self.next_char(encoding)?
        {
            self.converted.extend(c.encode_utf8(&mut [0; 4]).bytes());
        }
        self.converted.read(buffer)
    }
}

impl Encoding {
    fn invalid(self) -> io::Error {
        let name = self.name;
        io::Error::new(io::ErrorKind::InvalidData, format!("it has a {name} byte order mark, but is not valid {name}"))
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use alloc::vec::Vec;
    use std::io::BufReader;

    use proptest::prelude::*;

    use super::*;

    /// The input arrives byte by byte.
    fn decoded(input: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Decoder::new(BufReader::with_capacity(1, input)).read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn input_without_a_mark_is_unchanged() {
        for input in [&b""[..], b"\xff", b"\xef\xbb", b"\0\0\xfe", b"\0\0\xfe\0a", b"a\0b\0", b"a\xff\xfe"] {
            assert_eq!(decoded(input).unwrap(), input);
        }
    }

    #[test]
    fn invalid_text_after_a_mark_is_an_error() {
        for input in
            [&b"\xff\xfea"[..], b"\xff\xfe\0\xd8", b"\xfe\xff\xd8\0\0a", b"\xfe\xff\xdc\0", b"\0\0\xfe\xff\0\x11\0\0"]
        {
            assert_eq!(decoded(input).unwrap_err().kind(), io::ErrorKind::InvalidData, "{input:?}");
        }
    }

    proptest! {
        #[test]
        fn every_encoding_gives_the_same_text(text in "[^\0]{0,8}") {
            let marked = format!("\u{feff}{text}");
            let encoded: [Vec<u8>; 5] = [
                marked.bytes().collect(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                marked.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for input in encoded {
                prop_assert_eq!(decoded(&input).unwrap(), text.as_bytes());
            }
        }
    }
}
