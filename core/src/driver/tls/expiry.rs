//! Reads the validity period of certificates, which rustls does not expose.

use alloc::sync::Arc;

use rustls::ClientConnection;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::der::Decode;
use x509_cert::time::Time;

use crate::config::Endpoint;
use crate::driver::certificates::{Certificate, Certificates};

/// Where one connection records its broker's certificate.
pub(super) struct Recorder {
    pub(super) certificates: Arc<Certificates>,
    /// The configured name and the dialled address. The fleet lists the broker under one of them.
    pub(super) names: [Endpoint; 2],
}

impl Recorder {
    pub(super) fn record(&self, connection: &ClientConnection) {
        if let Some(certificate) = connection.peer_certificates().and_then(<[_]>::first).map(read) {
            self.names.iter().for_each(|name| self.certificates.set_broker(name, certificate));
        }
    }
}

pub(super) fn read(certificate: &CertificateDer<'_>) -> Certificate {
    let ms = |time: Time| time.to_unix_duration().as_secs().saturating_mul(1_000);
    let validity =
        x509_cert::Certificate::from_der(certificate).ok().map(|parsed| *parsed.tbs_certificate().validity());
    let validity_ms = validity.map(|validity| (ms(validity.not_before), ms(validity.not_after)));
    Certificate { validity_ms, seen_ms: UnixTime::now().as_secs().saturating_mul(1_000) }
}
