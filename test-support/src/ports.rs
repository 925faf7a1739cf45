//! Free loopback ports that no other test uses, in this process or in another.
//!
//! A process reserves a block of ports by listening on the first of them until it exits. A port thus stays with its test
//! while the server on it is down.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// Below the ephemeral ports, and below the ports of `flota demo`, which start at 20,000.
const PORTS: Range<u16> = 12_000..20_000;
const BLOCK: u16 = 100;

static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { locks: Vec::new(), unused: 0..0 });

/// Returns a TCP port that this function has not returned before.
pub fn free_tcp_port() -> u16 {
    std::iter::repeat_with(next_port).find(|port| is_free_tcp(*port)).unwrap()
}

/// Returns a UDP port that this function has not returned before.
pub fn free_udp_port() -> u16 {
    std::iter::repeat_with(next_port).find(|port| can_bind(Type::DGRAM, *port)).unwrap()
}

pub(crate) fn is_free_tcp(port: u16) -> bool {
    can_bind(Type::STREAM, port)
}

/// A child that another thread forks during the probe holds the socket until it executes. With `SO_REUSEADDR` and without
/// `listen`, that copy does not block the port.
fn can_bind(kind: Type, port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, kind, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}

fn next_port() -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    if reserved.unused.is_empty() {
        reserved.add_block();
    }
    reserved.unused.next().unwrap()
}

struct Reserved {
    locks: Vec<TcpListener>,
    unused: Range<u16>,
}

impl Reserved {
    fn add_block(&mut self) {
        let blocks = PORTS.step_by(BLOCK.into());
        // Successive runs start at different blocks, away from processes that a killed run has left behind.
        let skipped = std::process::id() as usize % blocks.len();
        let mut blocks = blocks.clone().skip(skipped).chain(blocks.take(skipped));
        let reserve = |first| Some((first, TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
        let (first, lock) = blocks.find_map(reserve).unwrap_or_else(|| panic!("all ports in {PORTS:?} are reserved"));
        self.locks.push(lock);
        self.unused = first + 1..first + BLOCK;
    }
}
