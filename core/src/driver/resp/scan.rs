//! The incremental RESP parser: finds the next complete reply in a growing buffer, and builds its nodes in the same
//! pass.

use core::cmp::min;

use super::ProtocolError;
use crate::reply::{Kind, Node, Reply, Tape, Value, parse_int};

/// Size limits for one reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum nesting depth of aggregates.
    pub depth: usize,
    /// The maximum number of values, including those in attributes.
    pub elements: u32,
    /// The maximum size in bytes, including framing.
    pub bytes: u32,
}

/// 16 levels, 2²⁰ values and 512 MiB. That exceeds any reply to Flota's commands, and matches the server's default
/// limit for one string.
impl Default for Limits {
    fn default() -> Self {
        Self { depth: 16, elements: 1 << 20, bytes: 512 << 20 }
    }
}

/// An incremental parser for the replies on one connection. It does not recurse, and examines each framing byte once.
pub struct Scan {
    limits: Limits,
    /// The offset of the first unparsed byte: the start of the next header, or of `body`.
    at: usize,
    /// There is no line ending between `at` and this offset.
    searched: usize,
    /// The bulk string whose header has been parsed and whose data is incomplete.
    body: Option<Body>,
    /// The number of values that headers have declared so far.
    elements: u32,
    tape: Tape,
    /// Whether this connection has already produced a complete reply.
    spoke_resp: bool,
    failed: Option<ProtocolError>,
}

#[derive(Clone, Copy)]
struct Body {
    kind: u8,
    /// In bytes, within the limit.
    length: u32,
}

/// The outcome of one parsing step.
enum Step {
    /// More input is needed.
    Wait,
    /// A header or body was parsed.
    Done(Value),
}

