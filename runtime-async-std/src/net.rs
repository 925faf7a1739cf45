//! Adapts the sockets and timers of `async-io`, on which async-std and smol run, to the driver's traits.

use std::future::Future;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_io::Async;
use async_std::net::ToSocketAddrs;
use bytes::BufMut;
use flota_core::config::Endpoint;
use flota_core::driver::sockets::{Clock, SockRef, configure_stream, prepare_clean_close};
use flota_core::driver::{self, Alarm, first_to_answer, net};
use flota_core::time::Now;

/// The [`Net`](net::Net) implementation for `async-io`. [`connect`](crate::connect) creates it for you.
#[derive(Debug)]
pub struct AsyncIo {
    clock: Clock,
}

impl AsyncIo {
    pub(crate) fn new() -> Self {
        Self { clock: Clock::new() }
    }
}

impl net::Net for AsyncIo {
    type Stream = Tcp;
    type Dial = Pin<Box<dyn Future<Output = io::Result<Tcp>> + Send>>;
    type Socket = Udp;
    type Alarm = Alarm<Timer>;

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn resolve(&mut self, host: &str, port: u16) -> Option<net::Lookup> {
        let host = host.to_owned();
        Some(Box::pin(async move { Ok((&*host, port).to_socket_addrs().await?.collect()) }))
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        let to = to.clone();
        Box::pin(async move {
            let stream = match to {
                Endpoint::Ip(address) => Async::<TcpStream>::connect(address).await?,
                Endpoint::Name(host, port) => {
                    first_to_answer((&*host, port).to_socket_addrs().await, Async::<TcpStream>::connect::<SocketAddr>)
                        .await?
                }
            };
            configure_stream(SockRef::from(&stream))?;
            Ok(Tcp(stream))
        })
    }
}

/// A TCP connection. The driver adds TLS on top.
#[derive(Debug)]
pub struct Tcp(Async<TcpStream>);

/// The most bytes that one system call reads. Reading into uninitialised memory needs unsafe code, so reads go through
/// a stack buffer of this size.
const CHUNK: usize = 8 << 10;

impl net::Stream for Tcp {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let mut chunk = [0; CHUNK];
        let room = into.chunk_mut().len();
        let mut total = 0;
        while total < room {
            let most = CHUNK.min(room - total);
            match self.0.get_ref().read(&mut chunk[..most]) {
                Ok(0) => break,
                Ok(read) => {
                    into.put_slice(&chunk[..read]);
                    total += read;
                    if read < most {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Return the bytes already read. The next call gets the error again.
                Err(_) if total > 0 => break,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.0.poll_readable(cx))?,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(total))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.0.get_ref().write(from) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.0.poll_writable(cx))?,
                result => return Poll::Ready(result),
            }
        }
    }

    fn prepare_clean_close(&mut self) {
        prepare_clean_close(SockRef::from(&self.0));
    }
}

/// The UDP socket for broker announcements.
#[derive(Debug)]
pub struct Udp(Async<UdpSocket>);

impl Udp {
    pub(crate) fn from_std(socket: UdpSocket) -> io::Result<Self> {
        Async::new_nonblocking(socket).map(Self)
    }
}

impl net::Socket for Udp {
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        loop {
            match self.0.get_ref().recv_from(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.0.poll_readable(cx))?,
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, payload: &[u8], to: SocketAddr) -> Poll<io::Result<usize>> {
        loop {
            match self.0.get_ref().send_to(payload, to) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.0.poll_writable(cx))?,
                result => return Poll::Ready(result),
            }
        }
    }
}

/// A resettable `async-io` timer.
#[derive(Debug, Default)]
pub struct Timer(Option<async_io::Timer>);

impl driver::Timer for Timer {
    fn set(&mut self, after: Duration) {
        match &mut self.0 {
            Some(timer) => timer.set_after(after),
            None => self.0 = Some(async_io::Timer::after(after)),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(timer) = &mut self.0 else { return Poll::Ready(()) };
        ready!(Pin::new(timer).poll(cx));
        self.0 = None;
        Poll::Ready(())
    }
}
