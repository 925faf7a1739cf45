//! `--content-type`: the type under which a message without one is posted.

use std::sync::Once;

use hyper::header::HeaderValue;
use serde::de::IgnoredAny;

use crate::error::Failure;
use crate::http_headers::BINARY;
use crate::input::BOM;

pub(super) enum ContentType {
    /// Binary, with one warning if a body is JSON.
    Unset(Once),
    Auto,
    Fixed(HeaderValue),
}

impl ContentType {
    pub(super) fn parse(flag: Option<&str>) -> Result<Self, Failure> {
        let Some(text) = flag.map(str::trim) else { return Ok(Self::Unset(Once::new())) };
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "!#$&^_.+-".contains(c));
        let names = text.split(';').next().and_then(|essence| essence.trim_end().split_once('/'));
        let is_valid = text.is_ascii() && names.is_some_and(|(kind, subtype)| is_name(kind) && is_name(subtype));
        text.parse().ok().filter(|_| is_valid).map(Self::Fixed).ok_or_else(|| {
            Failure::usage(format!("--content-type {text:?} is not a media type"))
                .hint("use auto, or a type such as application/json")
        })
    }

    pub(super) fn of(&self, body: &[u8]) -> HeaderValue {
        let body = body.strip_prefix(BOM).unwrap_or(body);
        match self {
            Self::Fixed(value) => return value.clone(),
            Self::Auto if is_json(body) => return HeaderValue::from_static("application/json"),
            // A bare number is probably not meant as JSON.
            Self::Unset(warning)
                if !warning.is_completed() && matches!(body.trim_ascii_start(), [b'{' | b'[', ..]) && is_json(body) =>
            {
                warning.call_once(|| {
                    tracing::warn!(
                        code = "http_mismatch",
                        "JSON is posted as application/octet-stream, which web frameworks refuse or leave unparsed; add \
                         --content-type auto"
                    );
                });
            }
            _ => {}
        }
        BINARY
    }
}

fn is_json(body: &[u8]) -> bool {
    std::str::from_utf8(body).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_recognises_exactly_one_json_value() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        for body in ["{}", " [1]\r\n", "\u{feff}{}", "7", "\"ü\"", &deep] {
            assert_eq!(ContentType::Auto.of(body.as_bytes()), "application/json");
        }
        for body in [&b""[..], b"{", b"{}\n{}", b"4 apples", b"[\"\xff\"]"] {
            assert_eq!(ContentType::Auto.of(body), BINARY);
        }
    }

    #[test]
    fn a_fixed_type_must_be_a_media_type() {
        for text in ["", "json", "a/", "*/*", "Content-Type: a/b", "a/b;\r\nHost: c"] {
            assert!(ContentType::parse(Some(text)).is_err(), "{text}");
        }
    }
}
