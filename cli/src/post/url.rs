//! The value of `--post`. Its login, path and query may be secret, so only its origin is ever shown.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue, USER_AGENT};
use percent_encoding::percent_decode_str;

use crate::error::Failure;

pub(super) struct Url {
    /// Without the login.
    uri: Uri,
    origin: String,
    /// The headers of every request.
    headers: HeaderMap,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        Self::checked(text.trim()).map_err(|why| {
            Failure::usage(format!("the URL of --post {why}"))
                .hint("give a URL such as http://127.0.0.1:3000/jobs, and percent-encode special characters")
        })
    }

    pub(super) fn uri(&self) -> Uri {
        self.uri.clone()
    }

    pub(super) fn origin(&self) -> &str {
        &self.origin
    }

    pub(super) fn is_https(&self) -> bool {
        self.origin.starts_with("https:")
    }

    pub(super) fn add_headers(&self, headers: &mut HeaderMap) {
        headers.extend(self.headers.iter().map(|(name, value)| (name.clone(), value.clone())));
    }

    fn checked(text: &str) -> Result<Self, &'static str> {
        const INVALID: &str = "is invalid";
        let uri: Uri = text.parse().map_err(|_| INVALID)?;
        let scheme = uri.scheme_str().filter(|it| ["http", "https"].contains(it));
        let (scheme, authority) = scheme.zip(uri.authority()).ok_or("must start with http:// or https://")?;
        let (login, address) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
        // The connector would replace an invalid port with the default.
        if authority.host().is_empty() || (address != authority.host() && authority.port_u16().unwrap_or(0) == 0) {
            return Err("has an invalid host or port");
        }
        let mut headers = HeaderMap::new();
        headers.insert(HOST, address.parse().map_err(|_| INVALID)?);
        headers.insert(USER_AGENT, HeaderValue::from_static(concat!("flota/", env!("CARGO_PKG_VERSION"))));
        if !login.is_empty() {
            let login: Vec<u8> = percent_decode_str(login).chain((!login.contains(':')).then_some(b':')).collect();
            headers.insert(AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)).parse().map_err(|_| INVALID)?);
        }
        let origin = format!("{scheme}://{address}");
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self { uri: format!("{origin}{}{query}", uri.path()).parse().map_err(|_| INVALID)?, origin, headers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_becomes_a_header_and_only_the_origin_is_shown() {
        let url = Url::checked("HTTP://app:s3%40cret@[::1]:3000?key=k#part").unwrap();
        assert_eq!((url.origin(), url.uri().to_string()), ("http://[::1]:3000", "http://[::1]:3000/?key=k".into()));
        assert_eq!(url.headers[AUTHORIZATION], format!("Basic {}", STANDARD.encode("app:s3@cret")));
    }

    #[test]
    fn a_url_needs_a_scheme_a_host_and_a_valid_port() {
        for text in ["", "localhost:3000", "/jobs", "ftp://a", "http://", "http://:1", "http://a:70000", "http://a:x/b"]
        {
            assert!(Url::checked(text).is_err(), "{text}");
        }
    }
}
