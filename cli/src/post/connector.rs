//! Opens connections on which an early response can be read.
//!
//! An application may respond and close before it has read the request's body (RFC 9112, section 9.5). hyper gives up at the
//! failed write, although the response has arrived. So such writes are discarded, and the read decides.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use tower_service::Service;

use super::url::Url;
use crate::error::Failure;

type Https = HttpsConnector<HttpConnector>;

#[derive(Clone)]
pub(super) struct Connector(Https);

pub(super) struct Stream(<Https as Service<Uri>>::Response);

impl Connector {
    /// Connects directly: proxy variables are meant for other traffic.
    pub(super) fn new(url: &Url, timeout: Duration) -> Result<Self, Failure> {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(timeout));
        tcp.enforce_http(false);
        let mut roots = rustls::RootCertStore::empty();
        if url.is_https() && roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs).0 == 0 {
            return Err(Failure::usage("--post has an https:// URL, but no root certificate was found")
                .hint("install the system's CA certificates, or set SSL_CERT_FILE"));
        }
        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, but the connections to brokers use it too"
        )]
        let tls = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(|error| Failure::new("internal", error.to_string()))?;
        let tls = HttpsConnectorBuilder::new().with_tls_config(tls.with_root_certificates(roots).with_no_client_auth());
        Ok(Self(tls.https_or_http().enable_http1().wrap_connector(tcp)))
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = <Https as Service<Uri>>::Error;
    type Future = BoxFuture<'static, Result<Stream, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.0.call(uri).map_ok(Stream))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        self.0.connected()
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        or_if_closed(Pin::new(&mut self.0).poll_write_vectored(cx, parts), parts.iter().map(|part| part.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        or_if_closed(Pin::new(&mut self.0).poll_flush(cx), ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

fn or_if_closed<T>(written: Poll<io::Result<T>>, instead: T) -> Poll<io::Result<T>> {
    written.map(|result| match result.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected) => Ok(instead),
        _ => result,
    })
}
