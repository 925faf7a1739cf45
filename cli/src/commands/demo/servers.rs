//! The demo's brokers. Each is a server process and an announcer process.

use std::fmt;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::processes::{Process, this_program};
use super::{Failure, PATIENCE, fail};
use crate::loopback;

/// How often a starting server is pinged.
const PING_INTERVAL: Duration = Duration::from_millis(10);
/// How many ports to try. Another process may take a free port before the server binds it.
const TRIES: u32 = 5;

/// The server program that brokers run.
#[derive(Clone, Debug)]
pub(crate) enum Server {
    /// An installed Redis or Valkey server.
    Installed(PathBuf),
    /// The embedded broker, run by `flota demo-broker`.
    Embedded,
}

impl Server {
    /// Picks a server from PATH, unless `embedded` is set or there is none.
    pub(crate) fn pick(embedded: bool) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let installed = ["redis-server", "valkey-server"]
            .iter()
            .flat_map(|name| std::env::split_paths(&path).map(move |folder| folder.join(name)))
            .find(|file| is_program(file));
        match installed {
            Some(program) if !embedded => Self::Installed(program),
            _ => Self::Embedded,
        }
    }

    /// The name shown in the report.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Installed(program) => program.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            Self::Embedded => "embedded".to_string(),
        }
    }

    /// The command that serves `data` on `address`. The server syncs each write to disk before it replies.
    fn command(&self, address: SocketAddr, data: &Path) -> Result<(PathBuf, Vec<String>), Failure> {
        let (address, ip, port) = (address.to_string(), address.ip().to_string(), address.port().to_string());
        let data = data.display().to_string();
        let (program, args): (_, &[&str]) = match self {
            Self::Installed(program) => (
                program.clone(),
                &[
                    "--bind",
                    &ip,
                    "--port",
                    &port,
                    "--dir",
                    &data,
                    "--appendonly",
                    "yes",
                    "--appendfsync",
                    "always",
                    "--save",
                    "",
                    "--daemonize",
                    "no",
                ],
            ),
            Self::Embedded => (this_program()?, &["demo-broker", "--listen", &address, "--dir", &data]),
        };
        Ok((program, args.iter().map(|word| (*word).to_string()).collect()))
    }
}

fn is_program(file: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;

    fs::metadata(file).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

/// The UDP addresses through which the demo's clients discover its brokers. All of them are on loopback.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// The addresses that clients listen on and announcers send to: one broadcast address, or one port for each client.
    addresses: Vec<SocketAddr>,
    /// The fleet name. It separates two demos that happen to pick the same port.
    name: String,
}

impl Segment {
    /// One free port on the loopback broadcast address, shared by all clients. A socket bound to that address receives
    /// nothing from other machines.
    pub(crate) fn broadcast(ports: &mut Ports) -> Result<Self, Failure> {
        Ok(Self::new(vec![(loopback::BROADCAST, ports.next()?).into()]))
    }

    /// One free port for each client, because a unicast datagram reaches only one of the sockets that share a port.
    pub(crate) fn unicast(ports: &mut Ports, clients: usize) -> Result<Self, Failure> {
        let addresses = (0..clients).map(|_| Ok((Ipv4Addr::LOCALHOST, ports.next()?).into()));
        addresses.collect::<Result<_, Failure>>().map(Self::new)
    }

    fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { addresses, name: format!("flota-demo-{}", std::process::id()) }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The address that a client listens on. Client 0 is the producer, and client N is worker N.
    pub(crate) fn listen(&self, client: usize) -> SocketAddr {
        match self.addresses[..] {
            [shared] => shared,
            _ => self.addresses[client],
        }
    }
}

/// Finds free ports below the ephemeral range, where outgoing connections cannot take them.
#[derive(Debug)]
pub(crate) struct Ports {
    next: u16,
}

impl Ports {
    const FIRST: u16 = 20_000;
    const COUNT: u16 = 12_000;

    /// Starts at a port derived from the process id, so that two demos rarely try the same port.
    pub(crate) fn new() -> Self {
        let offset = std::process::id().wrapping_mul(97) % u32::from(Self::COUNT);
        Self { next: Self::FIRST + u16::try_from(offset).unwrap_or(0) }
    }

    /// Starts at the lowest port, so that successive runs usually get the same ports.
    pub(crate) fn repeatable() -> Self {
        Self { next: Self::FIRST }
    }

