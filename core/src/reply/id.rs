//! The id of a stream entry.

use core::fmt;

/// A stream entry id, written `ms-seq`. It is unique only within one stream of one server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StreamId {
    /// Milliseconds since the Unix epoch, by the server's clock.
    pub ms: u64,
    /// The sequence number within that millisecond.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`, which precedes every entry.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The largest possible id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Parses an id as a server prints it: two 64-bit decimal numbers, without signs or leading zeros, separated by a
    /// dash.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (ms, rest) = leading_number(text)?;
        let (&b'-', rest) = rest.split_first()? else { return None };
        let (seq, rest) = leading_number(rest)?;
        rest.is_empty().then_some(Self { ms, seq })
    }
}

/// Parses the leading number and returns it with the rest. This is on the hot path: every send reply and every entry
/// has two numbers.
#[inline(always)]
fn leading_number(text: &[u8]) -> Option<(u64, &[u8])> {
    let (mut n, mut digits) = text.first_chunk().and_then(eight_digits).map_or((0, 0), |n| (n, 8));
    while let Some(digit) = text.get(digits).map(|byte| byte.wrapping_sub(b'0')).filter(|digit| *digit <= 9) {
        n = n.checked_mul(10)?.checked_add(u64::from(digit))?;
        digits += 1;
    }
    let (number, rest) = text.split_at(digits);
    if matches!(number, [] | [b'0', _, ..]) { None } else { Some((n, rest)) }
}

/// Parses eight digits in parallel by combining them into pairs, then fours, then one number. Returns `None` if a byte
/// is not a digit.
fn eight_digits(text: &[u8; 8]) -> Option<u64> {
    // The first digit is the lowest byte. After the XOR, a non-digit has a bit in its upper nibble, or gets one by
    // adding 6.
    let digits = u64::from_le_bytes(*text) ^ 0x3030_3030_3030_3030;
    if (digits | digits.wrapping_add(0x0606_0606_0606_0606)) & 0xf0f0_f0f0_f0f0_f0f0 != 0 {
        return None;
    }
    let pairs = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    Some((fours * 10_000 + (fours >> 32)) & 0xffff_ffff)
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

impl fmt::Debug for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
