//! A TCP proxy that delays, cuts or freezes the connections between a client and a server.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// A proxy in front of one server. Dropping it closes its connections.
pub struct Proxy {
    /// The address that clients connect to.
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    ended: AtomicBool,
    cut: Mutex<Option<Cut>>,
    delay: Mutex<Duration>,
    /// The lengths of the replies that held messages, before any cut.
    replies: Mutex<Vec<usize>>,
    connections: Mutex<Vec<Arc<Connection>>>,
}

/// Where to close a connection, as the number of reply bytes to forward first.
#[derive(Clone, Copy)]
enum Cut {
    /// In the next reply that brings messages.
    Read(usize),
    /// In the replies on a command connection.
    Answers(usize),
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
    reads: AtomicBool,
    frozen: AtomicBool,
}

impl Connection {
    fn close(&self) {
        // Either side may have closed it first.
        let _ = self.client.shutdown(Shutdown::Both);
        let _ = self.server.shutdown(Shutdown::Both);
    }
}

impl Proxy {
    /// Starts a proxy that forwards everything to `server`.
    pub fn to(server: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, crate::free_tcp_port())).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            ended: AtomicBool::new(false),
            cut: Mutex::new(None),
            delay: Mutex::new(Duration::ZERO),
            replies: Mutex::new(Vec::new()),
            connections: Mutex::new(Vec::new()),
        });
        thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                while let Ok((client, _)) = listener.accept() {
                    if shared.ended.load(Ordering::SeqCst) {
                        return;
                    }
                    shared.forward(client, server);
                }
            }
        });
        Self { address, shared }
    }

    /// Waits this long before forwarding each chunk of replies.
    pub fn delay_replies(&self, delay: Duration) {
        *self.shared.delay.lock().unwrap() = delay;
    }

    /// Cuts the connection of the next reply that brings messages after this many bytes of it.
    pub fn cut_next_read(&self, after: usize) {
        *self.shared.cut.lock().unwrap() = Some(Cut::Read(after));
    }

    /// Cuts a command connection after this many bytes of its answers from now on.
    pub fn cut_answers(&self, after: usize) {
        *self.shared.cut.lock().unwrap() = Some(Cut::Answers(after));
    }

    /// Whether the requested cut has been made.
    pub fn has_cut(&self) -> bool {
        self.shared.cut.lock().unwrap().is_none()
    }

    /// The lengths of the replies that brought messages since the last call.
    pub fn replies(&self) -> Vec<usize> {
        std::mem::take(&mut self.shared.replies.lock().unwrap())
    }

    /// Discards all data on the existing connections, and keeps them open. New connections are not affected.
    pub fn freeze(&self) {
        self.shared.connections.lock().unwrap().iter().for_each(|c| c.frozen.store(true, Ordering::SeqCst));
    }

    /// Like [`freeze`](Self::freeze), for the connections that have brought messages.
    pub fn freeze_readers(&self) {
        let connections = self.shared.connections.lock().unwrap();
        connections
            .iter()
            .filter(|c| c.reads.load(Ordering::SeqCst))
            .for_each(|c| c.frozen.store(true, Ordering::SeqCst));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.address);
        self.shared.connections.lock().unwrap().iter().for_each(|connection| connection.close());
    }
}

impl Shared {
    fn forward(self: &Arc<Self>, client: TcpStream, server: SocketAddr) {
        // If the server is down, the client's connection closes at once.
        let Ok(server) = TcpStream::connect(server) else { return };
        client.set_nodelay(true).unwrap();
        server.set_nodelay(true).unwrap();
        let connection =
            Arc::new(Connection { client, server, reads: AtomicBool::new(false), frozen: AtomicBool::new(false) });
        self.connections.lock().unwrap().push(Arc::clone(&connection));
        for answers in [false, true] {
            let (shared, connection) = (Arc::clone(self), Arc::clone(&connection));
            thread::spawn(move || {
                shared.pump(&connection, answers);
                if !connection.frozen.load(Ordering::SeqCst) {
                    connection.close();
                }
                shared.connections.lock().unwrap().retain(|other| !Arc::ptr_eq(other, &connection));
            });
        }
    }

    fn pump(&self, connection: &Connection, answers: bool) {
        let (mut from, mut to) = (&connection.client, &connection.server);
        if answers {
            std::mem::swap(&mut from, &mut to);
        }
        let mut buffer = vec![0; 64 << 10];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            if connection.frozen.load(Ordering::SeqCst) {
                continue;
            }
            if answers {
                let delay = *self.delay.lock().unwrap();
                thread::sleep(delay);
            }
            let chunk = &buffer[..bytes];
            let cut = if answers { self.cut_within(connection, chunk) } else { None };
            let forwarded = to.write_all(&chunk[..cut.unwrap_or(bytes)]);
            if forwarded.is_err() || cut.is_some() {
                return;
            }
        }
    }

    /// The number of bytes to forward, if the cut falls in this chunk of replies.
    fn cut_within(&self, connection: &Connection, chunk: &[u8]) -> Option<usize> {
        let mut cut = self.cut.lock().unwrap();
        if brings_messages(chunk) {
            connection.reads.store(true, Ordering::SeqCst);
            self.replies.lock().unwrap().push(chunk.len());
        }
        match *cut {
            Some(Cut::Read(after)) if brings_messages(chunk) => {
                *cut = None;
                Some(after.min(chunk.len()))
            }
            Some(Cut::Answers(after)) if !connection.reads.load(Ordering::SeqCst) => {
                *cut = after.checked_sub(chunk.len()).map(Cut::Answers);
                if cut.is_none() { Some(after) } else { None }
            }
            _ => None,
        }
    }
}

/// The reply to a read: a map (an array in RESP2) from streams to their entries.
fn brings_messages(chunk: &[u8]) -> bool {
    let head = &chunk[..chunk.len().min(32)];
    (head.starts_with(b"%1\r\n$") || head.starts_with(b"*1\r\n*2\r\n$"))
        && head.windows(13).any(|w| w == b"stream:topic:")
}