impl Scan {
    /// Creates a parser for a new connection.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            at: 0,
            searched: 0,
            body: None,
            elements: 0,
            tape: Tape::default(),
            spoke_resp: false,
            failed: None,
        }
    }

    /// Returns the next reply and its length in bytes, or `None` if more input is needed.
    ///
    /// `buffered` must start at the first byte of the reply, and may only grow between calls. After a reply is
    /// returned, remove its bytes from the front of the buffer.
    ///
    /// # Errors
    ///
    /// When the input is not valid RESP or exceeds the limits. All later calls return the same error.
    pub fn poll(&mut self, buffered: &[u8]) -> Result<Option<(Reply, usize)>, ProtocolError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.at == 0
            && let Some((header, end)) = plain_bulk(buffered)
            && end + 2 <= self.limits.bytes as usize
            && let Some(body) = buffered.get(header..end)
        {
            // Fast path for a short bulk string, which is the reply to `XADD`. It bypasses the tape.
            self.start_over();
            return Ok(Some((Reply::bulk(body), end + 2)));
        }
        match self.run(buffered) {
            Ok(false) => Ok(None),
            Ok(true) => {
                let taken = self.at;
                let reply = self.tape.take(buffered.get(..taken).unwrap_or(buffered));
                self.start_over();
                Ok(Some((reply, taken)))
            }
            Err(error) => {
                self.failed = Some(error.clone());
                Err(error)
            }
        }
    }

    /// A lower bound on the total size of the current reply, in bytes. Use it to reserve buffer space.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.at + self.body.map_or(1, |body| body.length as usize + 2)
    }

    /// Resets the state after a complete reply.
    fn start_over(&mut self) {
        (self.at, self.searched, self.elements, self.spoke_resp) = (0, 0, 0, true);
    }

    /// Parses until the reply is complete (`true`) or the input runs out (`false`).
    fn run(&mut self, buffered: &[u8]) -> Result<bool, ProtocolError> {
        let allowed = buffered.get(..self.limits.bytes as usize).unwrap_or(buffered);
        loop {
            let step = match self.body {
                Some(body) => self.end_body(buffered, body)?,
                None => match self.plain_bulk(allowed) {
                    Some(value) => Step::Done(value),
                    None => self.header(buffered)?,
                },
            };
            match step {
                Step::Wait => return Ok(false),
                Step::Done(Value::More) => {}
                Step::Done(Value::Last) => return Ok(true),
            }
        }
    }

    /// Fast path for a complete short bulk string in an aggregate. `None` means that the general path must be used.
    #[inline]
    fn plain_bulk(&mut self, allowed: &[u8]) -> Option<Value> {
        let (header, end) = plain_bulk(allowed.get(self.at..)?)?;
        let start = self.at;
        self.at += end + 2;
        Some(self.tape.text(Kind::Bulk, (start + header) as u32, (start + end) as u32))
    }

    fn header(&mut self, buffered: &[u8]) -> Result<Step, ProtocolError> {
        let Some(&kind) = buffered.get(self.at) else { return Ok(Step::Wait) };
        match kind {
            b'$' | b'=' | b'!' => self.bulk(buffered, kind),
            b'*' | b'%' | b'~' | b'>' | b'|' => self.aggregate(buffered, kind),
            b':' | b'+' | b'-' | b'_' | b'#' | b',' | b'(' => self.line_value(buffered, kind),
            b';' | b'.' => Err(ProtocolError::Streamed { kind }),
            _ if self.at == 0 && !self.spoke_resp => Err(ProtocolError::not_resp(buffered)),
            byte => Err(ProtocolError::UnknownType { byte }),
        }
    }

    fn bulk(&mut self, buffered: &[u8], kind: u8) -> Result<Step, ProtocolError> {
        let Some((length, next)) = self.length(buffered, kind)? else { return Ok(Step::Wait) };
        let Some(length) = length else {
            self.advance(next)?;
            return Ok(Step::Done(self.tape.scalar(NIL)));
        };
        self.fits((next as u64).saturating_add(length).saturating_add(2))?;
        self.advance(next)?;
        let body = Body { kind, length: length as u32 };
        self.body = Some(body);
        self.end_body(buffered, body)
    }

    /// Finishes the bulk string whose data starts at `at`, without scanning the data.
    fn end_body(&mut self, buffered: &[u8], body: Body) -> Result<Step, ProtocolError> {
        let end = self.at + body.length as usize;
        let Some(&[cr, lf]) = buffered.get(end..end + 2) else { return Ok(Step::Wait) };
        if [cr, lf] != *b"\r\n" {
            return Err(ProtocolError::BodyNotEnded { length: body.length, found: [cr, lf] });
        }
        let (mut start, mut kind) = (self.at, Kind::Bulk);
        match body.kind {
            b'!' => kind = Kind::Error,
            b'=' if body.length < 4 || buffered.get(start + 3) != Some(&b':') => {
                return Err(ProtocolError::BadVerbatim);
            }
            b'=' => start += 4,
            _ => {}
        }
        self.body = None;
        self.at = end + 2;
        Ok(Step::Done(self.tape.text(kind, start as u32, end as u32)))
    }

    fn aggregate(&mut self, buffered: &[u8], kind: u8) -> Result<Step, ProtocolError> {
        let Some((length, next)) = self.length(buffered, kind)? else { return Ok(Step::Wait) };
        let Some(length) = length else {
            self.advance(next)?;
            return Ok(Step::Done(self.tape.scalar(NIL)));
        };
        if kind == b'>' && self.tape.depth() > 0 {
            return Err(ProtocolError::NestedPush);
        }
        if self.tape.depth() >= self.limits.depth {
            return Err(ProtocolError::TooDeep { limit: self.limits.depth });
        }
        let children = if matches!(kind, b'%' | b'|') { length.saturating_mul(2) } else { length };
        // An attribute counts as a value itself. No header declares it, so empty attributes could otherwise repeat
        // forever.
        let promised = children.saturating_add(u64::from(kind == b'|')).saturating_add(u64::from(self.elements));
        match u32::try_from(promised) {
            Ok(promised) if promised <= self.limits.elements => self.elements = promised,
            _ => return Err(ProtocolError::TooManyElements { limit: self.limits.elements }),
        }
        self.advance(next)?;
        let children = children as u32;
        Ok(Step::Done(match kind {
            b'|' => self.tape.attributes(children),
            b'%' => self.tape.aggregate(Kind::Map, children),
            b'~' => self.tape.aggregate(Kind::Set, children),
            b'>' => self.tape.aggregate(Kind::Push, children),
            _ => self.tape.aggregate(Kind::Array, children),
        }))
    }

    fn line_value(&mut self, buffered: &[u8], kind: u8) -> Result<Step, ProtocolError> {
        let Some((line, next)) = self.line(buffered)? else { return Ok(Step::Wait) };
        let (start, end) = ((self.at + 1) as u32, (next - 2) as u32);
        let text = |kind| Some(Node { kind, a: start, b: end });
        let node = match kind {
            b'+' => text(Kind::Status),
            b'-' => text(Kind::Error),
            b':' => parse_int(line.strip_prefix(b"+").filter(|rest| rest.first() != Some(&b'-')).unwrap_or(line))
                .map(Node::int),
            b'#' => match line {
                b"t" => Some(Node { kind: Kind::Bool, a: 1, b: 0 }),
                b"f" => Some(Node { kind: Kind::Bool, a: 0, b: 0 }),
                _ => None,
            },
            b',' if is_double(line) => text(Kind::Double),
            b'(' if is_integer(line) => text(Kind::BigNumber),
            b'_' if line.is_empty() => Some(NIL),
            _ => None,
        };
        let node = node.ok_or_else(|| ProtocolError::bad_value(kind, line))?;
        self.advance(next)?;
        Ok(Step::Done(self.tape.scalar(node)))
    }

    /// Parses the length after the type byte (`None` for null), and returns it with the offset after its line.
    #[inline]
    fn length(&mut self, buffered: &[u8], kind: u8) -> Result<Option<(Option<u64>, usize)>, ProtocolError> {
        let rest = buffered.get(self.at + 1..).unwrap_or_default();
        if let &[digit @ b'0'..=b'9', b'\r', b'\n', ..] = rest {
            return Ok(Some((Some(u64::from(digit - b'0')), self.at + 4)));
        }
        let mut n = 0;
        for (i, byte) in rest.iter().take(11).enumerate() {
            let digit = byte.wrapping_sub(b'0');
            if digit <= 9 {
                n = n * 10 + u64::from(digit);
            } else if i > 0 && rest.get(i..i + 2) == Some(b"\r\n") {
                return Ok(Some((Some(n), self.at + 1 + i + 2)));
            } else {
                break;
            }
        }
        self.rare_length(buffered, kind)
    }

    #[cold]
    fn rare_length(&mut self, buffered: &[u8], kind: u8) -> Result<Option<(Option<u64>, usize)>, ProtocolError> {
        let Some((line, next)) = self.line(buffered)? else { return Ok(None) };
        match line {
            b"-1" if matches!(kind, b'$' | b'*') => Ok(Some((None, next))),
            b"?" => Err(ProtocolError::Streamed { kind }),
            // A number too long for the fast path. It saturates here, and the caller checks it against the limits.
            [b'0'..=b'9', ..] if line.iter().all(u8::is_ascii_digit) => {
                let n = line.iter().fold(0u64, |n, b| n.saturating_mul(10).saturating_add(u64::from(b - b'0')));
                Ok(Some((Some(n), next)))
            }
            _ => Err(ProtocolError::bad_length(kind, line)),
        }
    }

    /// Returns the bytes between the type byte and CRLF, and the offset of the next header.
    fn line<'b>(&mut self, buffered: &'b [u8]) -> Result<Option<(&'b [u8], usize)>, ProtocolError> {
        let start = self.at + 1;
        let from = self.searched.max(start);
        let until = min(buffered.len(), start + ProtocolError::LINE + 1);
        let unseen = buffered.get(from..until).unwrap_or_default();
        let Some(end) = unseen.iter().position(|b| matches!(b, b'\r' | b'\n')).map(|i| from + i) else {
            self.searched = from + unseen.len();
            return if until > start + ProtocolError::LINE { Err(ProtocolError::LineTooLong) } else { Ok(None) };
        };
        self.searched = end;
        match buffered.get(end..).unwrap_or_default() {
            [b'\r', b'\n', ..] => Ok(buffered.get(start..end).map(|line| (line, end + 2))),
            [b'\r'] => Ok(None),
            _ => Err(ProtocolError::BareNewline),
        }
    }

    fn advance(&mut self, to: usize) -> Result<(), ProtocolError> {
        self.fits(to as u64)?;
        self.at = to;
        Ok(())
    }

    fn fits(&self, bytes: u64) -> Result<(), ProtocolError> {
        let limit = self.limits.bytes;
        if bytes > u64::from(limit) { Err(ProtocolError::TooLarge { bytes, limit }) } else { Ok(()) }
    }
}

