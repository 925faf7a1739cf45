//! Detects whether this machine has loopback broadcast.
//!
//! `flota dev` and `flota demo` announce their brokers to `127.255.255.255`, which reaches every local listener and never
//! leaves the machine. Linux has this address. On macOS the loopback interface has only `127.0.0.1`, and a unicast datagram
//! reaches just one of the sockets that share a port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use flota_core::config::{Config, Discovery};
use flota_core::driver::sockets::Announcements;

/// The broadcast address of the loopback network.
pub(crate) const BROADCAST: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 255);

/// How long a listener waits for the probe. Loopback delivers it in microseconds or not at all.
const TIMEOUT: Duration = Duration::from_millis(500);
const PROBE: &[u8] = b"flota loopback probe";

/// Whether a datagram sent to [`BROADCAST`] reaches every listener. Blocks for up to a second.
pub(crate) fn has_broadcast() -> bool {
    probe().inspect_err(|why| tracing::debug!("the loopback broadcast probe failed: {why}")).is_ok()
}

/// Uses two listeners, because Linux without its broadcast route still delivers the datagram to one, as unicast.
fn probe() -> io::Result<()> {
    let first = listen((BROADCAST, 0).into())?;
    let address = first.local_addr()?;
    let second = listen(address)?;
    // The system does not route a datagram with a loopback source address to another machine.
    let sender = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sender.set_broadcast(true)?;
    sender.send_to(PROBE, address)?;
    [first, second].iter().try_for_each(|listener| listener.recv(&mut [0; PROBE.len()]).map(drop))
}

/// Binds a socket with the options that a client uses for discovery.
fn listen(address: SocketAddr) -> io::Result<UdpSocket> {
    let config = Config { discovery: Some(Discovery { listen: address, ..Discovery::default() }), ..Config::default() };
    let socket = Announcements::bind(&config).map_err(|why| why.error)?.ok_or(io::ErrorKind::InvalidInput)?.socket;
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}
