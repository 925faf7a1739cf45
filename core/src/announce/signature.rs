//! The signature field of an announcement: `sig1:TIME:MAC`.

use alloc::vec::Vec;
use core::fmt::Write as _;
use core::str;
use core::time::Duration;

use super::Appender;

/// How far the time in a signature may be from a listener's clock, in either direction.
pub const SIGNATURE_WINDOW: Duration = Duration::from_secs(30);

const TAG: &str = "sig1:";
const MAC_BYTES: usize = 32;

/// The unverified signature of a datagram. Check it with [`Keys::verify`](super::Keys::verify).
#[derive(Clone, Copy, Debug)]
pub struct Signature<'a> {
    /// Every byte before the MAC.
    signed: &'a [u8],
    time_us: u64,
    mac: [u8; MAC_BYTES],
}

impl<'a> Signature<'a> {
    /// Parses the last field of a datagram. Returns `None` unless it is a well-formed signature with nothing after it.
    #[must_use]
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (signed, digits) = datagram.split_at_checked(datagram.len().checked_sub(2 * MAC_BYTES)?)?;
        let field = signed.get(signed.iter().rposition(|byte| *byte == b'\t')? + 1..)?;
        let time = field.strip_prefix(TAG.as_bytes())?.strip_suffix(b":")?;
        // The MAC does not cover its own spelling, so only one spelling is valid.
        let is_lower_hex = digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        if !is_lower_hex || !time.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let mut mac = [0; MAC_BYTES];
        mac.iter_mut().zip(digits.as_chunks().0).for_each(|(byte, pair)| *byte = hex_byte(pair));
        Some(Self { signed, time_us: str::from_utf8(time).ok()?.parse().ok()?, mac })
    }

    /// The time of signing by the announcer's clock, in microseconds since the Unix epoch.
    #[must_use]
    pub fn time_us(&self) -> u64 {
        self.time_us
    }

    pub(super) fn signed(&self) -> &'a [u8] {
        self.signed
    }

    pub(super) fn mac(&self) -> &[u8] {
        &self.mac
    }
}

/// Appends the signature field. `mac` computes the MAC of the bytes before it.
pub(super) fn append(datagram: &mut Vec<u8>, time_us: u64, mac: impl FnOnce(&[u8]) -> [u8; MAC_BYTES]) {
    // Fields have fixed positions, so the interval and the marker get placeholders. `@imqueue` drops a datagram whose fifth
    // field is not a number, even a `down`.
    let fields = datagram.split(|byte| *byte == b'\t').count();
    let placeholders = match fields {
        ..=4 => "\t0\t-",
        5 => "\t-",
        _ => "",
    };
    // Writing to a `Vec` cannot fail.
    let _ = write!(Appender(datagram), "{placeholders}\t{TAG}{time_us}:");
    for byte in mac(datagram) {
        let _ = write!(Appender(datagram), "{byte:02x}");
    }
}

/// Converts two hexadecimal digits.
pub(super) fn hex_byte(pair: &[u8; 2]) -> u8 {
    let value = |digit: u8| if digit.is_ascii_digit() { digit - b'0' } else { (digit & 0x0f) + 9 };
    pair.iter().fold(0, |byte, digit| (byte << 4) | value(*digit))
}
