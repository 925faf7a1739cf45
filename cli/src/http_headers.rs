//! How keys and headers travel in HTTP headers. `--post` and the gateway use the same encoding in both directions.
//!
//! - Values are percent-encoded: `%`, every byte outside printable ASCII, and a space at either end.
//! - The header `NAME` becomes `Flota-Header-NAME`, so that no name has a meaning for HTTP. Names are percent-encoded too.
//! - HTTP ignores the case of names, so they are read in lower case, unless `Flota-Names` lists another spelling.
//! - A content type and a valid trace context use their standard headers, without encoding.

use std::borrow::Cow;

use bytes::Bytes;
use flota_tokio::{Payload, Trace};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, percent_encode};

pub(crate) const KEY: HeaderName = HeaderName::from_static("flota-key");
pub(crate) const NAMES: HeaderName = HeaderName::from_static("flota-names");
pub(crate) const PREFIX: &str = "flota-header-";
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");

const IN_VALUE: &AsciiSet = &CONTROLS.add(b'%');
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

pub(crate) fn encode(value: &[u8]) -> HeaderValue {
    let mut text = Cow::from(percent_encode(value, IN_VALUE));
    // HTTP parsers drop the spaces around a value.
    if text.starts_with(' ') {
        text.to_mut().replace_range(..1, "%20");
    }
    if let Some(start) = text.strip_suffix(' ') {
        text = format!("{start}%20").into();
    }
    HeaderValue::from_str(&text).expect("percent-encoded text is printable ASCII")
}

pub(crate) fn decode(value: &HeaderValue) -> Bytes {
    percent_decode(value.as_bytes()).collect()
}

/// Adds the headers of a message, request or reply, and always a content type. Fails if HTTP cannot hold them.
pub(crate) fn write<'a>(
    http: &mut HeaderMap,
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Result<(), String> {
    let too_large = || "the headers are too large for HTTP".to_string();
    let mut spellings = Vec::new();
    for (name, value) in headers {
        if let Some((name, value)) = standard(http, name, value) {
            http.try_insert(name, value).map_err(|_| too_large())?;
            continue;
        }
        let encoded = percent_encode(name.as_bytes(), IN_NAME);
        let field = HeaderName::try_from(format!("{PREFIX}{encoded}")).map_err(|_| too_large())?;
        http.try_append(field, encode(value)).map_err(|_| too_large())?;
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            spellings.push(encoded.to_string());
        }
    }
    if !spellings.is_empty() {
        http.try_insert(NAMES, spellings.join(",").try_into().map_err(|_| too_large())?).map_err(|_| too_large())?;
    }
    http.try_entry(CONTENT_TYPE).map_err(|_| too_large())?.or_try_insert(BINARY).map(drop).map_err(|_| too_large())
}

/// Like [`write()`], for the text headers and the separate content type of a call.
pub(crate) fn write_call<'a>(
    http: &mut HeaderMap,
    content_type: Option<&'a str>,
    headers: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), String> {
    let all = content_type.map(|value| ("content-type", value)).into_iter().chain(headers);
    write(http, all.map(|(name, value)| (name, value.as_bytes())))
}

/// The reverse of [`write()`]. An invalid trace context is ignored, as its standard requires.
pub(crate) fn read(http: &HeaderMap) -> Result<Vec<(String, Bytes)>, String> {
    let has_trace = http.get(TRACEPARENT).is_some_and(|parent| is_traceparent(parent.as_bytes()));
    let standard = [CONTENT_TYPE, TRACEPARENT, TRACESTATE].into_iter().take(if has_trace { 3 } else { 1 });
    let copy = |name: HeaderName| Some((name.as_str().into(), Bytes::copy_from_slice(http.get(&name)?.as_bytes())));
    let mut headers: Vec<_> = standard.filter_map(copy).collect();
    let lists = http.get_all(NAMES).into_iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    let spellings: Vec<_> = lists.filter_map(|name| percent_decode(name.trim_ascii()).decode_utf8().ok()).collect();
    for (field, value) in http {
        let Some(name) = field.as_str().strip_prefix(PREFIX) else { continue };
        let name =
            percent_decode(name.as_bytes()).decode_utf8().map_err(|_| format!("the name {field} is not UTF-8"))?;
        let name = spellings.iter().find(|spelling| spelling.eq_ignore_ascii_case(&name)).unwrap_or(&name);
        headers.push((name.to_string(), decode(value)));
    }
    Ok(headers)
}

