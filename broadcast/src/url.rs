//! Broker URLs. A mistyped URL can have its password anywhere, so errors quote only the scheme and parameter names.

#![cfg_attr(
    not(all(feature = "fleet", feature = "nats", feature = "rabbitmq", feature = "kafka")),
    allow(dead_code, reason = "each backend uses other parts of a URL")
)]

use percent_encoding::percent_decode_str;

use crate::Error;

/// A URL split into scheme, address and parameters. A backend takes the parameters that it knows.
pub(crate) struct Url {
    scheme: String,
    /// The text between `://` and the parameters.
    address: String,
    /// Names and undecoded values.
    parameters: Vec<(String, String)>,
}

/// The servers of one cluster, as in `user:password@a:9092,b:9092/path`.
#[derive(Default)]
pub(crate) struct Servers {
    /// Host and port. An IPv6 host has brackets.
    pub(crate) hosts: Vec<(String, u16)>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// Decoded, without the first slash.
    pub(crate) path: String,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        // URLs read from files come with line ends and byte order marks.
        let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if text.is_empty() {
            return Err(Error::invalid_url("it is empty"));
        }
        let is_scheme = |scheme: &str| scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-_".contains(&b));
        let Some((scheme, rest)) = text.split_once("://").filter(|(scheme, _)| is_scheme(scheme)) else {
            return Err(Error::invalid_url(
                "it must start with a scheme, such as redis://, nats://, amqp:// or kafka://",
            ));
        };
        if rest.contains(char::is_control) {
            return Err(Error::invalid_url("it contains a line break or another control character"));
        }
        // A question mark before an `@` is part of a password.
        let (address, query) = rest.rsplit_once('?').filter(|(_, query)| !query.contains('@')).unwrap_or((rest, ""));
        let mut parameters: Vec<(String, String)> = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let Some((name, value)) = parameter.split_once('=') else {
                return Err(Error::invalid_url("write each parameter as NAME=VALUE"));
            };
            if parameters.iter().any(|(known, _)| known == name) {
                return Err(Error::invalid_url(format_args!("the parameter {name:?} is given twice")));
            }
            parameters.push((name.into(), value.into()));
        }
        Ok(Self { scheme: scheme.to_ascii_lowercase(), address: address.trim_end_matches(',').into(), parameters })
    }

    pub(crate) fn scheme(&self) -> &str {
        &self.scheme
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Removes a parameter, and returns its decoded value.
    pub(crate) fn take(&mut self, name: &str) -> Result<Option<String>, Error> {
        let index = self.parameters.iter().position(|(known, _)| known == name);
        index.map(|index| decode(&self.parameters.remove(index).1)).transpose()
    }

    /// Fails if a parameter was not taken, so that a misspelt TLS setting is not ignored. `known` lists the valid names.
    pub(crate) fn reject_others(&self, known: &str) -> Result<(), Error> {
        let Some((name, _)) = self.parameters.first() else { return Ok(()) };
        Err(Error::invalid_url(format_args!("unknown parameter {name:?}; {}:// accepts {known}", self.scheme)))
    }

    /// Returns a list with a complete URL per server, for a client with its own parser. Servers without a scheme share the
    /// credentials before them and the path after them. `query` is appended to the last group of servers.
    pub(crate) fn expand(&self, query: &str) -> String {
        let scheme = &self.scheme;
        let mut urls = Vec::new();
        let mut groups = self.groups().into_iter().peekable();
        while let Some(group) = groups.next() {
            let query = if groups.peek().is_none() { query } else { "" };
            let (login, hosts) = group.split_at(group.rfind('@').map_or(0, |at| at + 1));
            let last = hosts.rsplit(',').next().unwrap_or(hosts);
            let path = last.find(['/', '?']).map_or("", |at| &last[at..]);
            if group.contains("://") {
                urls.push(format!("{scheme}://{group}{query}"));
                continue;
            }
            for host in hosts.split(',').map(str::trim) {
                urls.push(format!(
                    "{scheme}://{login}{host}{}{query}",
                    if host.contains(['/', '?']) { "" } else { path }
                ));
            }
        }
        urls.join(",")
    }

    /// Splits the address wherever the scheme is repeated.
    fn groups(&self) -> Vec<String> {
        let (plain, spaced) = (format!(",{}://", self.scheme), format!(", {}://", self.scheme));
        self.address.replace(&spaced, &plain).split(&plain).map(Into::into).collect()
    }

    /// Parses the address as a comma-separated list of servers. Later servers may repeat the scheme and the credentials.
    pub(crate) fn servers(&self, default_port: u16) -> Result<Servers, Error> {
        let mut servers = Servers::default();
        let mut login = None;
        for part in self.groups() {
            let (authority, path) = part.split_once('/').unwrap_or((&part, ""));
            if path.starts_with('/') && authority.ends_with(':') {
                return Err(Error::invalid_url("all servers must have the same scheme"));
            }
            if path.contains('@') {
                return Err(Error::invalid_url("write '/' in a password as %2F, and '@' in a path as %40"));
            }
            let (userinfo, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
            if !userinfo.is_empty() && login.get_or_insert_with(|| userinfo.to_owned()) != userinfo {
                return Err(Error::invalid_url("all servers must have the same credentials"));
            }
            for host in hosts.split(',') {
                servers.hosts.push(parse_host(host.trim(), default_port)?);
            }
            servers.path += &decode(path)?;
        }
        if let Some(login) = login {
            let (user, password) = login.split_once(':').map_or((&*login, None), |(user, rest)| (user, Some(rest)));
            (servers.user, servers.password) = (Some(decode(user)?), password.map(decode).transpose()?);
        }
        Ok(servers)
    }
}

impl Servers {
    /// Returns each server as `host:port`.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect()
    }

    pub(crate) fn reject_path(&self) -> Result<(), Error> {
        match self.path.as_str() {
            "" => Ok(()),
            _ => Err(Error::invalid_url("this backend takes no path; pass the channel's name to Broker::channel")),
        }
    }
}

