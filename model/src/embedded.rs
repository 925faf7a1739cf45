//! Embedded brokers: Redis-compatible servers that run inside your process, for tests and local development.
//!
//! An [`Embedded`] broker runs on its own thread and listens on a TCP port. It speaks RESP2 and RESP3, so `redis-cli`
//! and other Redis clients can connect. By default it identifies itself as Redis 7.0.15, with `flota_embedded:1` in
//! `INFO server`.
//!
//! Data is kept in memory. If [`Options::dir`] is set, each write is also appended to a [command log](FILE) before the
//! reply is sent, and a broker that starts on the same directory restores its data from that log.
//!
//! Do not use it in production: it never evicts keys or compacts its log, and it answers the Redis commands that it
//! does not implement with `unknown command`.
#![cfg_attr(
    feature = "tokio",
    doc = "\nIn a test, [`client`] starts one broker and connects to it, and [`Fleet`] starts several (feature `tokio`)."
)]

mod clock;
mod connection;
mod control;
#[cfg(feature = "tokio")]
mod fleet;
mod log;
mod server;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use mio::Waker;

#[cfg(feature = "tokio")]
pub use fleet::{Fleet, OwnedClient, StartError, client};
pub use log::{FILE, MAGIC};

use crate::broker::Profile;
use control::{Action, Control, Shutdown};
use server::Server;

/// The settings of an [`Embedded`] broker.
#[derive(Clone, Debug)]
pub struct Options {
    /// The address to listen on. Port 0 selects a free port. Default `127.0.0.1:0`.
    pub address: SocketAddr,
    /// The directory of the command log, created if it does not exist. With `None`, the default, the data is lost when
    /// the broker is dropped.
    pub dir: Option<PathBuf>,
    /// When the command log is synced to disk. Default [`Fsync::No`].
    pub fsync: Fsync,
    /// The server version and configuration to imitate. Default [`Profile::redis_7_0`].
    pub profile: Profile,
    /// The output buffer limit per connection, in bytes. A connection is closed if more than this is still unsent when
    /// another reply is added, so a single reply may be larger. Default 32 MiB.
    pub output_max: usize,
}

/// When the command log is synced to disk, like Redis's `appendfsync`. With either setting, a write reaches the
/// operating system before its reply is sent, so it survives a crash of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fsync {
    /// Leave syncing to the operating system. A machine crash may lose the last few seconds of writes.
    #[default]
    No,
    /// Sync each write before sending its reply.
    Always,
}

impl Default for Options {
    /// An in-memory broker on a free loopback port.
    fn default() -> Self {
        Self {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            dir: None,
            fsync: Fsync::No,
            profile: Profile::redis_7_0(),
            output_max: 32 << 20,
        }
    }
}

/// A handle to an embedded broker. Dropping it stops the broker.
#[derive(Debug)]
pub struct Embedded {
    address: SocketAddr,
    replayed: u64,
    torn: u64,
    control: Control,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

/// The broker thread's report to [`Embedded::start`] once it listens.
struct Started {
    address: SocketAddr,
    replayed: u64,
    torn: u64,
    waker: Arc<Waker>,
}

impl Embedded {
    /// Starts a broker. Returns once it has replayed its command log, if it has one, and is listening.
    ///
    /// # Errors
    ///
    /// If the address cannot be bound, the directory cannot be used or is locked by another broker, or the command log
    /// is damaged.
    pub fn start(options: Options) -> io::Result<Self> {
        let (control, inbox) = control::channel();
        let (started, start) = mpsc::sync_channel(1);
        // Create the broker on its own thread, because Lua state cannot move between threads.
        let thread = thread::Builder::new().name("flota-broker".to_string()).spawn(move || {
            match Server::open(options, inbox) {
                Ok((server, news)) => {
                    // Sending fails only if `start` has panicked.
                    let _ = started.send(Ok(news));
                    server.run()
                }
                Err(why) => {
                    let _ = started.send(Err(why));
                    Ok(())
                }
            }
        })?;
        let news =
            start.recv().unwrap_or_else(|_| Err(io::Error::other("the broker's thread exited during startup")))?;
        let Started { address, replayed, torn, waker } = news;
        Ok(Self { address, replayed, torn, control, waker, thread: Some(thread) })
    }

    /// The address that the broker listens on, with the actual port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The number of commands replayed from the command log at startup.
    #[must_use]
    pub fn replayed(&self) -> u64 {
        self.replayed
    }

    /// The size in bytes of an incomplete last record that was truncated from the command log at startup, or 0. The
    /// broker had not replied to the commands in that record.
    #[must_use]
    pub fn torn(&self) -> u64 {
        self.torn
    }

    /// Whether the broker is serving clients.
    ///
    /// Returns `false` while its `Fleet` has it stopped, and after it has exited because its command log could not be
    /// written. In the latter case, [`stop`](Self::stop) returns the error.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.control.is_stopped() && self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Stops the broker as `kill -9` would: closes its connections, discards unsent replies and does not sync the
    /// command log.
    pub fn kill(mut self) {
        // An earlier failure of the broker is irrelevant to a kill.
        let _ = self.end(Shutdown::Kill);
    }

    /// Stops the broker cleanly: sends its pending replies, waiting at most 200 ms for clients to read them, and syncs
    /// the command log to disk.
    ///
    /// # Errors
    ///
    /// If the broker had already exited with an error, or the command log cannot be synced.
    pub fn stop(mut self) -> io::Result<()> {
        self.end(Shutdown::Clean)
    }

    /// Has the broker's thread carry out `action`, and waits for the result.
    #[cfg(feature = "tokio")]
    fn request(&self, action: Action) -> io::Result<()> {
        let result = self.control.send(action);
        self.waker.wake()?;
        result.recv().unwrap_or_else(|_| Err(io::Error::other("its thread has ended unexpectedly")))
    }

    fn end(&mut self, shutdown: Shutdown) -> io::Result<()> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        self.control.send(Action::Exit(shutdown));
        self.waker.wake()?;
        thread
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the broker's thread panicked; please report this as a bug")))
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        // Callers that need the error use `stop`.
        let _ = self.end(Shutdown::Clean);
    }
}
