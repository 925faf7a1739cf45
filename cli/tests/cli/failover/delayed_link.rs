//! A proxy that delays the replication stream from a primary to its replica.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The replica's acknowledgements pass without delay.
pub(super) struct DelayedLink {
    pub(super) address: SocketAddr,
    is_held: Arc<AtomicBool>,
}

impl DelayedLink {
    pub(super) fn to(primary: SocketAddr, delay: Duration) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let link = Self { address: listener.local_addr().unwrap(), is_held: Arc::default() };
        let is_held = link.is_held.clone();
        thread::spawn(move || {
            // Redis 8 transfers the first snapshot on a second connection.
            for replica in listener.incoming().map_while(Result::ok).take_while(|_| !is_held.load(Ordering::SeqCst)) {
                let (primary, is_held) = (TcpStream::connect(primary).unwrap(), is_held.clone());
                thread::spawn(move || forward(primary, replica, delay, &is_held));
            }
        });
        link
    }

    /// Delays the stream for good. The bytes that have not reached the replica are lost with the primary.
    pub(super) fn hold(&self) {
        self.is_held.store(true, Ordering::SeqCst);
    }
}

fn forward(mut primary: TcpStream, mut replica: TcpStream, delay: Duration, is_held: &AtomicBool) {
    let (mut from_replica, mut to_primary) = (replica.try_clone().unwrap(), primary.try_clone().unwrap());
    thread::spawn(move || io::copy(&mut from_replica, &mut to_primary));
    let (queue, queued) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = primary.read(&mut buffer) {
            let _ = queue.send((Instant::now() + delay, buffer[..length].to_vec()));
        }
    });
    for (due, bytes) in queued {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if !is_held.load(Ordering::SeqCst) && replica.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = replica.shutdown(Shutdown::Both);
}
