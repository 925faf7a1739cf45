//! Announces servers by broadcast on the loopback network.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Announces `server` once to the listeners on `port`, with an interval of one minute.
pub fn announce(server: SocketAddr, port: u16) {
    Broadcaster::to(port).send(announcement(server, 60));
}

/// An `up` datagram for `server`, with an interval of `seconds`.
pub fn announcement(server: SocketAddr, seconds: u64) -> String {
    format!("imq-broker\t{:08x}-0000-4000-8000-000000000000\tup\t{server}\t{seconds}\tplain", server.port())
}

/// The address that reaches every listener on this port of the loopback network.
pub fn broadcast_address(port: u16) -> String {
    format!("127.255.255.255:{port}")
}

/// Sends datagrams to one [`broadcast_address`].
#[derive(Clone, Debug)]
pub struct Broadcaster(Arc<UdpSocket>, u16);

impl Broadcaster {
    /// Opens a socket that sends to `port`.
    pub fn to(port: u16) -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_broadcast(true).unwrap();
        Self(Arc::new(socket), port)
    }

    /// Sends one datagram.
    pub fn send(&self, datagram: impl AsRef<[u8]>) {
        self.0.send_to(datagram.as_ref(), broadcast_address(self.1)).unwrap();
    }
}

/// Announces a server periodically. Dropping it stops the announcements without a `down`.
#[derive(Debug)]
pub struct Announcer {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
    broadcaster: Broadcaster,
    down: String,
}

impl Announcer {
    /// Announces `server` on `port` now, and then once per `interval`.
    pub fn start(server: SocketAddr, port: u16, guid: u32, interval: Duration) -> Self {
        let broadcaster = Broadcaster::to(port);
        let name = format!("imq-broker\t{guid:08x}-0000-4000-8000-000000000000");
        let up = format!("{name}\tup\t{server}\t{}\tplain", interval.as_secs_f32());
        let (stop, stopped) = channel();
        let thread = thread::spawn({
            let broadcaster = broadcaster.clone();
            move || {
                loop {
                    broadcaster.send(&up);
                    if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                }
            }
        });
        Self { stop: Some(stop), thread: Some(thread), broadcaster, down: format!("{name}\tdown\t{server}") }
    }

    /// Stops the announcements and sends a `down`.
    pub fn down(mut self) {
        self.end();
        self.broadcaster.send(&self.down);
    }

    fn end(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Drop for Announcer {
    fn drop(&mut self) {
        self.end();
    }
}
