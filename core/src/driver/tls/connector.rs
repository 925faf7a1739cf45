//! Creates a TLS session for each dial, from the current contents of the certificate files.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use std::io;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::expiry::{self, Recorder};
use super::explain::Context;
use super::material::{Loaded, Material};
use crate::config::{ConfigError, Endpoint, redact};
use crate::diagnostic::Diagnostic;
use crate::driver::certificates::Certificates;
use crate::driver::net::DialError;
use crate::tls::Tls;

pub(in crate::driver) struct Connector {
    material: Material,
    current: Loaded,
    server_name: Option<ServerName<'static>>,
    /// The last failed reload, so that it is reported once.
    failure: Option<ConfigError>,
    /// A file has changed since `current` was built.
    outdated: bool,
    diagnostics: VecDeque<Diagnostic>,
    certificates: Arc<Certificates>,
}

/// The TLS state of one connection before its handshake.
pub(in crate::driver) struct Session {
    pub(super) connection: Box<ClientConnection>,
    pub(super) context: Arc<Context>,
    pub(super) recorder: Box<Recorder>,
}

impl Connector {
    pub(in crate::driver) fn new(settings: &Tls, certificates: Arc<Certificates>) -> Result<Self, ConfigError> {
        let pinned = |name: &str| {
            let must = "must be a DNS name or an IP address, without a port or a wildcard";
            server_name(name).ok_or_else(|| ConfigError::new("tls.server_name", &redact(name), must))
        };
        let server_name = settings.server_name.as_deref().map(pinned).transpose()?;
        let material = Material::open(settings)?;
        let current = material.load()?;
        let mut diagnostics = VecDeque::new();
        if settings.accept_invalid_certs {
            let message =
                "TLS certificates are not verified, so an attacker on the network can read passwords and messages";
            let remedy = "set a CA file and turn verification on (unset IMQ_REDIS_TLS_REJECT_UNAUTHORIZED)";
            diagnostics.push_back(Diagnostic::warning("tls_unverified", message).with_remedy(remedy));
        }
        Ok(Self { material, current, server_name, failure: None, outdated: false, diagnostics, certificates })
    }

    /// `broker` decides the server name, and `address` is dialled.
    pub(in crate::driver) fn session(&mut self, broker: &Endpoint, address: &Endpoint) -> io::Result<Session> {
        self.reload();
        self.certificates.set_client(self.current.context.client_certificate().map(expiry::read));
        let name = match (&self.server_name, broker) {
            (Some(pinned), _) => pinned.clone(),
            (None, Endpoint::Ip(address)) => address.ip().to_canonical().into(),
            (None, Endpoint::Name(host, _)) => server_name(host).ok_or_else(|| {
                DialError::Tls(format!(
                    "{host} cannot be a name in a certificate; set a server name (--tls-server-name)"
                ))
            })?,
        };
        let connection = ClientConnection::new(self.current.config.clone(), name);
        let connection = connection.map_err(|error| DialError::Tls(error.to_string()))?;
        let recorder =
            Box::new(Recorder { certificates: self.certificates.clone(), names: [broker.clone(), address.clone()] });
        Ok(Session { connection: Box::new(connection), context: self.current.context.clone(), recorder })
    }

    pub(in crate::driver) fn poll_diagnostic(&mut self) -> Option<Diagnostic> {
        self.diagnostics.pop_front()
    }

    /// A renewal replaces the files one at a time, so files that do not fit together leave the previous ones in use.
    fn reload(&mut self) {
        let read = self.material.reload(&mut self.outdated);
        match read.and_then(|()| self.outdated.then(|| self.material.load()).transpose()) {
            Ok(None) => self.failure = None,
            Ok(Some(loaded)) => {
                (self.current, self.failure, self.outdated) = (loaded, None, false);
                self.diagnostics
                    .push_back(Diagnostic::info("tls_reloaded", "new connections use the changed TLS files"));
            }
            Err(error) if self.failure.as_ref() == Some(&error) => {}
            Err(error) => {
                let message = format!("keeping the previous TLS files: {}: {}", error.value, error.must);
                self.diagnostics.push_back(Diagnostic::warning("tls_reload_failed", message));
                self.failure = Some(error);
            }
        }
    }
}

/// Certificates list names without the final dot.
fn server_name(host: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_string()).ok()
}
