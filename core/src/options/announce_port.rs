//! The setting that chooses between a server's plaintext and TLS ports.

use super::Options;

/// Which port an announcer advertises; see [`Options::announce_port`].
///
/// Except with `Fixed`, the announcer reads the server's `port` and `tls-port` before each announcement. It advertises
/// the configured port unchanged if the server forbids `CONFIG GET`, or if that port was neither of the two at first
/// contact, as behind port mapping or a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnnouncePort {
    /// Always the port of [`Announce::advertise`](crate::config::Announce::advertise).
    #[default]
    Fixed,
    /// That port while the server listens on it, otherwise the server's other port.
    Configured,
    /// The plaintext port, or the TLS port if plaintext is off.
    Any,
    /// The plaintext port. Nothing is announced while it is off.
    Plain,
    /// The TLS port. Nothing is announced while it is off.
    Tls,
}

impl Options {
    /// Sets which of the server's ports an announcer advertises. The default is [`AnnouncePort::Fixed`].
    pub fn announce_port(mut self, port: AnnouncePort) -> Self {
        self.settings_mut().announce_port = port;
        self
    }
}
