//! Adapts tokio's sockets and timers to the driver's traits.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BufMut;
use flota_core::config::Endpoint;
use flota_core::driver::sockets::{Clock, SockRef, configure_stream, prepare_clean_close};
use flota_core::driver::{self, Alarm, first_to_answer, net};
use flota_core::time::Now;
use tokio::io::{AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};

/// The [`Net`](net::Net) implementation for tokio. [`connect`](crate::connect) creates it for you.
#[derive(Debug)]
pub struct Tokio {
    clock: Clock,
}

impl Tokio {
    pub(crate) fn new() -> Self {
        Self { clock: Clock::new() }
    }
}

/// Lets you wrap it in your own [`Net`](net::Net), for example to use another resolver.
impl Default for Tokio {
    fn default() -> Self {
        Self::new()
    }
}

impl net::Net for Tokio {
    type Stream = Tcp;
    type Dial = Pin<Box<dyn Future<Output = io::Result<Tcp>> + Send>>;
    type Socket = Udp;
    type Alarm = Alarm<Timer>;

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn resolve(&mut self, host: &str, port: u16) -> Option<net::Lookup> {
        let host = host.to_owned();
        Some(Box::pin(async move { Ok(lookup_host((&*host, port)).await?.collect()) }))
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        let to = to.clone();
        Box::pin(async move {
            let stream = match to {
                Endpoint::Ip(address) => TcpStream::connect(address).await?,
                Endpoint::Name(host, port) => {
                    first_to_answer(lookup_host((&*host, port)).await, TcpStream::connect::<SocketAddr>).await?
                }
            };
            configure_stream(SockRef::from(&stream))?;
            Ok(Tcp(stream))
        })
    }

    fn let_others_run(&mut self, cx: &mut Context<'_>) {
        // The first poll of `yield_now` is always pending, and schedules the wake-up.
        let _ = pin!(yield_now()).poll(cx);
    }
}

/// A TCP connection. The driver adds TLS on top.
#[derive(Debug)]
pub struct Tcp(TcpStream);

impl net::Stream for Tcp {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        tokio_util::io::poll_read_buf(Pin::new(&mut self.0), cx, into)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, from)
    }

    fn prepare_clean_close(&mut self) {
        prepare_clean_close(SockRef::from(&self.0));
    }
}

/// The UDP socket for broker announcements.
#[derive(Debug)]
pub struct Udp(UdpSocket);

impl Udp {
    pub(crate) fn from_std(socket: std::net::UdpSocket) -> io::Result<Self> {
        UdpSocket::from_std(socket).map(Self)
    }
}

impl net::Socket for Udp {
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut buffer = ReadBuf::new(into);
        let from = ready!(self.0.poll_recv_from(cx, &mut buffer))?;
        Poll::Ready(Ok((buffer.filled().len(), from)))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, payload: &[u8], to: SocketAddr) -> Poll<io::Result<usize>> {
        self.0.poll_send_to(cx, payload, to)
    }
}

/// A resettable tokio timer.
#[derive(Debug, Default)]
pub struct Timer(Option<Pin<Box<Sleep>>>);

impl driver::Timer for Timer {
    fn set(&mut self, after: Duration) {
        let at = Instant::now() + after;
        match &mut self.0 {
            Some(sleep) => sleep.as_mut().reset(at),
            None => self.0 = Some(Box::pin(sleep_until(at))),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Ready(()), |sleep| sleep.as_mut().poll(cx))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test")]
mod tests {
    use std::future::poll_fn;

    use flota_core::driver::net::{Alarm as _, DialError, Net as _};

    use super::*;

    #[tokio::test]
    async fn an_alarm_is_never_early_and_moves_both_ways() {
        let (clock, mut alarm) = (Clock::new(), Alarm::new(Timer::default()));
        let mut poll_at = |cx: &mut Context<'_>, at| alarm.poll_at(cx, at, clock.now().mono);
        let now = clock.now().mono;
        let (soon, later) = (now + Duration::from_millis(20), now + Duration::from_millis(40));
        let far = now + Duration::from_secs(3600);
        for at in [far, soon, later] {
            assert!(poll_fn(|cx| Poll::Ready(poll_at(cx, at))).await.is_pending());
        }
        let patience = Duration::from_secs(20);
        tokio::time::timeout(patience, poll_fn(|cx| poll_at(cx, later))).await.unwrap();
        assert!(clock.now().mono >= later);
        // A past deadline is ready immediately, even if the timer was set for a later one.
        assert!(poll_fn(|cx| Poll::Ready(poll_at(cx, soon))).await.is_ready());
        let (past, future) = (clock.now().mono, clock.now().mono + patience);
        assert!(poll_fn(|cx| Poll::Ready(poll_at(cx, future))).await.is_pending());
        assert!(poll_fn(|cx| Poll::Ready(poll_at(cx, past))).await.is_ready());
    }

    #[tokio::test]
    async fn a_failed_lookup_is_distinguished_from_a_refused_connection() {
        let mut net = Tokio::new();
        let error = net.dial(&Endpoint::Name("no-such-host.invalid".into(), 1)).await.unwrap_err();
        assert!(matches!(error.get_ref().and_then(|e| e.downcast_ref()), Some(DialError::Unresolved(_))), "{error}");
        let error = net.dial(&Endpoint::Ip(([127, 0, 0, 1], 1).into())).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
