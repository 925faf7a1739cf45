//! Turns rustls errors into messages that name the file, the name or the date, and the remedy.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, RootCertStore};

use super::verifier::has_cause;
use crate::tls::Tls;

/// The settings that an explanation refers to.
pub(super) struct Context {
    ca_file: Option<PathBuf>,
    client: Option<(PathBuf, CertificateDer<'static>)>,
    provider: Arc<CryptoProvider>,
}

impl Context {
    pub(super) fn new(settings: &Tls, own: Option<CertificateDer<'static>>, provider: Arc<CryptoProvider>) -> Self {
        let cert_file = settings.client_cert.as_ref().map(|(cert_file, _)| cert_file.clone());
        Self { ca_file: settings.ca_file.clone(), client: cert_file.zip(own), provider }
    }

    pub(super) fn client_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.client.as_ref().map(|(_, certificate)| certificate)
    }

    pub(super) fn explain(&self, error: &Error, is_handshaking: bool) -> String {
        use AlertDescription as Alert;
        match error {
            error if has_cause(error, "UnsupportedCertVersion") => {
                "the server's certificate is X.509 version 1; issue it again with a subjectAltName".into()
            }
            Error::InvalidCertificate(problem) => format!("the server's certificate {}", self.server_problem(problem)),
            Error::InvalidMessage(InvalidMessage::InvalidContentType) if is_handshaking => {
                "the server does not speak TLS on this port; use its TLS port, or turn TLS off".into()
            }
            Error::AlertReceived(Alert::CertificateRequired) => {
                "the server requires a client certificate; set a certificate and key (--tls-cert, --tls-key)".into()
            }
            // TLS 1.2 has no alert for a missing certificate.
            Error::AlertReceived(Alert::HandshakeFailure) if self.client.is_none() => {
                "the server refused the handshake; it may require a client certificate (--tls-cert, --tls-key)".into()
            }
            Error::AlertReceived(
                alert @ (Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnsupportedCertificate
                | Alert::UnknownCA
                | Alert::DecryptError),
            ) => self.client_problem(*alert),
            other => other.to_string(),
        }
    }

    fn server_problem(&self, problem: &CertificateError) -> String {
        match (problem, &self.ca_file) {
            (CertificateError::UnknownIssuer | CertificateError::BadSignature, Some(file)) => {
                format!(
                    "is not signed by a CA in {}; check that file, and that the server sends its intermediates",
                    file.display()
                )
            }
            (CertificateError::UnknownIssuer | CertificateError::BadSignature, None) => {
                "is not signed by a CA that the system trusts; set the CA file (FLOTA_TLS_CA or --tls-ca)".into()
            }
            (CertificateError::NotValidForNameContext { expected, presented }, _) if presented.is_empty() => {
                format!("has no subjectAltName; issue it again with one for {}", expected.to_str())
            }
            (CertificateError::NotValidForNameContext { expected, presented }, _) => {
                let names: Vec<&str> = presented.iter().take(8).map(|name| bare_name(name)).collect();
                format!(
                    "is for {}, not for {}; connect by one of its names, or set the expected name (--tls-server-name)",
                    names.join(", "),
                    expected.to_str()
                )
            }
            _ => validity(problem).unwrap_or_else(|| format!("is invalid: {problem}")),
        }
    }

    fn client_problem(&self, alert: AlertDescription) -> String {
        let Some((file, certificate)) = &self.client else {
            return format!("the server refused the connection ({alert:?}); it may require a client certificate");
        };
        // Verification checks the validity period first, so it gives the dates without any trusted root.
        let (roots, algorithms) = (RootCertStore::empty(), self.provider.signature_verification_algorithms.all);
        let verified = ParsedCertificate::try_from(certificate).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms)
        });
        let dates = if let Err(Error::InvalidCertificate(problem)) = verified { validity(&problem) } else { None };
        match (dates, alert) {
            (Some(dates), _) => format!("the client certificate in {} {dates}", file.display()),
            (None, AlertDescription::UnknownCA) => {
                format!("the server does not trust the CA of the client certificate in {}", file.display())
            }
            (None, _) => format!("the server refused the client certificate in {} ({alert:?})", file.display()),
        }
    }
}

fn validity(problem: &CertificateError) -> Option<String> {
    let date = |time: &UnixTime| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    match problem {
        CertificateError::ExpiredContext { not_after, .. } => Some(format!("expired at {}; renew it", date(not_after))),
        CertificateError::Expired => Some("has an empty validity period; issue it again".into()),
        CertificateError::NotValidYetContext { not_before, .. } => {
            Some(format!("is not valid before {}; check this machine's clock", date(not_before)))
        }
        _ => None,
    }
}

/// rustls lists names as `DnsName("a.example")` or `IpAddress(10.0.0.5)`.
fn bare_name(name: &str) -> &str {
    name.split_once('(').map_or(name, |(_, inner)| inner.trim_end_matches(')').trim_matches('"'))
}
