//! Further sockets of an announcer, for the datagrams that its main socket cannot send.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::io;
use std::net::UdpSocket;

use super::any;
use crate::config::{Announce, Endpoint};

/// Sockets that are opened on first use. They only send and never wait, so they need no runtime.
#[derive(Debug)]
pub(crate) struct SpareSockets {
    main_is_v6: bool,
    /// The source address for limited broadcast.
    source: Option<Ipv4Addr>,
    broadcast: Option<UdpSocket>,
    v4: Option<UdpSocket>,
    v6: Option<UdpSocket>,
}

impl SpareSockets {
    /// `main` is the local address of the main socket.
    pub(crate) fn new(announce: &Announce, main: SocketAddr) -> Self {
        let source = match announce.advertise {
            // From a loopback source, the broadcast would silently stay on this host.
            Endpoint::Ip(SocketAddr::V4(at)) if !at.ip().is_loopback() => Some(*at.ip()),
            _ => None,
        };
        Self { main_is_v6: main.is_ipv6(), source, broadcast: None, v4: None, v6: None }
    }

    /// Sends a datagram that the main socket would send wrongly or not at all. Returns `None` for any other.
    pub(crate) fn send_if_needed(&mut self, payload: &[u8], to: SocketAddr) -> Option<io::Result<usize>> {
        // From an unbound socket, limited broadcast follows the default route. From a bound one, it leaves through the
        // interface of the source address. Binding fails if the advertised address is not local, as behind NAT.
        if to.ip() == IpAddr::V4(Ipv4Addr::BROADCAST)
            && let Some(source) = self.source
            && let Ok(socket) = self.broadcast.take().map_or_else(|| open((source, 0).into()), Ok)
        {
            let result = socket.send_to(payload, to);
            self.broadcast = result.is_ok().then_some(socket);
            return Some(result);
        }
        (to.is_ipv6() != self.main_is_v6).then(|| self.send(payload, to))
    }

    /// Sends a datagram without waiting.
    ///
    /// A datagram to an absent host stays in the send buffer for seconds, until ARP gives up. A hundred such hosts keep
    /// the buffer full, so a full socket is replaced. The system still sends or discards the datagrams of the old one.
    pub(crate) fn send(&mut self, payload: &[u8], to: SocketAddr) -> io::Result<usize> {
        let slot = if to.is_ipv6() { &mut self.v6 } else { &mut self.v4 };
        match slot.as_ref().map(|socket| socket.send_to(payload, to)) {
            Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
            Some(result) => return result,
            None => {}
        }
        slot.insert(open(any(to.is_ipv6()))?).send_to(payload, to)
    }
}

fn open(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    if address.is_ipv4() {
        socket.set_broadcast(true)?;
    }
    Ok(socket)
}
