//! The access token of `--token-file`.

use std::net::SocketAddr;
use std::path::Path;

use axum::http::{HeaderMap, header};
use subtle::ConstantTimeEq;

use crate::error::Failure;

const SHORTEST_TOKEN: usize = 16;
const LONGEST_TOKEN: usize = 1_024;

pub(crate) struct Token(String);

impl Token {
    /// Reads the token of a server that listens on `address`. Only a server on loopback may have none.
    pub(crate) fn for_server(command: &str, address: SocketAddr, file: Option<&Path>) -> Result<Option<Self>, Failure> {
        if file.is_none() && !address.ip().to_canonical().is_loopback() {
            return Err(Failure::usage(format!(
                "--listen {address} is not a loopback address, so it requires --token-file"
            ))
            .hint(format!("run `openssl rand -hex 32 > {command}.token` and add `--token-file {command}.token`")));
        }
        file.map(Self::from_file).transpose()
    }

    /// Whether the request has this token in its `Authorization` header.
    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        authorization.is_some_and(|(scheme, token)| scheme.eq_ignore_ascii_case("bearer") && self.is(token))
    }

    pub(crate) fn is(&self, given: &str) -> bool {
        is_equal(&self.0, given.trim())
    }

    fn from_file(path: &Path) -> Result<Self, Failure> {
        let invalid = |why: &str| {
            Failure::usage(format!("cannot use the token file {}: {why}", path.display()))
                .hint("create a token with `openssl rand -hex 32 > FILE`")
        };
        let token = crate::input::value_in(path).map_err(|error| invalid(&error.to_string()))?;
        if token.contains('\0') {
            return Err(invalid("it is binary, or UTF-16 without a byte order mark").hint("save the file as UTF-8"));
        }
        if !(SHORTEST_TOKEN..=LONGEST_TOKEN).contains(&token.len()) {
            return Err(invalid(&format!("the token must have {SHORTEST_TOKEN} to {LONGEST_TOKEN} characters")));
        }
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid("the token must be one line of ASCII characters without spaces"));
        }
        Ok(Self(token))
    }
}

/// Compares in constant time for a given length.
pub(crate) fn is_equal(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}
