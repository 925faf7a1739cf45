//! Turns certificate and key files into a rustls configuration.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};

use super::explain::Context;
use super::verifier::Verifier;
use crate::config::ConfigError;
use crate::driver::secret_file::{NO_DESCRIPTOR, SecretFile};
use crate::driver::sockets::shortage;
use crate::text::{trimmed, unquoted};
use crate::tls::Tls;

/// The files of a [`Tls`] value as last read.
pub(super) struct Material {
    settings: Tls,
    provider: Arc<CryptoProvider>,
    ca: Option<SecretFile>,
    /// The certificate chain and its key.
    client: Option<(SecretFile, SecretFile)>,
}

pub(super) struct Loaded {
    pub(super) config: Arc<ClientConfig>,
    pub(super) context: Arc<Context>,
}

impl Material {
    pub(super) fn open(settings: &Tls) -> Result<Self, ConfigError> {
        let ca = settings.ca_file.as_ref().map(|path| SecretFile::open("tls.ca_file", path)).transpose()?;
        let client = match &settings.client_cert {
            Some((cert, key)) => {
                Some((SecretFile::open("tls.cert_file", cert)?, SecretFile::open("tls.key_file", key)?))
            }
            None => None,
        };
        Ok(Self { settings: settings.clone(), provider: provider()?, ca, client })
    }

    /// Reads the files again. Sets `changed` if one has changed, even if a later one cannot be read.
    pub(super) fn reload(&mut self, changed: &mut bool) -> Result<(), ConfigError> {
        for file in self.ca.iter_mut().chain(self.client.iter_mut().flat_map(|(cert, key)| [cert, key])) {
            *changed |= file.reload()?;
        }
        Ok(())
    }

    pub(super) fn load(&self) -> Result<Loaded, ConfigError> {
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|_| ConfigError::new("tls", "", "the rustls crypto provider supports neither TLS 1.2 nor 1.3"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier()?));
        let (mut config, own_certificate) = match &self.client {
            None => (builder.with_no_client_auth(), None),
            Some((cert_file, key_file)) => {
                let chain = certificates(cert_file)?;
                let own = chain.first().cloned();
                let key = private_key(key_file, self.settings.key_passphrase.as_deref())?;
                let key = self.provider.key_provider.load_private_key(key).map_err(|_| {
                    key_file.error("the key is not supported; use RSA (2048 bits or more), P-256, P-384 or Ed25519")
                })?;
                let certified = CertifiedKey::new(chain, key);
                // Other errors are left to the server, which accepts X.509 version 1 certificates that rustls cannot parse.
                if certified.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
                    return Err(key_file.error("the key does not belong to the client certificate"));
                }
                (builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified))), own)
            }
        };
        // Brokers that share a server name do not share tickets, and a resumed session would skip the expiry check.
        config.resumption = Resumption::disabled();
        let context = Context::new(&self.settings, own_certificate, self.provider.clone());
        Ok(Loaded { config: Arc::new(config), context: Arc::new(context) })
    }

    fn verifier(&self) -> Result<Verifier, ConfigError> {
        let algorithms = self.provider.signature_verification_algorithms;
        if self.settings.accept_invalid_certs {
            return Ok(Verifier::accepting_all(algorithms));
        }
        match &self.ca {
            Some(file) => {
                Verifier::new(certificates(file)?, algorithms).ok_or_else(|| file.error("the certificates are damaged"))
            }
            None => Verifier::new(rustls_native_certs::load_native_certs().certs, algorithms).ok_or_else(|| {
                let must =
                    "the system has no root certificates; install ca-certificates, or set FLOTA_TLS_CA or --tls-ca";
                ConfigError::new("tls.ca_file", "", if shortage().is_some() { NO_DESCRIPTOR } else { must })
            }),
        }
    }
}

/// The application's default provider, or else ring.
pub(super) fn provider() -> Result<Arc<CryptoProvider>, ConfigError> {
    #[cfg(feature = "tls")]
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds in seconds; applications can choose"
    )]
    let fallback = || Some(Arc::new(rustls::crypto::ring::default_provider()));
    #[cfg(not(feature = "tls"))]
    let fallback = || None;
    let must =
        "no rustls crypto provider is installed; call CryptoProvider::install_default, or enable the feature `tls`";
    CryptoProvider::get_default().cloned().or_else(fallback).ok_or_else(|| ConfigError::new("tls", "", must))
}

fn certificates(file: &SecretFile) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    match CertificateDer::pem_slice_iter(pem_text(file).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(file.error("the file has no certificate in PEM format (BEGIN CERTIFICATE)")),
        Err(_) => Err(file.error("the file has a damaged or incomplete PEM section")),
    }
}

fn private_key(file: &SecretFile, passphrase: Option<&str>) -> Result<PrivateKeyDer<'static>, ConfigError> {
    let text = pem_text(file);
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(file.error("the key uses legacy OpenSSL encryption; convert it with `openssl pkcs8 -topk8`"));
    }
    let Some(section) = encrypted_section(&text) else {
        return PrivateKeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| file.error("the file has no private key in PEM format (BEGIN PRIVATE KEY)"));
    };
    let passphrase =
        passphrase.ok_or_else(|| file.error("the key is encrypted; set its passphrase (FLOTA_TLS_KEY_PASSPHRASE)"))?;
    let unsupported =
        || file.error("the key's encryption is not supported; use `openssl pkcs8 -topk8 -v2 aes-256-cbc`");
    let (_, document) = SecretDocument::from_pem(section).map_err(|_| unsupported())?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes()).map_err(|_| unsupported())?;
    // The passphrase as given comes first, because quotes and spaces may belong to it.
    let key = encrypted.decrypt(passphrase).or_else(|_| encrypted.decrypt(unquoted(passphrase)));
    let key = key.map_err(|_| file.error("cannot decrypt the key: wrong passphrase"))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

/// The file's lines without the indentation and blank lines that copying from YAML or a web page adds.
fn pem_text(file: &SecretFile) -> String {
    let text = String::from_utf8_lossy(file.contents());
    text.split(['\r', '\n']).map(trimmed).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

fn encrypted_section(text: &str) -> Option<&str> {
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let section = &text[text.find("-----BEGIN ENCRYPTED PRIVATE KEY-----")?..];
    Some(&section[..section.find(END)? + END.len()])
}
