//! The shared keys that sign and verify announcements.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::signature::{self, Signature};

/// Precedes the datagram in the MAC's input, so that a MAC made with the same key for another purpose is never valid here.
const CONTEXT: &[u8] = b"flota-announce-v1\n";
/// Follows the context in the MAC of a roster listing. No announcement has an empty name, so none starts like this.
const LISTING: &[u8] = b"\troster\n";
/// 128 bits. A single captured datagram is enough to test guesses offline.
const KEY_BYTES_MIN: usize = 16;
/// A forged datagram costs one HMAC per key.
const KEYS_MAX: usize = 8;

/// One to eight HMAC-SHA-256 keys for announcements. The first key signs, and every key verifies.
///
/// Pass them to [`Options::announce_keys`](crate::options::Options::announce_keys). `Debug` shows only their number.
///
/// ```
/// use flota_core::announce::{Keys, Signature};
///
/// let keys = Keys::parse("000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n")?;
/// let mut datagram = b"imq-broker\t4abfbd91-7733-4248-9f84-f46ae00eabfd\tup\t10.0.0.5:6379\t1\tplain".to_vec();
/// keys.sign(&mut datagram, 1_700_000_000_000_000);
/// assert!(Signature::parse(&datagram).is_some_and(|signature| keys.verify(&signature).is_some()));
/// # Ok::<(), flota_core::announce::KeyError>(())
/// ```
#[derive(Clone)]
pub struct Keys(Arc<[Hmac<Sha256>]>);

impl Keys {
    /// Creates the keys from their bytes.
    ///
    /// # Errors
    ///
    /// A key is shorter than 16 bytes, or there are no keys or more than eight.
    pub fn new<K: AsRef<[u8]>>(keys: impl IntoIterator<Item = K>) -> Result<Self, KeyError> {
        Self::collect(keys.into_iter().map(|key| (None, Ok(key))))
    }

    /// Parses a key file: one key per line, in hexadecimal. Empty lines, surrounding white space, a byte order mark and
    /// comments from `#` to the end of the line are ignored.
    ///
    /// # Errors
    ///
    /// A line is not hexadecimal, or as for [`new`](Self::new).
    pub fn parse(text: impl AsRef<[u8]>) -> Result<Self, KeyError> {
        let lines = text.as_ref().split(|byte| *byte == b'\n').map(|line| {
            // Any line can have a byte order mark if the file was concatenated from others.
            let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
            line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii()
        });
        let keys = lines.zip(1..).filter(|(line, _)| !line.is_empty());
        Self::collect(keys.map(|(line, number)| (Some(number), from_hex(line))))
    }

    /// Appends a signature by the first key to an encoded announcement. `time_us` is in microseconds since the Unix epoch,
    /// and must increase from one announcement of an address to the next.
    pub fn sign(&self, datagram: &mut Vec<u8>, time_us: u64) {
        let Some(key) = self.0.first() else { unreachable!("there is at least one key") };
        signature::append(datagram, time_us, |signed| key.clone().chain_update(signed).finalize().into_bytes().into());
    }

    /// Returns the position, from 0, of the key that made the signature, or `None` if none did. The MAC is compared in
    /// constant time. The signature's time is not checked.
    #[must_use]
    pub fn verify(&self, signature: &Signature<'_>) -> Option<usize> {
        self.0.iter().position(|key| key.clone().chain_update(signature.signed()).verify_slice(signature.mac()).is_ok())
    }

    /// The number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The MAC of a roster listing by each key, in hexadecimal and separated by commas.
    pub(crate) fn sign_listing(&self, text: &str) -> String {
        let mac = |key: &Hmac<Sha256>| key.clone().chain_update(LISTING).chain_update(text).finalize().into_bytes();
        let hex = |key| mac(key).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        self.0.iter().map(hex).collect::<Vec<_>>().join(",")
    }

    /// How many keys have made one of `macs`, which are as from [`sign_listing`](Self::sign_listing).
    pub(crate) fn listing_signers(&self, text: &str, macs: &str) -> usize {
        let macs: Vec<Vec<u8>> = macs.split(',').take(KEYS_MAX).flat_map(|mac| from_hex(mac.as_bytes())).collect();
        let keys = self.0.iter().map(|key| key.clone().chain_update(LISTING).chain_update(text));
        keys.filter(|key| macs.iter().any(|mac| key.clone().verify_slice(mac).is_ok())).count()
    }

