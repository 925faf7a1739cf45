//! Encodes commands as RESP arrays of bulk strings, into a reusable buffer.

use alloc::vec::Vec;

use crate::command::ArgSink;
use crate::reply::StreamId;

/// Encodes commands as RESP and appends them to a buffer.
///
/// # Panics
///
/// If a command has more or fewer arguments than it declared, because the server would misread everything after it.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// The number of arguments declared but not yet written.
    left: usize,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    #[must_use]
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, left: 0 }
    }

    /// Ends the command, and checks that all of its declared arguments were written.
    pub fn finish(self) {
        assert!(self.left == 0, "a command is missing {} declared argument(s)", self.left);
    }

    /// Inlined for words and UUIDs, whose length and its digits are compile-time constants.
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        assert!(self.left > 0, "a command has more arguments than it declared");
        self.left -= 1;
        // Reserve once, instead of growing up to three times.
        self.out.reserve(bytes.len() + HEADER_ROOM);
        self.header(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    fn argument(&mut self, bytes: &[u8]) {
        self.put(bytes);
    }

    #[inline(always)]
    fn header(&mut self, kind: u8, n: usize) {
        match n {
            0..10 => self.out.extend_from_slice(&[kind, b'0' + n as u8, b'\r', b'\n']),
            10..100 => {
                let [tens, ones] = PAIRS[n];
                self.out.extend_from_slice(&[kind, tens, ones, b'\r', b'\n']);
            }
            _ => self.long_header(kind, n),
        }
    }

    fn long_header(&mut self, kind: u8, n: usize) {
        let mut room = Digits::default();
        self.out.push(kind);
        self.out.extend_from_slice(room.decimal(n as u64));
        self.out.extend_from_slice(b"\r\n");
    }
}

/// A type byte, twenty digits and two CRLFs.
const HEADER_ROOM: usize = 25;

impl ArgSink for Writer<'_> {
    fn count(&mut self, n: usize) {
        assert!(self.left == 0, "a command is missing {} declared argument(s)", self.left);
        self.left = n;
        self.header(b'*', n);
    }

    #[inline(always)]
    fn word(&mut self, word: &'static str) {
        self.put(word.as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.argument(bytes);
    }

    fn int(&mut self, n: i64) {
        let mut room = Digits::default();
        room.push_decimal(n.unsigned_abs());
        if n < 0 {
            room.push(b'-');
        }
        self.argument(room.text());
    }

    fn id(&mut self, id: StreamId) {
        let mut room = Digits::default();
        room.push_decimal(id.seq);
        room.push(b'-');
        room.push_decimal(id.ms);
        self.argument(room.text());
    }

    fn uuid(&mut self, uuid: &[u8; 16]) {
        let mut text = [0; uuid::fmt::Hyphenated::LENGTH];
        uuid::Uuid::from_bytes(*uuid).hyphenated().encode_lower(&mut text);
        self.put(&text);
    }
}

/// A buffer for decimal text, filled from the end. It fits two 64-bit numbers and a dash.
struct Digits {
    text: [u8; 41],
    start: usize,
}

impl Default for Digits {
    fn default() -> Self {
        Self { text: [0; 41], start: 41 }
    }
}

impl Digits {
    fn text(&self) -> &[u8] {
        &self.text[self.start..]
    }

    fn decimal(&mut self, n: u64) -> &[u8] {
        self.push_decimal(n);
        self.text()
    }

    fn push(&mut self, byte: u8) {
        self.start -= 1;
        self.text[self.start] = byte;
    }

    /// Writes two digits per division. With one, formatting a timestamp takes a third of a command's encoding time.
    fn push_decimal(&mut self, mut n: u64) {
        while n >= 100 {
            let [tens, ones] = PAIRS[(n % 100) as usize];
            n /= 100;
            self.push(ones);
            self.push(tens);
        }
        let [tens, ones] = PAIRS[n as usize];
        self.push(ones);
        if n >= 10 {
            self.push(tens);
        }
    }
}

/// 00 to 99.
const PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut n = 0;
    while n < 100 {
        pairs[n] = [b'0' + (n / 10) as u8, b'0' + (n % 10) as u8];
        n += 1;
    }
    pairs
};
