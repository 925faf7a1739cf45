//! Limits the open HTTP connections, so that idle clients can neither use up file descriptors nor lock out a probe.

use std::collections::VecDeque;
use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::serve::Listener;
use flota_core::driver::sockets::out_of_descriptors;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::activity::Activity;

/// Descriptors that are kept for connections, so that probes are answered while the process has no others.
const RESERVED: usize = 4;
/// The pause after a failed `accept`.
const PAUSE: Duration = Duration::from_millis(100);

/// A listener that closes its oldest connection when it has more than `limit`, except those that are marked as busy.
pub(crate) struct LimitedListener {
    listener: TcpListener,
    limit: usize,
    /// Dropping a sender closes its connection.
    open: VecDeque<(oneshot::Sender<()>, Arc<Activity>)>,
    reserve: Reserve,
}

pub(crate) struct Connection {
    stream: TcpStream,
    /// `None` once the listener has closed the connection.
    evicted: Option<oneshot::Receiver<()>>,
    #[cfg(feature = "http")]
    activity: Arc<Activity>,
    /// Dropped after `stream`, so that the reserve gets that descriptor before a broker connection takes it.
    _reserve: Reserve,
}

/// Open files that are closed to make room for a connection. Dropping a clone refills the reserve.
#[derive(Clone, Default)]
struct Reserve(Arc<Mutex<Vec<File>>>);

impl LimitedListener {
    pub(crate) fn new(listener: TcpListener, limit: usize) -> Self {
        let reserve = Reserve::default();
        reserve.refill();
        Self { listener, limit, open: VecDeque::new(), reserve }
    }

    /// Stops listening. The connections stay open until the result is dropped.
    #[cfg(feature = "http")]
    pub(crate) fn close(self) -> impl Sized {
        self.open
    }

    fn evict(&mut self) {
        if let Some(at) = self.open.iter().position(|(_, activity)| !activity.is_busy()) {
            self.open.remove(at);
        }
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let mut polled = self.listener.poll_accept(cx);
        if matches!(&polled, Poll::Ready(Err(error)) if out_of_descriptors(error).is_some()) {
            self.reserve.files().pop();
            polled = self.listener.poll_accept(cx);
        }
        // Linux reports the lack of a descriptor even if no client is waiting.
        if polled.is_pending() {
            self.reserve.refill();
        }
        polled
    }
}

impl Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, peer) = loop {
            let accepted = poll_fn(|cx| self.poll_accept(cx)).await;
            self.open.retain(|(connection, _)| !connection.is_closed());
            match accepted {
                Ok(accepted) => break accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                // Idle clients hold the whole reserve.
                Err(error) if out_of_descriptors(&error).is_some() => self.evict(),
                Err(_) => {}
            }
            tokio::time::sleep(PAUSE).await;
        };
        if self.open.len() >= self.limit {
            self.evict();
        }
        let (sender, evicted) = oneshot::channel();
        let activity = Arc::<Activity>::default();
        self.open.push_back((sender, Arc::clone(&activity)));
        (
            Connection {
                stream,
                evicted: Some(evicted),
                #[cfg(feature = "http")]
                activity,
                _reserve: self.reserve.clone(),
            },
            peer,
        )
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Reserve {
    fn refill(&self) {
        let mut files = self.files();
        let missing = RESERVED - files.len();
        files.extend((0..missing).map_while(|_| File::open("/dev/null").ok()));
    }

    fn files(&self) -> MutexGuard<'_, Vec<File>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        self.refill();
    }
}

impl Connection {
    #[cfg(feature = "http")]
    pub(crate) fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.activity)
    }

    /// Without this, the body of a response can wait for the acknowledgement of its head.
    #[cfg(feature = "http")]
    pub(crate) fn set_nodelay(&self) {
        // This fails only if the connection is already closed.
        let _ = self.stream.set_nodelay(true);
    }

    /// The stream, unless the connection was evicted. An eviction wakes the task.
    fn stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        self.evicted.take_if(|evicted| Pin::new(evicted).poll(cx).is_ready());
        match self.evicted {
            Some(_) => Ok(Pin::new(&mut self.stream)),
            None => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write_vectored(cx, parts)
    }

    /// Otherwise hyper copies each response into a buffer that no budget counts, and keeps that for the connection's life.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_shutdown(cx)
    }
}
