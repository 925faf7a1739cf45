//! Client startup, shared by all runtimes: validation, the announcement socket, randomness and the driver.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::future::{Future, poll_fn};
use core::net::SocketAddr;
use core::task::Poll;
use std::io;
use std::net::UdpSocket;

use super::client::Client;
use super::net::{DialError, Net};
use super::sockets::{Announcements, BindError, SpareSockets, out_of_descriptors, shortage};
use super::task::turn::Driver;
use crate::config::{Config, ConfigError};
use crate::engine::Incarnation;
use crate::name::INCARNATION_TAG;
use crate::options::Options;
use crate::rng::Seed;

/// Validates the configuration, binds the announcement socket, and creates a driver and its client.
///
/// `take` converts the bound, non-blocking UDP socket to the runtime's socket type. The caller must spawn the driver.
///
/// # Errors
///
/// [`ConnectError`] if the configuration is invalid, the socket cannot be bound, or no random numbers are available.
pub fn connect<N: Net>(
    config: Config,
    net: N,
    alarm: N::Alarm,
    take: impl FnOnce(UdpSocket) -> io::Result<N::Socket>,
) -> Result<(Driver<N>, Client), ConnectError> {
    connect_with(config, net, alarm, take)
}

/// Like [`connect`], but accepts [`Options`] as well as a [`Config`].
///
/// # Errors
///
/// As for [`connect`].
pub fn connect_with<N: Net>(
    options: impl Into<Options>,
    net: N,
    alarm: N::Alarm,
    take: impl FnOnce(UdpSocket) -> io::Result<N::Socket>,
) -> Result<(Driver<N>, Client), ConnectError> {
    let options = options.into();
    let config = options.config();
    options.validate().map_err(ConnectError::Config)?;
    let (socket, gauge, spare) = match Announcements::bind(config).map_err(ConnectError::Bind)? {
        Some(Announcements { socket, gauge }) => {
            let address = socket.local_addr().unwrap_or_else(|_| ([0, 0, 0, 0], 0).into());
            let socket = take(socket).map_err(|error| ConnectError::Bind(BindError { address, error }))?;
            (Some(socket), Some(gauge), config.announce.as_ref().map(|announce| SpareSockets::new(announce, address)))
        }
        None => (None, None, None),
    };
    let (mut driver, client) =
        Driver::with_options(options, net, socket, gauge, alarm, identity()?).map_err(ConnectError::Config)?;
    driver.set_spare_sockets(spare);
    Ok((driver, client))
}

/// Generates an incarnation id, unique to this start of the process, and a random seed. Both come from the operating
/// system's random number generator, except for the id's top 16 bits, which are fixed.
///
/// # Errors
///
/// [`ConnectError::Random`] if the generator fails.
pub fn identity() -> Result<(Incarnation, Seed), ConnectError> {
    Ok((Incarnation(INCARNATION_TAG << 48 | u64::from_le_bytes(random()?) >> 16), Seed(random()?)))
}

fn random<const N: usize>() -> Result<[u8; N], ConnectError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| ConnectError::Random(alloc::format!("{error}")))?;
    Ok(bytes)
}

/// Dials all of a host's addresses concurrently and returns the first connection that succeeds. If they were tried in
/// sequence, one unresponsive address would use up the connect timeout.
///
/// # Errors
///
/// [`DialError::Unresolved`] if the lookup failed or returned no address. Otherwise, the error of the last dial to
/// fail. A lack of file descriptors takes precedence over both.
pub async fn first_to_answer<S, D: Future<Output = io::Result<S>>>(
    resolved: io::Result<impl IntoIterator<Item = SocketAddr>>,
    dial: impl Fn(SocketAddr) -> D,
) -> io::Result<S> {
    let addresses = resolved
        .map_err(|error| shortage().unwrap_or_else(|| DialError::Unresolved(alloc::format!("{error}")).into()))?;
    let mut dials: Vec<_> = addresses.into_iter().map(|address| Box::pin(dial(address))).collect();
    let mut last = None;
    poll_fn(|cx| {
        let mut index = 0;
        while let Some(dial) = dials.get_mut(index) {
            match dial.as_mut().poll(cx) {
                Poll::Pending => index += 1,
                Poll::Ready(Ok(stream)) => return Poll::Ready(Ok(stream)),
                Poll::Ready(Err(error)) => {
                    // An address that could not be dialled may be the one that the server listens on.
                    last = last.take().filter(|last| out_of_descriptors(last).is_some()).or(Some(error));
                    drop(dials.remove(index));
                }
            }
        }
        if !dials.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(Err(last
            .take()
            .unwrap_or_else(|| DialError::Unresolved("the lookup returned no addresses".into()).into())))
    })
    .await
}

/// The reason why a client could not be created.
#[derive(Debug)]
pub enum ConnectError {
    /// The configuration is invalid.
    Config(ConfigError),
    /// The announcement socket could not be bound.
    Bind(BindError),
    /// The operating system's random number generator failed with this message.
    Random(alloc::string::String),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::Bind(error) => error.fmt(f),
            Self::Random(error) => {
                write!(f, "cannot get a random seed from the operating system: {error}; check /dev/urandom")
            }
        }
    }
}

impl core::error::Error for ConnectError {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Config(error) => Some(error),
            Self::Bind(error) => Some(error),
            Self::Random(_) => None,
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use core::future::{pending, ready};
    use core::pin::pin;
    use core::task::{Context, Waker};

    /// The address that answered, of those whose port is even. Nobody is behind port 1, the others refuse.
    fn answered(ports: &[u16]) -> Poll<io::Result<u16>> {
        let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port)));
        let dial = |address: SocketAddr| async move {
            match address.port() {
                1 => pending().await,
                5_555 => Err(io::Error::from_raw_os_error(24)),
                port if port % 2 == 0 => ready(Ok(port)).await,
                _ => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        };
        pin!(first_to_answer(Ok(addresses), dial)).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_silent_address_does_not_delay_the_other_addresses_of_a_name() {
        assert!(matches!(answered(&[1, 3, 4, 6]), Poll::Ready(Ok(4))));
        assert!(answered(&[1, 3]).is_pending());
    }

    #[test]
    #[cfg(unix)]
    fn a_refused_address_does_not_hide_a_lack_of_descriptors() {
        assert!(matches!(answered(&[3, 5_555, 5]), Poll::Ready(Err(error)) if out_of_descriptors(&error).is_some()));
    }

    #[test]
    fn a_name_whose_addresses_all_refuse_is_refused() {
        let kind = |ports| match answered(ports) {
            Poll::Ready(Err(error)) => error.kind(),
            other => panic!("{other:?}"),
        };
        assert_eq!(kind(&[3, 5]), io::ErrorKind::ConnectionRefused);
        assert_ne!(kind(&[]), io::ErrorKind::ConnectionRefused);
    }
}
