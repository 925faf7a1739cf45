//! A proxy for each Kafka broker. It puts its own addresses into metadata responses, so that clients cannot bypass it.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use crate::proxy::{Link, Proxy, listen};
use crate::rig::{PATIENCE, blocking};
use crate::servers::{Certificates, PASSWORD};

// The API keys of the Kafka protocol.
pub(super) const PRODUCE: i16 = 0;
pub(super) const FETCH: i16 = 1;
pub(super) const LIST_OFFSETS: i16 = 2;
const METADATA: i16 = 3;
/// Only names a broker, and stores nothing. librdkafka sends it for every consumer.
pub(super) const FIND_COORDINATOR: i16 = 10;
/// OffsetCommit, OffsetFetch, JoinGroup, Heartbeat, LeaveGroup, SyncGroup and ConsumerGroupHeartbeat.
const GROUPS: [i16; 7] = [8, 9, 11, 12, 13, 14, 68];
pub(super) const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;

pub(super) struct Gateway {
    proxies: Vec<Proxy>,
    shared: Arc<Shared>,
}

/// A request and its response, without their length prefixes.
pub(super) struct RoundTrip<'a> {
    pub(super) key: i16,
    pub(super) version: u8,
    pub(super) request: &'a [u8],
    /// An empty response closes the connection.
    pub(super) response: Vec<u8>,
    /// How long the connection is not read after the response.
    pub(super) mute: Duration,
}

type Interceptor = Box<dyn FnMut(&mut RoundTrip) + Send>;

struct Shared {
    /// The real brokers, in the order of `ports`.
    brokers: Mutex<Vec<(String, u16)>>,
    ports: Vec<u16>,
    /// If set, clients need mutual TLS and SASL PLAIN.
    tls: Option<TlsAcceptor>,
    group_requests: AtomicUsize,
    /// Each connection that has fetched holds a clone.
    fetching: Arc<()>,
    interceptor: Mutex<Interceptor>,
}

impl Gateway {
    pub(super) async fn start(bootstrap: &str, tls: Option<&Certificates>) -> Self {
        let brokers = list_brokers(bootstrap);
        let listeners = futures_util::future::join_all(brokers.iter().map(|_| listen())).await;
        let shared = Arc::new(Shared {
            brokers: Mutex::new(brokers),
            ports: listeners.iter().map(|listener| listener.local_addr().unwrap().port()).collect(),
            tls: tls.map(acceptor),
            group_requests: AtomicUsize::new(0),
            fetching: Arc::new(()),
            interceptor: Mutex::new(Box::new(|_| ())),
        });
        let serve = |(index, listener)| {
            let shared = Arc::clone(&shared);
            Proxy::serve(listener, move |client, received| {
                let shared = Arc::clone(&shared);
                async move {
                    match &shared.tls {
                        Some(tls) => shared.relay(tls.accept(client).await?, index, &received).await,
                        None => shared.relay(client, index, &received).await,
                    }
                }
            })
        };
        Self { proxies: listeners.into_iter().enumerate().map(serve).collect(), shared }
    }

    /// Sends new connections to another cluster of the same size.
    pub(super) fn redirect(&self, bootstrap: &str) {
        let brokers = list_brokers(bootstrap);
        *self.shared.brokers.lock().unwrap() = brokers;
    }

    /// Lets a test read and change every response, for behaviour of Kafka that the mock cluster lacks.
    pub(super) fn intercept(&self, interceptor: impl FnMut(&mut RoundTrip) + Send + 'static) {
        *self.shared.interceptor.lock().unwrap() = Box::new(interceptor);
    }

    pub(super) fn port(&self) -> u16 {
        self.proxies[0].port
    }

    pub(super) fn set(&self, link: Link) {
        self.proxies.iter().for_each(|proxy| proxy.set(link));
    }

    pub(super) fn received_bytes(&self) -> usize {
        self.proxies.iter().map(Proxy::received_bytes).sum()
    }

    pub(super) fn fetching_connections(&self) -> usize {
        Arc::strong_count(&self.shared.fetching) - 1
    }

    pub(super) fn group_requests(&self) -> usize {
        self.shared.group_requests.load(Ordering::Relaxed)
    }
}

