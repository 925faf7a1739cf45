//! The TLS parameters of a URL, which are the same for every backend.

use std::path::{Path, PathBuf};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::Error;
use crate::url::Url;

/// PEM files. The clients read them again when they reconnect, so renewed certificates need no restart.
#[derive(Clone)]
pub(super) struct TlsFiles {
    pub(super) ca: Option<PathBuf>,
    /// The client's certificate chain and private key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    /// Takes `tls_ca`, `tls_cert` and `tls_key` from the URL, and checks the files. Returns `None` unless the URL has one of
    /// the `secure` schemes.
    pub(super) fn take(url: &mut Url, secure: &[&str]) -> Result<Option<Self>, Error> {
        let ca = url.take("tls_ca")?.map(PathBuf::from);
        let identity = match (url.take("tls_cert")?, url.take("tls_key")?) {
            (Some(cert), Some(key)) => Some((PathBuf::from(cert), PathBuf::from(key))),
            (None, None) => None,
            _ => return Err(Error::invalid_url("tls_cert and tls_key must be given together")),
        };
        if !secure.contains(&url.scheme()) {
            if ca.is_none() && identity.is_none() {
                return Ok(None);
            }
            return Err(Error::invalid_url(format_args!("tls_ca and tls_cert need the scheme {}://", secure[0])));
        }
        if let Some(ca) = &ca {
            certificates("tls_ca", ca)?;
        }
        if let Some((cert, key)) = &identity {
            certificates("tls_cert", cert)?;
            private_key(key)?;
        }
        install_provider();
        Ok(Some(Self { ca, identity }))
    }
}

/// The clients use the default provider of rustls, and panic if the program links two and has chosen none.
#[allow(
    deprecated,
    reason = "Flota uses ring, which builds without CMake; a program can install another provider first"
)]
pub(super) fn install_provider() {
    // An error means that the program has already chosen one.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

pub(super) fn certificates(parameter: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(unreadable(parameter, file, "it has no PEM certificate")),
        found => found.map_err(|error| unreadable(parameter, file, error)),
    }
}

pub(super) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_file(file).map_err(|error| match error {
        rustls::pki_types::pem::Error::Io(error) => unreadable("tls_key", file, error),
        _ => unreadable("tls_key", file, "it has no unencrypted PEM private key"),
    })
}

pub(super) fn unreadable(parameter: &str, file: &Path, problem: impl std::fmt::Display) -> Error {
    Error::invalid_url(format_args!("cannot use the {parameter} file {file:?}: {problem}"))
}

/// Whether a client's error text describes a rejected certificate. The clients hide the typed error of rustls.
#[cfg(any(feature = "nats", feature = "rabbitmq"))]
pub(super) fn is_rejection(text: &str) -> bool {
    text.contains("invalid peer certificate") || text.contains("received fatal alert")
}
