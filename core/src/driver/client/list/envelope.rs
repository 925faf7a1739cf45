//! The JSON envelope of list queue messages, and its compression, as `@imqueue/core` defines them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::name::MessageId;

/// The size limit after decompression, against decompression bombs. It equals the default of `Limits::body_bytes`.
const MAX_BYTES: u64 = 16 << 20;

/// An envelope to write. The fields are in the order that `@imqueue/core` uses.
#[derive(Serialize)]
struct Outgoing<'a, T: ?Sized> {
    id: String,
    message: &'a T,
    from: &'a str,
}

/// An envelope as read. Other producers may omit a field or use another type; both count as absent.
#[derive(Deserialize)]
struct Incoming<'a> {
    #[serde(borrow, default)]
    id: Option<&'a RawValue>,
    #[serde(borrow, default)]
    message: Option<&'a RawValue>,
    #[serde(borrow, default)]
    from: Option<&'a RawValue>,
}

/// A decoded envelope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) id: String,
    pub(crate) from: String,
    /// The application's message, as JSON.
    pub(crate) message: Bytes,
}

/// Wraps a message in an envelope, and optionally compresses it.
pub(super) fn encode<T: Serialize + ?Sized>(
    id: MessageId,
    from: &str,
    message: &T,
    gzip: bool,
) -> Result<Bytes, serde_json::Error> {
    let json = serde_json::to_vec(&Outgoing { id: id.to_string(), message, from })?;
    Ok(if gzip { compress(&json) } else { json }.into())
}

/// Decodes an envelope, decompressing it if necessary.
pub(crate) fn decode(bytes: &Bytes) -> Result<Envelope, String> {
    let json = if bytes.starts_with(COMPRESSED) { decompress(bytes)?.into() } else { bytes.clone() };
    let text = core::str::from_utf8(&json).map_err(|error| format!("not UTF-8: {error}"))?;
    // serde would accept an array as the struct's fields in order.
    if text.trim_start().starts_with('[') {
        return Err("expected a JSON object, found an array".into());
    }
    let Incoming { id, message, from } = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let message = message.map(|message| json.slice_ref(message.get().as_bytes()));
    let text = |value: Option<&RawValue>| serde_json::from_str::<String>(value?.get()).ok();
    Ok(Envelope {
        id: text(id).unwrap_or_default(),
        from: text(from).unwrap_or_default(),
        message: message.unwrap_or_else(|| Bytes::from_static(b"null")),
    })
}

/// The gzip header `1f 8b 08`, with each byte encoded as a character. No JSON text starts like this.
const COMPRESSED: &[u8] = "\u{1f}\u{8b}\u{8}".as_bytes();

/// Compresses like `@imqueue/core`, which reads the gzip bytes as Latin-1 characters and sends them as UTF-8.
pub(crate) fn compress(json: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    // Writing to memory does not fail.
    let packed = encoder.write_all(json).and_then(|()| encoder.finish()).unwrap_or_default();
    packed.into_iter().map(char::from).collect::<String>().into_bytes()
}

fn decompress(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let text = core::str::from_utf8(bytes).map_err(|error| format!("compressed data is not UTF-8: {error}"))?;
    let packed: Result<Vec<u8>, _> = text.chars().map(|c| u8::try_from(u32::from(c))).collect();
    let packed = packed.map_err(|_| "compressed data has characters outside Latin-1")?;
    let mut json = Vec::new();
    let read = MultiGzDecoder::new(&*packed).take(MAX_BYTES + 1).read_to_end(&mut json);
    read.map_err(|error| format!("cannot decompress: {error}"))?;
    if json.len() as u64 > MAX_BYTES {
        Err(format!("larger than {MAX_BYTES} bytes after decompression"))
    } else {
        Ok(json)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const ID: MessageId = MessageId([0x7d; 16]);

    #[test]
    fn an_envelope_is_written_in_the_imqueue_format() {
        let message = serde_json::json!({"hello": "wörld", "n": 1});
        let encoded = encode(ID, "Alpha", &message, false).unwrap();
        let id = "7d7d7d7d-7d7d-7d7d-7d7d-7d7d7d7d7d7d";
        let expected = format!(r#"{{"id":"{id}","message":{{"hello":"wörld","n":1}},"from":"Alpha"}}"#);
        assert_eq!(encoded, expected.as_bytes());
        let decoded = decode(&encoded).unwrap();
        assert_eq!((&*decoded.id, &*decoded.from), (id, "Alpha"));
        assert_eq!(decoded.message, r#"{"hello":"wörld","n":1}"#.as_bytes());
    }

    #[test]
    fn an_array_is_not_an_envelope() {
        assert!(decode(&Bytes::from_static(br#" ["id", "message", "from"]"#)).is_err());
    }

    #[test]
    fn a_field_of_the_wrong_type_counts_as_absent() {
        let decoded = decode(&Bytes::from_static(br#"{"id":7,"from":["x"],"message":{"n":1}}"#)).unwrap();
        assert_eq!(decoded, Envelope { message: Bytes::from_static(br#"{"n":1}"#), ..Envelope::default() });
    }

    #[test]
    fn compressed_bytes_travel_as_characters() {
        let message = "ä".repeat(1_000);
        let encoded = encode(ID, "Alpha", &message, true).unwrap();
        assert!(encoded.starts_with(&[0x1f, 0xc2, 0x8b, 0x08]), "{:x?}", &encoded[..8]);
        assert!(core::str::from_utf8(&encoded).is_ok() && encoded.len() < 300, "{} bytes", encoded.len());
        assert_eq!(decode(&encoded).unwrap().message, format!("\"{message}\"").as_bytes());
    }

    #[test]
    fn missing_fields_are_empty_and_an_invalid_envelope_is_an_error() {
        let decoded = decode(&Bytes::from_static(br#"{"id":null,"extra":[1]}"#)).unwrap();
        assert_eq!(decoded, Envelope { message: Bytes::from_static(b"null"), ..Envelope::default() });
        for bad in ["null", "\"text\"", "[", "", "\u{1f}\u{8b}\u{8}x", "\u{1f}\u{8b}\u{8}\u{100}"] {
            assert!(decode(&Bytes::from_static(bad.as_bytes())).is_err(), "{bad:?}");
        }
        assert!(decode(&Bytes::from_static(b"\x1f\xc2\x8b\x08\xff")).is_err());
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let zeros = encode(ID, "a", &"0".repeat(MAX_BYTES as usize), true).unwrap();
        assert!(decode(&zeros).unwrap_err().contains("larger"), "{} bytes", zeros.len());
    }
}