impl Shared {
    /// Relays one request at a time, as a Kafka broker processes them.
    async fn relay(
        &self,
        mut client: impl AsyncRead + AsyncWrite + Unpin,
        index: usize,
        received: &AtomicUsize,
    ) -> io::Result<()> {
        let broker = self.brokers.lock().unwrap()[index].clone();
        let mut server = TcpStream::connect(broker).await?;
        server.set_nodelay(true)?;
        let (mut fetching, mut authenticated) = (None, self.tls.is_none());
        loop {
            let request = read_frame(&mut client).await?;
            let (key, version, correlation) =
                (i16::from_be_bytes([request[0], request[1]]), request[3], &request[4..8]);
            if key == FETCH {
                fetching.get_or_insert_with(|| Arc::clone(&self.fetching));
            } else if GROUPS.contains(&key) {
                self.group_requests.fetch_add(1, Ordering::Relaxed);
            }
            let mut response = match key {
                SASL_HANDSHAKE => {
                    // 33 is UNSUPPORTED_SASL_MECHANISM.
                    let code = if request.ends_with(b"PLAIN") { 0 } else { 33 };
                    [correlation, &[0, code], b"\0\0\0\x01\0\x05PLAIN"].concat()
                }
                SASL_AUTHENTICATE => {
                    authenticated = request.ends_with(format!("\0app\0{PASSWORD}").as_bytes());
                    // The error code, a null message and no data. 58 is SASL_AUTHENTICATION_FAILED.
                    [correlation, &[0, if authenticated { 0 } else { 58 }, 0xff, 0xff, 0, 0, 0, 0]].concat()
                }
                _ if key != API_VERSIONS && !authenticated => return Ok(()),
                _ => {
                    write_frame(&mut server, &request).await?;
                    read_frame(&mut server).await?
                }
            };
            if key == METADATA || key == FIND_COORDINATOR {
                self.rewrite_addresses(&mut response);
            } else if key == API_VERSIONS && self.tls.is_some() {
                offer_sasl(&mut response, version);
            }
            let mut trip = RoundTrip { key, version, request: &request, response, mute: Duration::ZERO };
            self.interceptor.lock().unwrap()(&mut trip);
            if trip.response.is_empty() {
                return Ok(());
            }
            received.fetch_add(trip.response.len(), Ordering::Relaxed);
            write_frame(&mut client, &trip.response).await?;
            if !trip.mute.is_zero() {
                tokio::time::sleep(trip.mute).await;
            }
        }
    }

    fn rewrite_addresses(&self, response: &mut Vec<u8>) {
        const HOST: &str = "127.0.0.1";
        let encode = |host: &str, port: u16| [host.as_bytes(), &u32::from(port).to_be_bytes()].concat();
        for ((host, port), proxy) in self.brokers.lock().unwrap().iter().zip(&self.ports) {
            let real = encode(host, *port);
            if let Some(at) = response.windows(real.len()).position(|window| window == real) {
                // The byte before a short string holds its length, or in the compact encoding its length plus one.
                response[at - 1] = u8::try_from(usize::from(response[at - 1]) + HOST.len() - host.len()).unwrap();
                response.splice(at..at + real.len(), encode(HOST, *proxy));
            }
        }
    }
}

/// Adds the SASL requests to an ApiVersions response. Version 3 has another layout, and is refused.
fn offer_sasl(response: &mut Vec<u8>, version: u8) {
    const UNSUPPORTED_VERSION: u8 = 35;
    if version >= 3 {
        response.splice(4.., [0, UNSUPPORTED_VERSION, 1, 0, 0, 0, 0, 0]);
        return;
    }
    let count = u32::from_be_bytes(response[6..10].try_into().unwrap());
    // Each entry has a key, and the lowest and highest version. A later entry replaces an earlier one.
    let (entries, end) = ([SASL_HANDSHAKE, 1, 1, SASL_AUTHENTICATE, 0, 0], 10 + 6 * count as usize);
    response.splice(end..end, entries.into_iter().flat_map(i16::to_be_bytes));
    response.splice(6..10, (count + 2).to_be_bytes());
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; from.read_u32().await? as usize];
    from.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&u32::try_from(frame.len()).unwrap().to_be_bytes(), frame].concat()).await?;
    to.flush().await
}

fn list_brokers(bootstrap: &str) -> Vec<(String, u16)> {
    blocking(|| {
        let client: BaseConsumer = ClientConfig::new().set("bootstrap.servers", bootstrap).create().unwrap();
        let metadata = client.fetch_metadata(None, PATIENCE).unwrap();
        metadata.brokers().iter().map(|broker| (broker.host().into(), broker.port().try_into().unwrap())).collect()
    })
}

#[allow(deprecated, reason = "uses the default provider, as the client does")]
fn acceptor(Certificates { authority, server, .. }: &Certificates) -> TlsAcceptor {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.ca()).unwrap()).unwrap();
    let config =
        ServerConfig::builder().with_client_cert_verifier(WebPkiClientVerifier::builder(roots.into()).build().unwrap());
    let chain = vec![CertificateDer::from_pem_file(&server.cert).unwrap()];
    Arc::new(config.with_single_cert(chain, PrivateKeyDer::from_pem_file(&server.key).unwrap()).unwrap()).into()
}
