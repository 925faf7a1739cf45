//! Serves `/metrics`, `/healthz` and `/readyz`. Each connection gets one answer.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_core::driver::probes::{NOT_FOUND, PROMETHEUS_TEXT, Probe, Report, SAMPLE_PERIOD};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::process::{SHUTTING_DOWN, not_ready};
use super::series::Series;
use super::{Background, Children, Process};
use crate::{Failure, lock};

/// A further connection replaces the oldest, so that idle peers cannot make a probe fail.
const MAX_CONNECTIONS: usize = 64;
const MAX_REQUEST_BYTES: u64 = 16 * 1024;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// After an error such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// A server on its own thread, which ends when this is closed or dropped.
pub struct MetricsServer {
    address: SocketAddr,
    subject: Arc<Subject>,
    thread: Mutex<Option<Background>>,
}

struct Subject {
    process: Arc<Process>,
    /// Replace the process, in a supervisor.
    children: Option<Children>,
    is_shutting_down: AtomicBool,
}

impl MetricsServer {
    /// Binds `IP:PORT`. The answers are about `children`, or else about the clients of this process.
    pub fn start(address: &str, children: Option<&Children>) -> Result<Self, Failure> {
        let address: SocketAddr = address.replacen("localhost:", "127.0.0.1:", 1).parse().map_err(|_| {
            Failure::invalid(format!(
                "the address for metrics must be IP:PORT, such as 0.0.0.0:9464, not {address:.80?}"
            ))
        })?;
        let listener = TcpListener::bind(address).map_err(|error| {
            let remedy = "choose an address of this host and a free port, or port 0 for any";
            Failure::system(format!("cannot serve metrics on {address}: {error}; {remedy}"))
        })?;
        let address = listener.local_addr().map_err(Failure::system)?;
        let subject = Arc::new(Subject {
            process: Process::current(),
            children: children.cloned(),
            is_shutting_down: false.into(),
        });
        let served = Arc::clone(&subject);
        let thread = Background::spawn("flota-metrics", move |should_end| {
            listener.set_nonblocking(true)?;
            tokio::spawn(accept(tokio::net::TcpListener::from_std(listener)?, Arc::clone(&served)));
            tokio::spawn(sample(served));
            Ok(async { drop(should_end.await) })
        })?;
        Ok(Self { address, subject, thread: Some(thread).into() })
    }

    /// The bound address, whose port the system may have chosen.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Makes the process live but not ready from now on.
    pub fn on_shutdown(&self) {
        self.subject.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// Frees the address.
    pub fn close(&self) {
        lock(&self.thread).take();
    }
}

impl Subject {
    async fn health(&self) -> Report {
        match &self.children {
            _ if self.is_shutting_down.load(Ordering::Relaxed) => not_ready(SHUTTING_DOWN),
            Some(children) => children.health(),
            None => self.process.worker_health().await,
        }
    }

    fn series(&self) -> Series {
        self.children.as_ref().map_or_else(|| self.process.series(), Children::series)
    }

    /// Returns the status line, the content type and the body.
    async fn answer(&self, method: &str, target: &str) -> (&'static str, &'static str, String) {
        let probe = match target.split_once('?').map_or(target, |(path, _)| path) {
            "/metrics" => None,
            "/healthz" => Some(Probe::Liveness),
            "/readyz" => Some(Probe::Readiness),
            _ => return ("404 Not Found", PLAIN_TEXT, NOT_FOUND.into()),
        };
        if !matches!(method, "GET" | "HEAD") {
            return ("405 Method Not Allowed", PLAIN_TEXT, String::new());
        }
        let health = self.health().await;
        match probe {
            None => ("200 OK", PROMETHEUS_TEXT, self.series().render(&health)),
            Some(probe) if health.passes(probe) => ("200 OK", PLAIN_TEXT, health.to_string()),
            Some(_) => ("503 Service Unavailable", PLAIN_TEXT, health.to_string()),
        }
    }
}

async fn sample(subject: Arc<Subject>) {
    loop {
        sleep(SAMPLE_PERIOD).await;
        subject.health().await;
    }
}

async fn accept(listener: tokio::net::TcpListener, subject: Arc<Subject>) {
    let mut connections: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == MAX_CONNECTIONS {
            connections.pop_front().iter().for_each(AbortHandle::abort);
        }
        let served = timeout(CONNECTION_TIMEOUT, serve(stream, Arc::clone(&subject)));
        connections.push_back(tokio::spawn(served).abort_handle());
    }
}

async fn serve(mut stream: TcpStream, subject: Arc<Subject>) -> std::io::Result<()> {
    let request = read_request(&mut stream).await?;
    let (status, content_type, body) = match &request {
        Some((method, target)) => subject.answer(method, target).await,
        None => ("400 Bad Request", PLAIN_TEXT, String::new()),
    };
    let (length, is_head) = (body.len(), request.is_some_and(|(method, _)| method == "HEAD"));
    let headers =
        format!("content-type: {content_type}\r\ncontent-length: {length}\r\nallow: GET, HEAD\r\nconnection: close");
    stream
        .write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{}", if is_head { "" } else { &body }).as_bytes())
        .await?;
    stream.shutdown().await
}

/// Returns the method and the target, or `None` for a request that is malformed or too long.
async fn read_request(stream: &mut TcpStream) -> std::io::Result<Option<(String, String)>> {
    let (mut head, mut limited) = (Vec::new(), stream.take(MAX_REQUEST_BYTES));
    while limited.read_buf(&mut head).await? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&head) {
            Ok(httparse::Status::Partial) => {}
            Ok(_) => return Ok(request.method.map(String::from).zip(request.path.map(String::from))),
            Err(_) => break,
        }
    }
    Ok(None)
}
