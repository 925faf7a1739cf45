//! Encodes the datagrams of an [`Announce`] configuration.

use alloc::vec::Vec;
use core::net::SocketAddr;

use super::{Announce, Endpoint};
use crate::announce::{Address, Announcement, EncodeError, Guid, Host, Interval, Status};

impl Announce {
    /// Checks that both the `up` and the `down` datagram can be encoded.
    pub(super) fn check(&self) -> Result<(), EncodeError> {
        let guid = Guid::from_bytes([0; 16]);
        self.datagram(guid, self.up())?;
        self.datagram(guid, Status::Down)?;
        Ok(())
    }

    /// The status of an `up` datagram.
    pub(crate) fn up(&self) -> Status {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        Status::Up { interval: Interval::from_millis(interval_ms), transport: self.transport }
    }

    pub(crate) fn datagram(&self, guid: Guid, status: Status) -> Result<Vec<u8>, EncodeError> {
        let (host, port) = match &self.advertise {
            Endpoint::Ip(SocketAddr::V4(at)) => (Host::V4(*at.ip()), at.port()),
            Endpoint::Ip(SocketAddr::V6(at)) => (Host::V6(*at.ip()), at.port()),
            Endpoint::Name(name, port) => (Host::Name(name), *port),
        };
        let port = port.try_into().map_err(|_| EncodeError::BadHost)?;
        let mut text = Vec::new();
        Announcement { name: &self.name, guid, address: Address { host, port }, status }.encode(&mut text)?;
        Ok(text)
    }
}
