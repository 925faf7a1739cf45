//! Broker addresses as people and hosting providers write them. With the feature `std`.

#[cfg(all(test, not(loom)))]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use fluent_uri::Uri;
use percent_encoding::percent_decode_str;

use crate::access::{Access, Login};
use crate::config::{ConfigError, Credentials, Endpoint, redact};
use crate::text::unquoted;

/// One broker: `HOST`, `HOST:PORT` or `SCHEME://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`.
///
/// The schemes are `redis` and `valkey`, and `rediss` and `valkeys` for TLS. The default port is 6379. User and password
/// are percent-decoded; reserved characters other than `%` may also be left unencoded. `Display`, `Debug` and parse errors
/// never show them.
///
/// The database may also be given as `?db=2`. In `redis://WORD@HOST`, `WORD` is the user name if the fleet has a
/// password. Otherwise it is the password, as in `redis-cli`.
///
/// ```
/// use flota_core::url::BrokerUrl;
///
/// let url: BrokerUrl = "rediss://app:s3cret%23@cache.example.com/2".parse()?;
/// assert!(url.uses_tls());
/// assert_eq!(url.to_string(), "rediss://cache.example.com:6379/2");
/// # Ok::<(), flota_core::config::ConfigError>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct BrokerUrl {
    endpoint: Endpoint,
    tls: bool,
    access: Access,
}

const SEPARATORS: [char; 5] = [',', ' ', '\t', '\r', '\n'];

impl BrokerUrl {
    /// Parses brokers that are separated by commas or white space.
    ///
    /// # Errors
    ///
    /// The first entry that is invalid, without its credentials.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, ConfigError> {
        let mut brokers = Vec::new();
        let text = without_spaces_at_ports(unquoted(text));
        let mut rest = text.trim_start_matches(SEPARATORS);
        while !rest.is_empty() {
            let (entry, more) = rest.split_at(entry_length(rest));
            brokers.push(entry.parse()?);
            rest = more.trim_start_matches(SEPARATORS);
        }
        Ok(brokers)
    }

    /// The host and port.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether the scheme asks for TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls
    }

    /// The database number; 0 if the URL has none.
    #[must_use]
    pub fn database(&self) -> u32 {
        self.access.database()
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }
}

/// `@imqueue` accepts `HOST : PORT` in `REDIS_CLUSTER`. A list with credentials is unchanged, because a password may have spaces.
fn without_spaces_at_ports(list: &str) -> String {
    let join = |entry: &str| match entry.rsplit_once(':').filter(|_| !list.contains('@')) {
        Some((host, port)) => format!("{}:{}", host.trim_end(), port.trim_start()),
        None => entry.into(),
    };
    list.split(',').map(join).collect::<Vec<_>>().join(",")
}

/// The length of a list's first entry. A password may contain separators, so the entry includes every `@` before the next
/// scheme. Splitting there would show a part of the password in an error, or look it up as a host name.
fn entry_length(list: &str) -> usize {
    let own_scheme = list.find("://").filter(|at| !list[..*at].contains(SEPARATORS)).map_or(0, |at| at + "://".len());
    let next_scheme = list[own_scheme..].find("://").map_or(list.len(), |at| own_scheme + at);
    let host = list[..next_scheme].rfind('@').unwrap_or(0);
    list[host..].find(SEPARATORS).map_or(list.len(), |at| host + at)
}

impl FromStr for BrokerUrl {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let text = text.trim();
        parse(text).map_err(|must| ConfigError::new("brokers", &redact(text), must))
    }
}

fn parse(text: &str) -> Result<BrokerUrl, &'static str> {
    let Some((scheme, rest)) = text.split_once("://") else {
        if text.contains(['@', '=']) {
            return Err("credentials need a URL: redis://USER:PASSWORD@HOST:PORT, or rediss:// for TLS");
        }
        let endpoint = Endpoint::with_default_port(text);
        return endpoint.map(BrokerUrl::from).ok_or("expected HOST, HOST:PORT (1 to 65535) or a redis:// URL");
    };
    let tls = match scheme.to_ascii_lowercase().as_str() {
        "redis" | "valkey" => false,
        "rediss" | "valkeys" => true,
        _ => return Err("the scheme must be redis, rediss, valkey or valkeys"),
    };
    // Providers hand out passwords with unencoded `/`, `#` or `@`, which a URL parser would take for delimiters.
    let (userinfo, location) = rest.rsplit_once('@').unwrap_or(("", rest));
    const FORM: &str = "expected SCHEME://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] with a port from 1 to 65535";
    let uri = format!("redis://{location}");
    let uri = Uri::parse(uri.as_str()).ok().filter(|uri| !uri.has_fragment()).ok_or(FORM)?;
    let endpoint = uri.authority().and_then(|host| Endpoint::with_default_port(host.as_str())).ok_or(FORM)?;
    let database = database(uri.path().as_str(), uri.query().map_or("", |query| query.as_str()))?;
    Ok(BrokerUrl { endpoint, tls, access: Access::new(login(userinfo)?, database) })
}

fn database(path: &str, query: &str) -> Result<u32, &'static str> {
    let number = match (path.trim_matches('/'), query) {
        ("", "") => return Ok(0),
        (number, "") => number,
        ("", query) if query.starts_with("db=") && !query.contains('&') => &query["db=".len()..],
        _ => {
            return Err(
                "remove the query parameters: only ?db=N is supported, and certificates have their own settings",
            );
        }
    };
    number.parse().map_err(|_| "the path must be a database number, such as /0")
}

fn login(userinfo: &str) -> Result<Login, &'static str> {
    let decode = |text: &str| {
        let decoded = percent_decode_str(text).decode_utf8().map(String::from);
        decoded.map_err(|_| "the user or password is not UTF-8 after percent-decoding; write a literal % as %25")
    };
    Ok(match userinfo.split_once(':') {
        None if userinfo.is_empty() => Login::Fleet,
        Some(("", "")) => Login::Fleet,
        None => Login::Word(decode(userinfo)?.into()),
        Some((user, password)) => {
            Login::Own(Arc::new(Credentials { user: decode(user)?, password: decode(password)? }))
        }
    })
}

impl From<Endpoint> for BrokerUrl {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, tls: false, access: Access::default() }
    }
}

/// The URL without user and password; `HOST:PORT` if there is neither TLS nor a database number.
impl fmt::Display for BrokerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "rediss" } else { "redis" };
        match (self.tls, self.database()) {
            (false, 0) => self.endpoint.fmt(f),
            (true, 0) => write!(f, "{scheme}://{}", self.endpoint),
            (_, database) => write!(f, "{scheme}://{}/{database}", self.endpoint),
        }
    }
}

impl fmt::Debug for BrokerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
