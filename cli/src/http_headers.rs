//! How keys and headers travel in HTTP headers. `--post` and the gateway use the same encoding in both directions.
//!
//! - Values are percent-encoded: `%`, every byte outside printable ASCII, and a space at either end.
//! - The header `NAME` becomes `Flota-Header-NAME`, so that no name has a meaning for HTTP. Names are percent-encoded too.
//! - gunicorn drops names with `_`, so `--post` sends those again with `%5F`. The two spellings are read as one header.
//! - HTTP ignores the case of names, so they are read in lower case, unless `Flota-Names` lists another spelling.
//! - A content type and a valid trace context use their standard headers, without encoding.

use std::borrow::Cow;

use bytes::Bytes;
use flota_core::call::Payload;
use flota_core::topic::Trace;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, percent_encode};

pub(crate) const KEY: HeaderName = HeaderName::from_static("flota-key");
pub(crate) const NAMES: HeaderName = HeaderName::from_static("flota-names");
pub(crate) const PREFIX: &str = "flota-header-";
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
pub(crate) const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");

const IN_VALUE: &AsciiSet = &CONTROLS.add(b'%');
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// gunicorn and Apache refuse more than 100 headers, and Node more than 16 KiB. These limits leave room for `Host` and others.
const USUAL_FIELDS: usize = 95;
const USUAL_BYTES: usize = 15_000;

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

/// Adds the headers of a message, request or reply. Fails if HTTP cannot hold them.
pub(crate) fn write<'a>(
    http: &mut HeaderMap,
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Result<(), String> {
    let mut spellings = Vec::new();
    for (name, value) in headers {
        if let Some((name, value)) = standard(http, name, value) {
            http.try_insert(name, value).map_err(too_large)?;
            continue;
        }
        let encoded = percent_encode(name.as_bytes(), IN_NAME);
        let field = HeaderName::try_from(format!("{PREFIX}{encoded}")).map_err(too_large)?;
        http.try_append(field, encode(value)).map_err(too_large)?;
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            spellings.push(encoded.to_string());
        }
    }
    if !spellings.is_empty() {
        http.try_insert(NAMES, spellings.join(",").try_into().map_err(too_large)?).map_err(too_large)?;
    }
    Ok(())
}

/// Sets the content type, unless there is one.
pub(crate) fn default_content_type(http: &mut HeaderMap, value: impl FnOnce() -> HeaderValue) -> Result<(), String> {
    http.try_entry(CONTENT_TYPE).map_err(too_large)?.or_try_insert_with(value).map(drop).map_err(too_large)
}

/// Repeats each header whose name has `_` with `%5F`. Returns `false` instead if a usual server would refuse the result.
pub(crate) fn add_second_spellings(http: &mut HeaderMap) -> bool {
    let twice = || http.iter().filter(|(name, _)| name.as_str().contains('_'));
    if twice().next().is_none() {
        return true;
    }
    let sizes = || http.iter().chain(twice()).map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    if sizes().count() > USUAL_FIELDS || sizes().sum::<usize>() > USUAL_BYTES {
        return false;
    }
    let respelt = |name: &HeaderName| HeaderName::try_from(name.as_str().replace('_', "%5f")).ok();
    let copies: Vec<_> = twice().filter_map(|(name, value)| Some((respelt(name)?, value.clone()))).collect();
    http.extend(copies);
    true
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
    let copy = |name: HeaderName| Some((name.as_str().into(), Bytes::copy_from_slice(http.get(&name)?.as_bytes())));
    let mut headers = Vec::from_iter(copy(CONTENT_TYPE));
    if let Some(parent) = copy(TRACEPARENT).filter(|(_, parent)| is_traceparent(parent)) {
        headers.push(parent);
        // The trace state is one list, which may be split over several lines.
        let lines: Vec<_> = http.get_all(TRACESTATE).iter().map(HeaderValue::as_bytes).collect();
        headers.extend((!lines.is_empty()).then(|| (TRACESTATE.to_string(), lines.join(&b',').into())));
    }
    let lists = http.get_all(NAMES).into_iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    let spellings: Vec<_> = lists.filter_map(|name| percent_decode(name.trim_ascii()).decode_utf8().ok()).collect();
    for (field, value) in http {
        let Some(name) = field.as_str().strip_prefix(PREFIX) else { continue };
        if name.contains("%5f") && http.get_all(field.as_str().replace("%5f", "_")) == http.get_all(field) {
            continue;
        }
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

fn too_large<E>(_: E) -> String {
    "the headers are too large for HTTP".into()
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
    fn a_second_spelling_is_read_once_and_never_makes_a_request_too_large() {
        for (count, bytes, fits) in [(2, 1, true), (60, 1, false), (1, 9_000, false)] {
            let (headers, mut http) =
                (vec![("a_b".to_string(), Bytes::from(vec![b'x'; bytes])); count], HeaderMap::new());
            write(&mut http, headers.iter().map(|(name, value)| (&**name, &**value))).unwrap();
            assert_eq!((add_second_spellings(&mut http), http.contains_key("flota-header-a%5Fb")), (fits, fits));
            assert_eq!(read(&http).unwrap(), headers);
        }
    }

    #[test]
    fn a_value_that_its_standard_header_cannot_hold_stays_data() {
        let mut http = HeaderMap::new();
        write(&mut http, [("content-type", &b"a\r\nb"[..]), ("traceparent", b"x")].into_iter()).unwrap();
        assert_eq!((http.get(CONTENT_TYPE), http.get(TRACEPARENT)), (None, None));
        assert_eq!(http["flota-header-content-type"], "a%0D%0Ab");
        assert!(write(&mut http, [(&*"n".repeat(1 << 16), &b""[..])].into_iter()).is_err());
    }
}
