//! `flota decode`: prints announcement datagrams as JSON.

use std::io;

use flota_core::announce::{self, Keys, Signature};

use crate::args::DecodeArgs;
use crate::error::{End, Failure, Outcome};
use crate::input::{Line, Lines, body_limit};
use crate::{output, signatures};

pub(crate) fn run(args: &DecodeArgs) -> Outcome {
    let keys = signatures::key_file(args.announce_key_file.as_deref()).map(Keys::from_file).transpose()?;
    for line in Lines::new(io::stdin().lock(), body_limit(), args.raw) {
        let Line { number, bytes } = line?;
        let line = bytes.ok_or_else(|| bad_line(number, &format!("it is larger than {} bytes", body_limit())))?;
        let datagram =
            if args.hex { from_hex(&line) } else { unescaped(&line) }.map_err(|why| bad_line(number, &why))?;
        output::line(&meaning(&datagram, keys.as_ref()))?;
    }
    Ok(End::Done)
}

fn bad_line(number: u64, why: &str) -> Failure {
    Failure::new("bad_input", format!("line {number} of standard input is invalid: {why}"))
        .hint("the valid escapes are \\t \\n \\r \\0 \\\\ and \\xNN; with --hex, a line must be an even number of hexadecimal digits")
}

fn meaning(datagram: &[u8], keys: Option<&Keys>) -> String {
    let mut json = String::new();
    let parsed = announce::parse(datagram);
    // Formatting into a string does not fail.
    let _ = match parsed {
        Ok(announcement) => announcement.write_json(&mut json),
        Err(reject) => reject.write_json(&mut json),
    };
    if parsed.is_ok() {
        json.insert_str(json.len() - 1, &signature_members(datagram, keys));
    }
    json
}

/// The JSON members `signature` and `verified`, where they apply, each after a comma. `key` counts from 1.
fn signature_members(datagram: &[u8], keys: Option<&Keys>) -> String {
    let signature = Signature::parse(datagram);
    let key = keys.zip(signature.as_ref()).and_then(|(keys, signature)| keys.verify(signature));
    let mut members = String::new();
    if let Some(signature) = signature {
        let key = key.map(|index| format!(r#","key":{}"#, index + 1)).unwrap_or_default();
        members = format!(r#","signature":{{"time_us":{}{key}}}"#, signature.time_us());
    }
    if keys.is_some() {
        members.push_str(&format!(r#","verified":{}"#, key.is_some()));
    }
    members
}

fn unescaped(line: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(line.len());
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        out.push(match bytes.next() {
            Some(b't') => b'\t',
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b'0') => b'\0',
            Some(b'\\') => b'\\',
            Some(b'x') => match (bytes.next().and_then(digit), bytes.next().and_then(digit)) {
                (Some(high), Some(low)) => high << 4 | low,
                _ => return Err("\\x needs two hexadecimal digits".to_string()),
            },
            Some(other) => return Err(format!("unknown escape \\{}", char::from(other).escape_default())),
            None => return Err("it ends with a backslash".to_string()),
        });
    }
    Ok(out)
}

fn from_hex(line: &[u8]) -> Result<Vec<u8>, String> {
    let digits = line.trim_ascii();
    if !digits.len().is_multiple_of(2) {
        return Err(format!("it has an odd number of hexadecimal digits ({})", digits.len()));
    }
    let pair = |pair: &[u8]| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    };
    digits.chunks(2).map(pair).collect::<Option<_>>().ok_or_else(|| "it is not hexadecimal".to_string())
}

fn digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_escapes_decode_to_bytes_and_invalid_ones_are_rejected() {
        assert_eq!(unescaped(br"a\t\n\r\0\\\xfF").unwrap(), b"a\t\n\r\0\\\xff");
        for bad in [&br"\q"[..], br"\x1", br"\xg0", br"a\"] {
            assert!(unescaped(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn hex_is_pairs_of_digits() {
        assert_eq!(from_hex(b"00fF20\r").unwrap(), [0, 255, 32]);
        assert_eq!(from_hex(b"").unwrap(), b"");
        for bad in [&b"0"[..], b"0g", b"+1"] {
            assert!(from_hex(bad).is_err(), "{bad:?}");
        }
    }
}