/// The start and end of the data, if `bytes` starts with a complete bulk string under 1,000 bytes. Most values are
/// such.
#[inline]
fn plain_bulk(bytes: &[u8]) -> Option<(usize, usize)> {
    let digit = |b: u8| usize::from(b.wrapping_sub(b'0'));
    let (length, header) = match *bytes {
        [b'$', ones @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(ones), 4),
        [b'$', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(tens) * 10 + digit(ones), 5),
        [b'$', h @ b'0'..=b'9', t @ b'0'..=b'9', o @ b'0'..=b'9', b'\r', b'\n', ..] => {
            (digit(h) * 100 + digit(t) * 10 + digit(o), 6)
        }
        _ => return None,
    };
    let end = header + length;
    (bytes.get(end..end + 2)? == b"\r\n").then_some((header, end))
}

const NIL: Node = Node { kind: Kind::Nil, a: 0, b: 0 };

/// A loose syntax check. Doubles are kept as text, because Flota never computes with them.
fn is_double(line: &[u8]) -> bool {
    let unsigned = line.strip_prefix(b"-").or_else(|| line.strip_prefix(b"+")).unwrap_or(line);
    match unsigned {
        b"inf" | b"nan" => true,
        [b'0'..=b'9' | b'.', ..] => {
            unsigned.iter().all(|b| matches!(b, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-'))
                && unsigned.iter().any(u8::is_ascii_digit)
        }
        _ => false,
    }
}

fn is_integer(line: &[u8]) -> bool {
    let digits = line.strip_prefix(b"-").or_else(|| line.strip_prefix(b"+")).unwrap_or(line);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

impl core::fmt::Debug for Scan {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Scan").field("at", &self.at).field("depth", &self.tape.depth()).finish_non_exhaustive()
    }
}
