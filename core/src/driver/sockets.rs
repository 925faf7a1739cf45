//! Operating system setup shared by all runtimes: the announcement socket, TCP options and the clock.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use std::io;
use std::net::UdpSocket;

use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

pub use socket2::SockRef;

pub use self::descriptors::out_of_descriptors;
pub(super) use self::descriptors::{describe, shortage};
pub(super) use self::spare::SpareSockets;
use super::reports::SocketInfo;
use crate::config::Config;
use crate::time::{Mono, Now, Wall};

mod descriptors;
mod spare;
#[cfg(test)]
mod tests;

/// Holds several simultaneous announcements from each of 1,000 brokers, so a process that stalls for seconds loses
/// none.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// TCP keepalive: the idle time before the first probe, the probe interval and the number of probes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_TRIES: u32 = 3;

/// A bound announcement socket and the gauge for its statistics.
#[derive(Debug)]
pub struct Announcements {
    /// The socket: bound, non-blocking and with `SO_BROADCAST` set.
    pub socket: UdpSocket,
    /// Reads the socket's buffer size and drop count.
    pub gauge: Gauge,
}

impl Announcements {
    /// Binds the discovery address, or an ephemeral port if the configuration only announces. Returns `None` if it
    /// neither discovers nor announces.
    ///
    /// Several processes can bind the same address. All of them receive each broadcast datagram, but only one receives
    /// a unicast datagram.
    ///
    /// # Errors
    ///
    /// [`BindError`] if the socket cannot be created or bound.
    pub fn bind(config: &Config) -> Result<Option<Self>, BindError> {
        let address = match (&config.discovery, &config.announce) {
            (Some(discovery), _) => discovery.listen,
            (None, Some(announce)) => any(announce.to.iter().any(SocketAddr::is_ipv6)),
            (None, None) => return Ok(None),
        };
        bind(address).map(Some).map_err(|error| BindError { address, error })
    }
}

fn any(v6: bool) -> SocketAddr {
    SocketAddr::new(if v6 { IpAddr::V6(Ipv6Addr::UNSPECIFIED) } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) }, 0)
}

fn bind(address: SocketAddr) -> io::Result<Announcements> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    #[cfg(all(unix, not(any(target_os = "solaris", target_os = "illumos"))))]
    socket.set_reuse_port(true)?;
    socket.set_broadcast(true)?;
    // Best effort: the granted size is reported, and a small buffer is enough for a small fleet.
    let _ = socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    let gauge = Gauge { receive_buffer_bytes: socket.recv_buffer_size()?, inode: inode(&socket) };
    Ok(Announcements { socket: socket.into(), gauge })
}

/// The announcement socket could not be bound.
#[derive(Debug)]
pub struct BindError {
    /// The address that could not be bound.
    pub address: SocketAddr,
    /// The operating system's error.
    pub error: io::Error,
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cause) = out_of_descriptors(&self.error) {
            return write!(f, "cannot listen for announcements on udp {}: {cause}", self.address);
        }
        let hint = match self.error.kind() {
            io::ErrorKind::AddrInUse => {
                "another program has bound the port exclusively: stop it, or use another port for the fleet"
            }
            io::ErrorKind::AddrNotAvailable => {
                "the address is not local: listen on 0.0.0.0 or on an address of this machine"
            }
            io::ErrorKind::PermissionDenied => "ports below 1024 require privileges: use a higher port",
            _ => "check the discovery address",
        };
        write!(f, "cannot listen for announcements on udp {}: {}; {hint}", self.address, self.error)
    }
}

impl core::error::Error for BindError {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        Some(&self.error)
    }
}

/// Reads an announcement socket's statistics without access to the socket itself.
#[derive(Clone, Debug)]
pub struct Gauge {
    receive_buffer_bytes: usize,
    inode: Option<u64>,
}

impl Gauge {
    /// Returns the receive buffer size and, on Linux, the current number of dropped datagrams.
    #[must_use]
    pub fn read(&self) -> SocketInfo {
        SocketInfo { receive_buffer_bytes: self.receive_buffer_bytes, dropped: self.dropped() }
    }

