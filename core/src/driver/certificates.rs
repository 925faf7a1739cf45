//! The validity periods of the TLS certificates that a client has seen. The TLS layer records them for the doctor.

#![cfg_attr(not(feature = "tls-no-provider"), allow(dead_code, reason = "only the TLS layer records certificates"))]

use alloc::collections::BTreeMap;

use crate::config::Endpoint;
use crate::sync::Mutex;

/// The most brokers remembered. Addresses accumulate in a fleet whose brokers are replaced.
const MAX_BROKERS: usize = 4_096;

#[derive(Debug)]
pub(super) struct Certificates {
    client: Mutex<Option<Certificate>>,
    brokers: Mutex<BTreeMap<Endpoint, Certificate>>,
}

/// Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Certificate {
    /// The start and end of the validity period. `None` if the certificate cannot be parsed.
    pub(super) validity_ms: Option<(u64, u64)>,
    /// When the certificate was last presented or read. It may have been renewed since.
    pub(super) seen_ms: u64,
}

impl Certificates {
    pub(super) fn new() -> Self {
        Self { client: Mutex::new(None), brokers: Mutex::new(BTreeMap::new()) }
    }

    pub(super) fn client(&self) -> Option<Certificate> {
        *self.client.lock()
    }

    pub(super) fn broker(&self, broker: &Endpoint) -> Option<Certificate> {
        self.brokers.lock().get(broker).copied()
    }

    pub(super) fn set_client(&self, certificate: Option<Certificate>) {
        *self.client.lock() = certificate;
    }

    pub(super) fn set_broker(&self, broker: &Endpoint, certificate: Certificate) {
        let mut brokers = self.brokers.lock();
        brokers.insert(broker.clone(), certificate);
        if brokers.len() > MAX_BROKERS
            && let Some(oldest) = brokers.iter().min_by_key(|(_, of)| of.seen_ms).map(|(address, _)| address.clone())
        {
            brokers.remove(&oldest);
        }
    }
}
