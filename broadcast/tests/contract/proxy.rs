//! A TCP proxy that a test can cut or freeze.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Link {
    Up,
    /// Closes open and new connections.
    Cut,
    /// Open and new connections stay silent for good, as behind a firewall that has lost its state.
    Frozen,
}

pub(crate) struct Proxy {
    pub(crate) port: u16,
    link: watch::Sender<Link>,
    received: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl Proxy {
    /// Forwards to a loopback port.
    pub(crate) async fn to(port: u16) -> Self {
        Self::forward(port, |_| ()).await
    }

    /// Forwards to a loopback port, and keeps the bytes that clients send.
    pub(crate) async fn recording(port: u16) -> (Self, Arc<Mutex<Vec<u8>>>) {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::clone(&sent);
        (Self::forward(port, move |bytes| record.lock().unwrap().extend(bytes)).await, sent)
    }

    async fn forward(port: u16, on_sent: impl Fn(&[u8]) + Clone + Send + 'static) -> Self {
        Self::serve(listen().await, move |client, received| {
            let on_sent = on_sent.clone();
            async move {
                let server = TcpStream::connect(("127.0.0.1", port)).await?;
                server.set_nodelay(true)?;
                let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
                let on_received = |bytes: &[u8]| _ = received.fetch_add(bytes.len(), Ordering::Relaxed);
                tokio::select! {
                    result = copy(from_client, to_server, on_sent) => result,
                    result = copy(from_server, to_client, on_received) => result,
                }
            }
        })
    }

    /// Runs `relay` for each connection while the link is up. `relay` counts the bytes from the server.
    pub(crate) fn serve<F>(
        listener: TcpListener,
        relay: impl Fn(TcpStream, Arc<AtomicUsize>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = std::io::Result<()>> + Send + 'static,
    {
        let port = listener.local_addr().unwrap().port();
        let (link, state) = watch::channel(Link::Up);
        let received = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&received);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                client.set_nodelay(true).unwrap();
                let (mut relay, mut state) = (Box::pin(relay(client, Arc::clone(&counter))), state.clone());
                connections.spawn(async move {
                    let frozen = tokio::select! {
                        biased;
                        link = state.wait_for(|link| *link != Link::Up) => link.is_ok_and(|link| *link == Link::Frozen),
                        _ = &mut relay => false,
                    };
                    if frozen {
                        std::future::pending::<()>().await;
                    }
                });
            }
        });
        Self { port, link, received, _task: AbortOnDropHandle::new(task) }
    }

    pub(crate) fn set(&self, link: Link) {
        self.link.send_replace(link);
    }

    pub(crate) fn received_bytes(&self) -> usize {
        self.received.load(Ordering::Relaxed)
    }
}

pub(crate) async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    observe: impl Fn(&[u8]),
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        observe(&buffer[..length]);
        to.write_all(&buffer[..length]).await?;
    }
}