/// Builds a request or reply. Its first header `content-type` becomes its content type.
pub(crate) fn payload(body: Bytes, headers: Vec<(String, Bytes)>) -> Result<Payload, String> {
    headers.into_iter().try_fold(Payload::new(body), |payload, (name, value)| {
        let value = std::str::from_utf8(&value).map_err(|_| format!("the header {name:?} of a call must be UTF-8"))?;
        let is_type = name == "content-type" && payload.content_type().is_none();
        Ok(if is_type { payload.with_content_type(value) } else { payload.with_header(name, value) })
    })
}

/// The standard HTTP header for this one, if there is one that is still free and can hold the value unchanged.
fn standard(http: &HeaderMap, name: &str, value: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let name = match name {
        "traceparent" if is_traceparent(value) => TRACEPARENT,
        "tracestate" if http.contains_key(TRACEPARENT) => TRACESTATE,
        _ if name.eq_ignore_ascii_case("content-type") => CONTENT_TYPE,
        _ => return None,
    };
    let is_plain = value.is_ascii() && value.trim_ascii() == value && !http.contains_key(&name);
    Some((name, HeaderValue::from_bytes(value).ok().filter(|_| is_plain)?))
}

fn is_traceparent(value: &[u8]) -> bool {
    Trace::from_headers(value, None).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn every_value_is_recovered_and_plain_text_is_unchanged() {
        let all: Vec<u8> = (0..=255).collect();
        for value in [&all[..], b"", b" ", b"  ", b" a ", b"%41", b"a\r\nHost: b"] {
            let encoded = encode(value);
            assert_eq!(encoded.as_bytes().trim_ascii(), encoded.as_bytes());
            assert_eq!(decode(&encoded), value);
        }
        assert_eq!(encode(b"customer 42, a/b+c"), "customer 42, a/b+c");
    }

    #[test]
    fn headers_are_read_as_they_were_written() {
        let headers: [(&str, &[u8]); 8] = [
            ("content-type", b"text/plain; x=100%"),
            ("traceparent", PARENT),
            ("tracestate", b"a=b"),
            ("Host", b"elsewhere"),
            ("größe: \r\n,%", b"\xff"),
            ("twice", b"1"),
            ("twice", b"2"),
            ("traceparent", b"second"),
        ];
        let mut http = HeaderMap::new();
        write(&mut http, headers.into_iter()).unwrap();
        assert_eq!((&http["flota-header-host"], http.get("host")), (&HeaderValue::from_static("elsewhere"), None));
        assert_eq!(http["traceparent"], PARENT);
        assert_eq!(read(&http).unwrap(), headers.map(|(name, value)| (name.into(), Bytes::copy_from_slice(value))));
    }

    #[test]
    fn a_value_that_its_standard_header_cannot_hold_stays_data() {
        let mut http = HeaderMap::new();
        write(&mut http, [("content-type", &b"a\r\nb"[..]), ("traceparent", b"x")].into_iter()).unwrap();
        assert_eq!((&http[CONTENT_TYPE], http.get(TRACEPARENT)), (&BINARY, None));
        assert_eq!(http["flota-header-content-type"], "a%0D%0Ab");
        assert!(write(&mut http, [(&*"n".repeat(1 << 16), &b""[..])].into_iter()).is_err());
    }
}
