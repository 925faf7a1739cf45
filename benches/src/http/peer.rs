//! A bare HTTP server and a bare HTTP client on hyper, each on one thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::e2e::job::Outcome;
use crate::fleet::pin_thread;

/// Counts successful requests until it is dropped.
pub(super) struct Peer {
    runtime: Runtime,
    count: Arc<AtomicU64>,
}

impl Peer {
    /// Reads each request, and answers after `delay`. Also returns its URL.
    pub(super) fn server(core: u32, delay: Duration) -> Outcome<(Self, String)> {
        let peer = Self::on(core)?;
        let listener = peer.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let (url, count) = (format!("http://{}/", listener.local_addr()?), Arc::clone(&peer.count));
        peer.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (count, _) = (Arc::clone(&count), stream.set_nodelay(true));
                let service = service_fn(move |request| answer(request, delay, Arc::clone(&count)));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok((peer, url))
    }

    /// Posts `body` in `concurrency` loops.
    pub(super) fn client(core: u32, url: &str, concurrency: u32, body: Bytes) -> Outcome<Self> {
        let (peer, uri, mut connector) = (Self::on(core)?, url.parse::<Uri>()?, HttpConnector::new());
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        for _ in 0..concurrency {
            let (client, uri, body, count) = (client.clone(), uri.clone(), body.clone(), Arc::clone(&peer.count));
            peer.runtime.spawn(async move {
                while let Ok(request) = Request::post(&uri).body(Full::new(body.clone())) {
                    if let Ok(response) = client.request(request).await {
                        let is_success = response.status().is_success();
                        let is_complete = response.into_body().collect().await.is_ok();
                        count.fetch_add((is_success && is_complete).into(), Ordering::Relaxed);
                    }
                }
            });
        }
        Ok(peer)
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The requests per second, after the first request and a warm-up of half a window.
    pub(super) fn rate(&self, window: Duration) -> Outcome<f64> {
        let mut polls = (0..3_000).inspect(|_| sleep(Duration::from_millis(10)));
        polls.find(|_| self.count() > 0).ok_or("no request succeeds")?;
        sleep(window / 2);
        let (began, before) = (Instant::now(), self.count());
        sleep(window);
        Ok((self.count() - before) as f64 / began.elapsed().as_secs_f64())
    }

    fn on(core: u32) -> Outcome<Self> {
        pin_thread(core)?;
        Ok(Self { runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build()?, count: Arc::default() })
    }
}

async fn answer(
    request: Request<Incoming>,
    delay: Duration,
    count: Arc<AtomicU64>,
) -> hyper::Result<Response<Empty<Bytes>>> {
    request.into_body().collect().await?;
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    count.fetch_add(1, Ordering::Relaxed);
    Ok(Response::default())
}