    fn collect<K: AsRef<[u8]>>(
        keys: impl Iterator<Item = (Option<usize>, Result<K, &'static str>)>,
    ) -> Result<Self, KeyError> {
        let mut macs = Vec::new();
        for (line, key) in keys {
            let error = |problem| KeyError { line, problem };
            let key = key.map_err(error)?;
            if key.as_ref().len() < KEY_BYTES_MIN {
                return Err(error(
                    "the key is shorter than 16 bytes (32 hexadecimal digits); create one with `openssl rand -hex 32`",
                ));
            }
            if macs.len() == KEYS_MAX {
                return Err(error("there are more than 8 keys; remove those that no announcer uses"));
            }
            let Ok(mac) = Hmac::new_from_slice(key.as_ref()) else { unreachable!("HMAC takes keys of any length") };
            macs.push(Mac::chain_update(mac, CONTEXT));
        }
        if macs.is_empty() {
            return Err(KeyError { line: None, problem: "there is no key; create one with `openssl rand -hex 32`" });
        }
        Ok(Self(macs.into()))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("count", &self.count()).finish_non_exhaustive()
    }
}

/// The reason why [`Keys`] cannot be created. It never contains key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyError {
    line: Option<usize>,
    problem: &'static str,
}

impl KeyError {
    /// The number of the invalid line, from 1, if the error concerns one line of a key file.
    #[must_use]
    pub fn line(&self) -> Option<usize> {
        self.line
    }

    /// The problem and its remedy, without the line number.
    #[must_use]
    pub fn problem(&self) -> &'static str {
        self.problem
    }
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.problem),
            None => f.write_str(self.problem),
        }
    }
}

impl core::error::Error for KeyError {}

fn from_hex(digits: &[u8]) -> Result<Vec<u8>, &'static str> {
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return Err("the key is not hexadecimal; write one key per line, as printed by `openssl rand -hex 32`");
    }
    if !digits.len().is_multiple_of(2) {
        return Err("the key has an odd number of hexadecimal digits; check that it was copied completely");
    }
    Ok(digits.as_chunks().0.iter().map(signature::hex_byte).collect())
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    const KEY: &str = "00112233445566778899aabbccddeeff";

    fn signed_by(keys: &Keys) -> Vec<u8> {
        let mut datagram = b"n\tg\tdown\ta:1".to_vec();
        keys.sign(&mut datagram, 7);
        datagram
    }

    #[test]
    fn files_from_any_editor_give_the_same_key() {
        let expected = signed_by(&Keys::new([(0..16).map(|n| n * 0x11).collect::<Vec<u8>>()]).unwrap());
        for text in [
            KEY.into(),
            KEY.to_uppercase(),
            format!("\u{feff}{KEY}\r\n"),
            format!("# current\n\n \t{KEY}  # since May\n\u{feff}{KEY}{KEY}\n"),
        ] {
            assert_eq!(signed_by(&Keys::parse(&text).unwrap()), expected, "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_not_the_key() {
        for (text, line, problem) in [
            (" \n# none\n".into(), None, "no key"),
            (format!("{KEY}\r\n\r\n{KEY}0\r\n"), Some(3), "odd number"),
            (format!("0x{KEY}"), Some(1), "not hexadecimal"),
            (format!("{KEY} {KEY}"), Some(1), "not hexadecimal"),
            (format!("\n{}", &KEY[..30]), Some(2), "shorter than 16 bytes"),
            (format!("{KEY}\n").repeat(9), Some(9), "more than 8"),
        ] {
            let error = Keys::parse(&text).unwrap_err();
            assert_eq!(error.line(), line, "{text:?}");
            let shown = format!("{error} {error:?}");
            assert!(shown.contains(problem) && !shown.contains("2233"), "{shown}");
        }
    }

    #[test]
    fn the_first_key_signs_and_all_verify() {
        let keys = |bytes: &[u8]| Keys::new(bytes.iter().map(|byte| [*byte; 32])).unwrap();
        let datagram = signed_by(&keys(&[1, 2]));
        let verify = |bytes| keys(bytes).verify(&Signature::parse(&datagram).unwrap());
        assert_eq!((verify(&[1]), verify(&[3, 2, 1]), verify(&[2])), (Some(0), Some(2), None));
        assert_eq!(format!("{:?}", keys(&[1, 2])), "Keys { count: 2, .. }");
    }
}
