//! Throwaway TLS certificates for tests and benchmarks.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

/// A certificate authority. Its files, `ca.crt` and `ca.key`, are in a temporary folder that is deleted on drop.
#[derive(Debug)]
pub struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a PEM certificate and its private key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub cert: String,
    /// The key, in PKCS#8 format.
    pub key: String,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    /// Creates an authority with a new key.
    #[must_use]
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("flota-certs-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let folder = std::env::temp_dir().join(&name);
        fs::create_dir_all(&folder).unwrap();
        let mut params = params(&name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        fs::write(folder.join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        Self { folder, issuer: Issuer::new(params, key) }
    }

    /// The path of the authority's certificate.
    #[must_use]
    pub fn ca(&self) -> String {
        self.path("ca.crt")
    }

    /// The path of a file in the authority's folder.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.folder.join(name).to_str().unwrap().to_string()
    }

    /// Writes `FILE.crt` and `FILE.key`, valid for the given DNS names and IP addresses.
    #[must_use]
    pub fn issue(&self, file: &str, names: &[&str]) -> Identity {
        self.sign(file, &params(file, names))
    }

    /// Like [`issue`](Self::issue), for a certificate that expired on 2020-01-02.
    #[must_use]
    pub fn issue_expired(&self, file: &str, names: &[&str]) -> Identity {
        self.sign(file, &expired(params(file, names)))
    }

    /// Like [`issue`](Self::issue), for a certificate that expires after `remaining`.
    #[must_use]
    pub fn issue_expiring(&self, file: &str, names: &[&str], remaining: std::time::Duration) -> Identity {
        let mut params = params(file, names);
        params.not_after = date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().unwrap() + remaining;
        self.sign(file, &params)
    }

    /// Writes a self-signed certificate that is marked as a CA, as `openssl req -x509` does by default.
    #[must_use]
    pub fn self_signed(&self, file: &str, names: &[&str]) -> Identity {
        self.sign_itself(file, params(file, names))
    }

    /// Like [`self_signed`](Self::self_signed), for a certificate that expired on 2020-01-02.
    #[must_use]
    pub fn self_signed_expired(&self, file: &str, names: &[&str]) -> Identity {
        self.sign_itself(file, expired(params(file, names)))
    }

    fn sign_itself(&self, file: &str, mut params: CertificateParams) -> Identity {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        self.write(file, &params.self_signed(&key).unwrap().pem(), &key)
    }

    /// The `redis-server` arguments for a TLS listener that requires a client certificate from this authority.
    #[must_use]
    pub fn server_args(&self, port: u16, server: &Identity) -> Vec<String> {
        let (port, ca) = (port.to_string(), self.ca());
        ["--tls-port", &port, "--tls-cert-file", &server.cert, "--tls-key-file", &server.key, "--tls-ca-cert-file", &ca]
            .map(String::from)
            .into()
    }

    fn sign(&self, file: &str, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        self.write(file, &params.signed_by(&key, &self.issuer).unwrap().pem(), &key)
    }

    fn write(&self, file: &str, cert: &str, key: &KeyPair) -> Identity {
        let identity = Identity { cert: self.path(&format!("{file}.crt")), key: self.path(&format!("{file}.key")) };
        fs::write(&identity.cert, cert).unwrap();
        fs::write(&identity.key, key.serialize_pem()).unwrap();
        identity
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn params(common_name: &str, names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2020, 1, 2);
    params
}
