//! Real servers: where they are, how one is started, and a connection to it.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use flota_test_support::versions::{self, Version};
use flota_test_support::{PATIENCE, Redis};

use crate::differential::generator::Trouble;
use crate::differential::wire::{self, Wire};

/// How long one waits for a reply before one asks whether it will come: see [`Connection::settle`].
const GLANCE: Duration = Duration::from_millis(50);

/// A kind of server that the model has a profile for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Redis62,
    Redis70,
    Valkey91,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Redis62, Self::Redis70, Self::Valkey91];

    /// As people call it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Redis62 => "Redis 6.2",
            Self::Redis70 => "Redis 7.0",
            Self::Valkey91 => "Valkey 9.1",
        }
    }

    /// How `--version` begins.
    fn version(self) -> &'static str {
        match self {
            Self::Redis62 => "Redis server v=6.2.",
            Self::Redis70 => "Redis server v=7.0.",
            Self::Valkey91 => "Valkey server v=9.1.",
        }
    }

    /// The three parts of the installed server's version number.
    pub(crate) fn number(self) -> Option<[u32; 3]> {
        let number = self.installed()?.name.split_once("v=")?.1;
        number.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>()?.try_into().ok()
    }

    /// The executable of the installed server.
    pub(crate) fn find(self) -> Option<PathBuf> {
        Some(self.installed()?.program.clone())
    }

    fn installed(self) -> Option<&'static Version> {
        versions::installed().iter().find(|version| version.name.starts_with(self.version()))
    }
}

/// A server on a Unix socket. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Server(Redis);

impl Server {
    /// Starts a server and waits until it accepts connections.
    pub(crate) fn start(executable: &Path) -> Self {
        Self(Redis::of(executable, &["--port", "0", "--hz", "100", "--unixsocket", "socket"]))
    }

    /// A new connection.
    pub(crate) fn connect(&self) -> Connection {
        let socket = self.0.folder().join("socket");
        let stream = UnixStream::connect(&socket).unwrap_or_else(|error| panic!("connecting to {socket:?}: {error}"));
        stream.set_read_timeout(Some(GLANCE)).expect("a timeout above zero");
        Connection { stream, buffer: Vec::new(), asynchronous: false }
    }
}

/// Why no reply came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoReply {
    /// The server closed the connection.
    Closed,
    /// It said nothing.
    Silent,
}

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: UnixStream,
    buffer: Vec<u8>,
    asynchronous: bool,
}

impl Connection {
    /// Sends a command. A connection that the server has closed says so at the next read.
    pub(crate) fn send(&mut self, args: &[Bytes]) {
        self.set_asynchronous(false);
        let _ = self.stream.write_all(&wire::command(args));
    }

    /// The next reply; waits for a moment.
    pub(crate) fn read_soon(&mut self) -> Result<Wire, NoReply> {
        self.set_asynchronous(false);
        self.next()
    }

    /// The next reply; waits for it.
    pub(crate) fn read(&mut self) -> Result<Wire, NoReply> {
        let attempts = PATIENCE.as_millis() / GLANCE.as_millis();
        let replies = (0..attempts).map(|_| self.read_soon());
        replies.into_iter().find(|reply| *reply != Err(NoReply::Silent)).unwrap_or(Err(NoReply::Silent))
    }

    /// The next reply that is already here.
    pub(crate) fn read_now(&mut self) -> Result<Wire, NoReply> {
        self.set_asynchronous(true);
        self.next()
    }

    /// Sends a command and waits for the reply.
    pub(crate) fn ask(&mut self, args: &[&str]) -> Wire {
        let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        self.send(&args);
        self.read().unwrap_or_else(|error| panic!("{args:?} was answered with: {error:?}"))
    }

    /// Returns when the server has done all it had to do: what another connection sent before has been read, executed
    /// and answered. The server may write replies of one round in any order, so it takes two rounds.
    pub(crate) fn settle(&mut self) {
        for _ in 0..2 {
            self.ask(&["PING"]);
        }
    }

    /// Configures the server so that it has this trouble and no other.
    pub(crate) fn set_trouble(&mut self, trouble: Trouble) {
        let memory = if trouble == Trouble::MemoryFull { "1" } else { "0" };
        self.ask(&["CONFIG", "SET", "maxmemory", memory]);
        let replicas = if trouble == Trouble::NoReplicas { "1" } else { "0" };
        self.ask(&["CONFIG", "SET", "min-replicas-to-write", replicas]);
    }

    /// How many connections the server has.
    pub(crate) fn connections(&mut self) -> usize {
        let list = self.ask(&["CLIENT", "LIST"]);
        list.bytes().map_or(0, |list| list.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count())
    }

    fn next(&mut self) -> Result<Wire, NoReply> {
        loop {
            if let Some((wire, length)) = wire::parse(&self.buffer).expect("a server speaks RESP") {
                self.buffer.drain(..length);
                return Ok(wire);
            }
            let mut chunk = [0; 16 * 1024];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(NoReply::Closed),
                Ok(n) => self.buffer.extend_from_slice(&chunk[..n]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return Err(NoReply::Silent);
                }
                Err(_) => return Err(NoReply::Closed),
            }
        }
    }

    fn set_asynchronous(&mut self, yes: bool) {
        if self.asynchronous != yes {
            self.stream.set_nonblocking(yes).expect("a socket takes the option");
            self.asynchronous = yes;
        }
    }
}