fn parse_host(text: &str, default_port: u16) -> Result<(String, u16), Error> {
    let invalid =
        |problem: &dyn std::fmt::Display| Error::invalid_url(format_args!("{problem}; write HOST or HOST:PORT"));
    let url = url::Url::parse(&format!("tcp://{text}")).map_err(|error| invalid(&error))?;
    if url.query().is_some() || url.fragment().is_some() {
        return Err(invalid(&"unexpected '?' or '#'"));
    }
    let host = url.host_str().ok_or_else(|| invalid(&"the host is missing"))?;
    Ok((host.into(), url.port().unwrap_or(default_port)))
}

fn decode(text: &str) -> Result<String, Error> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| Error::invalid_url("a percent-encoded part is not UTF-8; write '%' as %25"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(url: &str) -> Servers {
        Url::parse(url).and_then(|url| url.servers(7)).unwrap()
    }

    #[test]
    fn lists_of_servers_may_repeat_the_scheme_and_the_login() {
        for url in [
            "nats://u:p@a:1,b,[::1]:3",
            "nats://u:p@a:1, nats://u:p@b,nats://[::1]:3/",
            "\u{feff}NATS://u:p@a:1,b,[::1]:3\r\n",
        ] {
            let servers = servers(url);
            assert_eq!(servers.addresses(), ["a:1", "b:7", "[::1]:3"], "{url}");
            assert_eq!((servers.user.as_deref(), servers.password.as_deref()), (Some("u"), Some("p")), "{url}");
        }
    }

    #[test]
    fn passwords_and_paths_are_decoded() {
        let servers = servers("amqp://u%40x:a%2Fb:c@d?e#f,g+@host/%2f");
        assert_eq!(servers.user.as_deref(), Some("u@x"));
        assert_eq!(servers.password.as_deref(), Some("a/b:c@d?e#f,g+"));
        assert_eq!((servers.addresses(), servers.path), (vec!["host:7".to_owned()], "/".to_owned()));
    }

    #[test]
    fn parameters_are_decoded_and_taken_once() {
        let mut url = Url::parse("rediss://:p?w@a?tls_ca=%2Fca%20file").unwrap();
        assert_eq!(url.take("tls_ca").unwrap().as_deref(), Some("/ca file"));
        assert_eq!((url.take("tls_ca").unwrap(), url.address()), (None, ":p?w@a"));
    }

    #[test]
    fn expanding_shares_the_scheme_login_and_database() {
        for (url, query, expected) in [
            ("rediss://:p,w@a, b:2,", "?db=1", "rediss://:p,w@a?db=1,rediss://:p,w@b:2?db=1"),
            ("redis://a,b/3,c/2", "", "redis://a/2,redis://b/3,redis://c/2"),
            ("redis://:x@a,b, redis://:y@c", "", "redis://:x@a,redis://:x@b,redis://:y@c"),
            ("redis://:x@a,valkey://:y@b", "", "redis://:x@a,valkey://:y@b"),
        ] {
            assert_eq!(Url::parse(url).unwrap().expand(query), expected);
        }
    }
}
