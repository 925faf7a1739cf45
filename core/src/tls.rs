//! TLS settings. With the feature `std`; connecting with them needs the feature `tls` or `tls-no-provider`.

use alloc::string::String;
use core::fmt;
use std::path::{Path, PathBuf};

/// How brokers' certificates are verified, and which certificate this client presents.
///
/// The default trusts the system's root certificates and expects each broker's certificate to name the host or IP address
/// that is dialled. Files are in PEM format. They are read again for every new connection, so renewing them needs no
/// restart.
///
/// Files may be in UTF-16 with a byte order mark, and their PEM text may be indented. The system's roots are read at
/// startup and when one of the files changes; `SSL_CERT_FILE` and `SSL_CERT_DIR` override them.
///
/// ```
/// use flota_core::{config::Config, options::Options, tls::Tls};
///
/// let tls = Tls::new().ca_file("ca.crt").client_cert("client.crt", "client.key").server_name("broker.internal");
/// let options = Options::from(Config::discover()).tls(tls);
/// assert!(options.uses_tls(&"10.0.0.5:6380".parse()?));
/// # Ok::<(), flota_core::config::ConfigError>(())
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Tls {
    pub(crate) ca_file: Option<PathBuf>,
    /// The certificate file and the key file.
    pub(crate) client_cert: Option<(PathBuf, PathBuf)>,
    pub(crate) key_passphrase: Option<String>,
    pub(crate) server_name: Option<String>,
    pub(crate) accept_invalid_certs: bool,
}

impl Tls {
    /// System roots, no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the certificates in this file, instead of the system's roots. A broker's self-signed certificate may be
    /// listed here too.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(path.into());
        self
    }

    /// Presents this certificate chain to brokers (mutual TLS). Both paths may name the same file.
    pub fn client_cert(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        self.client_cert = Some((cert_file.into(), key_file.into()));
        self
    }

    /// Decrypts the client key, which must be in PKCS#8 format (`BEGIN ENCRYPTED PRIVATE KEY`).
    pub fn key_passphrase(mut self, passphrase: impl Into<String>) -> Self {
        self.key_passphrase = Some(passphrase.into());
        self
    }

    /// Expects this name in every broker's certificate, whatever address is dialled, so that one certificate serves a
    /// whole fleet. The name is sent as SNI and is never resolved.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Turns certificate verification off. An attacker on the network path can then pose as a broker and read passwords
    /// and messages. The client reports the warning `tls_unverified`.
    pub fn danger_accept_invalid_certs(mut self) -> Self {
        self.accept_invalid_certs = true;
        self
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |path: &PathBuf| if is_contents(path) { "***".into() } else { path.clone() };
        f.debug_struct("Tls")
            .field("ca_file", &self.ca_file.as_ref().map(shown))
            .field("client_cert", &self.client_cert.as_ref().map(|(cert, key)| (shown(cert), shown(key))))
            .field("server_name", &self.server_name)
            .field("accept_invalid_certs", &self.accept_invalid_certs)
            .finish_non_exhaustive()
    }
}

/// Whether a setting holds PEM text, plain or in base64, where a path belongs. Such a value may be a key, so it is never shown.
pub(crate) fn is_contents(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.contains('\n') || text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJTi")
}