    /// Reads the drop count from `/proc`. Getting it from the socket would need `recvmsg` with control messages.
    fn dropped(&self) -> Option<u64> {
        let inode = self.inode?;
        ["/proc/self/net/udp", "/proc/self/net/udp6"]
            .iter()
            .filter_map(|table| std::fs::read_to_string(table).ok())
            .find_map(|table| drops_in(&table, inode))
    }
}

/// The `drops` column (the 13th) of the row whose `inode` column (the 10th) matches.
fn drops_in(table: &str, inode: u64) -> Option<u64> {
    let row = table.lines().skip(1).find(|row| {
        let found: Option<u64> = row.split_ascii_whitespace().nth(9).and_then(|column| column.parse().ok());
        found == Some(inode)
    })?;
    row.split_ascii_whitespace().nth(12)?.parse().ok()
}

#[cfg(target_os = "linux")]
fn inode(socket: &Socket) -> Option<u64> {
    use std::os::fd::AsRawFd;

    let link = std::fs::read_link(alloc::format!("/proc/self/fd/{}", socket.as_raw_fd())).ok()?;
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(not(target_os = "linux"))]
fn inode(_: &Socket) -> Option<u64> {
    None
}

/// Sets the TCP options for a broker connection: `TCP_NODELAY`, keepalive that detects a dead peer in about 30 seconds,
/// and `SO_LINGER` 0. Pass the runtime's own TCP stream.
///
/// Closing the socket then resets the connection and discards unsent data, also if the process is killed. Otherwise the
/// kernel would go on retransmitting commands that were given up.
///
/// # Errors
///
/// When `TCP_NODELAY` cannot be set. Failures to set the other options are ignored.
pub fn configure_stream<'s>(stream: impl Into<SockRef<'s>>) -> io::Result<()> {
    let stream = stream.into();
    stream.set_tcp_nodelay(true)?;
    let _ = stream.set_linger(Some(Duration::ZERO));
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(KEEPALIVE_EVERY);
    let _ = stream.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_TRIES));
    // Keepalive is inactive while data is unacknowledged, so apply the same timeout to that case.
    #[cfg(target_os = "linux")]
    let _ = stream.set_tcp_user_timeout(Some(KEEPALIVE_AFTER + KEEPALIVE_EVERY * KEEPALIVE_TRIES));
    Ok(())
}

/// Makes a stream from [`configure_stream`] close without a reset. Call it only if no command on it is abandoned.
pub fn prepare_clean_close<'s>(stream: impl Into<SockRef<'s>>) {
    // If this fails, the peer sees a reset, which loses nothing.
    let _ = stream.into().set_linger(None);
}

/// The system's monotonic clock and wall clock.
///
/// On Linux the monotonic clock is `CLOCK_BOOTTIME`, which keeps running during a suspend, so leases held across a
/// suspend are seen to expire. Other systems use `std::time::Instant`, which may stop during a suspend. There, the
/// broker detects the expiry at the next renewal.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    #[cfg(not(target_os = "linux"))]
    origin: std::time::Instant,
}

#[cfg(target_os = "linux")]
impl Clock {
    /// Creates a clock.
    #[must_use]
    #[allow(clippy::new_without_default, reason = "a clock is started, not defaulted")]
    pub fn new() -> Self {
        Self {}
    }

    /// Reads the monotonic clock and the wall clock.
    #[must_use]
    pub fn now(&self) -> Now {
        use rustix::time::{ClockId, clock_gettime};

        let micros = |id| {
            let time = clock_gettime(id);
            time.tv_sec.saturating_mul(1_000_000).saturating_add(time.tv_nsec / 1_000)
        };
        Now {
            mono: Mono(u64::try_from(micros(ClockId::Boottime)).unwrap_or(0)),
            wall: Wall(micros(ClockId::Realtime) / 1_000),
        }
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where time comes in")]
impl Clock {
    /// Creates a clock.
    #[must_use]
    #[allow(clippy::new_without_default, reason = "a clock is started, not defaulted")]
    pub fn new() -> Self {
        Self { origin: std::time::Instant::now() }
    }

    /// Reads the monotonic clock and the wall clock.
    #[must_use]
    pub fn now(&self) -> Now {
        use std::time::{SystemTime, UNIX_EPOCH};

        let mono = u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX);
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX));
        Now { mono: Mono(mono), wall: Wall(wall) }
    }
}
