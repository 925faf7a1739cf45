//! Kafka: a topic per channel. A subscriber fetches every partition from its end, without joining a group or committing.

mod cluster;
mod monitor;
mod native;
mod status;
mod subscriber;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rdkafka::ClientConfig;

use self::cluster::Cluster;
use self::subscriber::Subscriber;
use super::tls::TlsFiles;
use super::{Broadcast, Fanout, Limits, Source, async_trait};
use crate::Error;
use crate::retry::within;
use crate::url::Url;

pub(super) struct Kafka(Arc<Cluster>);

impl Kafka {
    pub(super) async fn open(mut url: Url, timeout: Duration) -> Result<Self, Error> {
        let tls = TlsFiles::take(&mut url, &["kafkas"])?;
        let mechanism = url.take("sasl")?;
        url.reject_others("sasl, tls_ca, tls_cert and tls_key")?;
        let servers = url.servers(9092)?;
        servers.reject_path()?;
        let addresses = servers.addresses();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", addresses.join(","));
        let prefix = match (servers.user, servers.password, mechanism) {
            (None, _, None) => "",
            (Some(user), Some(password), mechanism) => {
                config.set("sasl.mechanism", sasl_mechanism(mechanism)?);
                config.set("sasl.username", user).set("sasl.password", password);
                "sasl_"
            }
            _ => return Err(Error::invalid_url("SASL needs a user and a password, as in kafkas://USER:PASSWORD@HOST")),
        };
        config.set("security.protocol", format!("{prefix}{}", if tls.is_some() { "ssl" } else { "plaintext" }));
        if let Some(files) = tls {
            set_tls_files(&mut config, files);
        }
        let cluster = Cluster::new(config, timeout);
        let connected = within(timeout, cluster.connect())
            .await
            .map_err(|error| if prefix.is_empty() { suggest_login(error) } else { error });
        connected
            .map_err(|error| error.context(format_args!("cannot connect to Kafka at {}", addresses.join(", "))))?;
        Ok(Self(Arc::new(cluster)))
    }
}

/// A listener that requires SASL closes the connection of an anonymous client without a reply.
fn suggest_login(error: Error) -> Error {
    if !["brokers are down", "Disconnected"].iter().any(|text| error.to_string().contains(text)) {
        return error;
    }
    Error::new(error.kind(), format_args!("{error}; if the port requires SASL, add USER:PASSWORD@ to the URL"))
}

fn sasl_mechanism(name: Option<String>) -> Result<String, Error> {
    let name = name.as_deref().unwrap_or("plain").to_ascii_uppercase();
    match name.as_str() {
        "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => Ok(name),
        _ => Err(Error::invalid_url("sasl must be plain, scram-sha-256 or scram-sha-512")),
    }
}

fn set_tls_files(config: &mut ClientConfig, files: TlsFiles) {
    if let Some(ca) = files.ca {
        config.set("ssl.ca.location", ca.to_string_lossy());
    }
    if let Some((cert, key)) = files.identity {
        config.set("ssl.certificate.location", cert.to_string_lossy()).set("ssl.key.location", key.to_string_lossy());
    }
}

#[async_trait]
impl Broadcast for Kafka {
    async fn declare(&self, name: &str, _: Limits) -> Result<Arc<dyn Fanout>, Error> {
        self.0.declare(name).await?;
        Ok(Arc::new(Topic { cluster: Arc::clone(&self.0), name: name.into() }))
    }
}

struct Topic {
    cluster: Arc<Cluster>,
    name: String,
}

#[async_trait]
impl Fanout for Topic {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        self.cluster.produce(&self.name, &body).await
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        Ok(Box::new(Subscriber::start(&self.cluster, &self.name).await?))
    }
}
