//! Limits the open HTTP connections, so that idle clients can neither use up file descriptors nor lock out a probe.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::serve::Listener;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// A listener that closes its oldest connection when it has more than `limit`.
pub(crate) struct LimitedListener {
    listener: TcpListener,
    limit: usize,
    /// Dropping a sender closes its connection.
    open: VecDeque<oneshot::Sender<()>>,
}

pub(crate) struct Connection {
    stream: TcpStream,
    /// `None` once the listener has closed the connection.
    evicted: Option<oneshot::Receiver<()>>,
}

impl LimitedListener {
    pub(crate) fn new(listener: TcpListener, limit: usize) -> Self {
        Self { listener, limit, open: VecDeque::new() }
    }
}

impl Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, peer) = Listener::accept(&mut self.listener).await;
        self.open.retain(|connection| !connection.is_closed());
        if self.open.len() == self.limit {
            self.open.pop_front();
        }
        let (sender, evicted) = oneshot::channel();
        self.open.push_back(sender);
        (Connection { stream, evicted: Some(evicted) }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Connection {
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

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_shutdown(cx)
    }
}
