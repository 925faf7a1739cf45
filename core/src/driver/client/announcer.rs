//! Controls a client that announces a broker.

use core::net::SocketAddr;

use super::{Client, Stopped};
use crate::driver::message::ToDriver;

impl Client {
    /// Replaces the destinations of announcements, which start as [`Announce::to`](crate::config::Announce::to). The
    /// list may be empty, may mix IPv4 and IPv6, and duplicates count once.
    ///
    /// If the broker is being announced, each new destination gets an `up` immediately. A removed destination gets no
    /// `down`, so a listener there expires the broker. A client that does not announce ignores the call.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub fn set_announce_destinations(&self, to: impl IntoIterator<Item = SocketAddr>) -> Result<(), Stopped> {
        self.inbox().push(ToDriver::AnnounceTo(to.into_iter().collect())).map_err(|_| Stopped)
    }
}
