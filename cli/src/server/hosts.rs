//! Checks `Host` and `Origin`, so that a web page cannot use a browser to reach a server.
//!
//! `Origin`, if present, must match `Host` or a value of `--allow-host`, including the port.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};

use super::refusal::Refusal;

/// The host names under which a server may be reached.
pub(crate) struct Hosts {
    /// The values of `--allow-host`, in lower case.
    allowed: Vec<String>,
    any_ip: bool,
    /// The subcommand that a refusal names.
    command: &'static str,
}

impl Hosts {
    pub(crate) fn new(command: &'static str, allowed: &[String], any_ip: bool) -> Self {
        let without_default_port =
            |host: &String| host.strip_suffix(":443").or_else(|| host.strip_suffix(":80")).unwrap_or(host).to_string();
        Self { allowed: allowed.iter().map(without_default_port).collect(), any_ip, command }
    }

    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let value =
            |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase());
        let host = value(header::HOST).unwrap_or_default();
        if !self.allows_host(&host) {
            let command = self.command;
            let message =
                format!("the host {host:?} is not allowed; start flota {command} with --allow-host to allow it");
            return Err(Refusal::new(StatusCode::FORBIDDEN, "host", message));
        }
        match value(header::ORIGIN) {
            Some(origin) if !self.allows_origin(&origin, &host) => {
                let message = format!(
                    "requests from {origin:?} are not allowed; if it is your reverse proxy, pass its name to --allow-host"
                );
                Err(Refusal::new(StatusCode::FORBIDDEN, "origin", message))
            }
            _ => Ok(()),
        }
    }

    /// DNS rebinding needs a name that the attacker controls. The port is ignored, because a tunnel may change it.
    fn allows_host(&self, host: &str) -> bool {
        let Some(name) = host_name(host) else { return false };
        let ip = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        name == "localhost"
            || ip.is_ok_and(|ip| self.any_ip || ip.to_canonical().is_loopback())
            || self.allowed.iter().any(|allowed| host_name(allowed).as_ref() == Some(&name))
    }

    /// The port counts here: another port of the same host is another application.
    fn allows_origin(&self, origin: &str, host: &str) -> bool {
        let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        authority.is_some_and(|authority| authority == host || self.allowed.iter().any(|allowed| allowed == authority))
    }
}

fn host_name(host: &str) -> Option<String> {
    host.parse::<Authority>().ok().filter(|_| !host.contains('@')).map(|authority| authority.host().into())
}