    pub(crate) fn next(&mut self) -> Result<u16, Failure> {
        for _ in 0..Self::COUNT {
            let port = self.next;
            self.next = if port + 1 == Self::FIRST + Self::COUNT { Self::FIRST } else { port + 1 };
            let at = (Ipv4Addr::LOCALHOST, port);
            if TcpListener::bind(at).is_ok() && UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok() {
                return Ok(port);
            }
        }
        Err(fail(format!("no free port from {} to {} on 127.0.0.1", Self::FIRST, Self::FIRST + Self::COUNT - 1)))
    }
}

/// One broker: its data directory, its address and its running processes.
pub(crate) struct Broker {
    /// Counted from 1.
    pub(crate) number: usize,
    /// The address that the server listens on.
    pub(crate) address: SocketAddr,
    folder: PathBuf,
    kind: Server,
    segment: Segment,
    server: Option<Process>,
    announcer: Option<Process>,
}

impl Broker {
    /// Starts an empty server and waits until it replies. Clients discover it only after [`announce`](Self::announce).
    pub(crate) async fn start(
        number: usize,
        kind: &Server,
        folder: &Path,
        segment: &Segment,
        ports: &mut Ports,
    ) -> Result<Self, Failure> {
        let data = folder.join(data_folder(number));
        fs::create_dir(&data).map_err(|why| fail(format!("cannot create {}: {why}", data.display())))?;
        let mut tries = 0;
        loop {
            let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), ports.next()?);
            let mut broker = Self {
                number,
                address,
                folder: folder.to_path_buf(),
                kind: kind.clone(),
                segment: segment.clone(),
                server: None,
                announcer: None,
            };
            tries += 1;
            match broker.serve().await {
                Ok(()) => return Ok(broker),
                Err(_) if tries < TRIES => {}
                Err(why) => return Err(why),
            }
        }
    }

    /// Starts the server on its address with its existing data, and waits until it replies.
    pub(crate) async fn serve(&mut self) -> Result<(), Failure> {
        let data = self.folder.join(data_folder(self.number));
        let log = self.folder.join(format!("broker-{}.log", self.number));
        let (program, args) = self.kind.command(self.address, &data)?;
        let mut server = Process::start(&self.to_string(), &program, &args, &[], &log)?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = server.ended() {
                return Err(fail(format!(
                    "{self} exited during startup ({status}); the last line of {} is: {}",
                    log.display(),
                    tail(&log)
                )));
            }
            if answers(self.address).await {
                self.server = Some(server);
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(fail(format!("{self} did not reply within {PATIENCE:?}; see {}", log.display())));
            }
            tokio::time::sleep(PING_INTERVAL).await;
        }
    }

    /// Starts the broker's announcer.
    pub(crate) fn announce(&mut self) -> Result<(), Failure> {
        let address = self.address.to_string();
        let mut args = ["announce", "--redis", &address, "--advertise", &address].map(String::from).to_vec();
        args.extend(self.segment.addresses.iter().map(|to| format!("--to={to}")));
        let log = self.folder.join(format!("announcer-{}.log", self.number));
        let set = [("REDIS_BROADCAST_NAME", self.segment.name.as_str())];
        let what = format!("the announcer of {self}");
        self.announcer = Some(Process::start(&what, &this_program()?, &args, &set, &log)?);
        Ok(())
    }

    /// Kills both processes with SIGKILL, as if the machine had crashed. No `down` is announced.
    pub(crate) fn die(&mut self) -> Result<(), Failure> {
        // Kill the announcer first, or it would notice the dead server and announce `down`.
        for mut process in [self.announcer.take(), self.server.take()].into_iter().flatten() {
            process.kill()?;
        }
        Ok(())
    }

    /// Stops both processes with SIGTERM, so that the announcer sends `down` and the server flushes its data.
    pub(crate) async fn stop(&mut self, deadline: Instant) {
        for mut process in [self.announcer.take(), self.server.take()].into_iter().flatten() {
            if process.terminate().is_ok() {
                process.end_by(deadline).await;
            }
        }
    }
}

impl fmt::Display for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} at {}", self.number, self.address)
    }
}

/// The name of a broker's data directory.
pub(crate) fn data_folder(number: usize) -> String {
    format!("broker-{number}")
}

/// Whether the server replies to `PING`, which means that it has loaded its data.
async fn answers(address: SocketAddr) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let ask = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(b"*1\r\n$4\r\nPING\r\n").await.ok()?;
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).await.ok()?;
        (&answer == b"+PONG\r\n").then_some(())
    };
    matches!(tokio::time::timeout(TIMEOUT, ask).await, Ok(Some(())))
}

/// The last line of a log.
fn tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("(empty)").to_string()
}
