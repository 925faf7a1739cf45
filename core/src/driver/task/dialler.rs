//! Starts connections: the runtime's dial, plus TLS for the brokers that use it.

use alloc::boxed::Box;

use super::conn::Conn;
use super::conns::Conns;
use crate::config::{ConfigError, Endpoint};
use crate::driver::client::Client;
use crate::driver::net::Net;
use crate::driver::tls::Connector;
use crate::engine::Engine;
use crate::id::ConnId;
use crate::options::{Connection, Options};
use crate::output::Closed;
use crate::time::Now;

pub(super) struct Dialler<N: Net> {
    pub(crate) net: N,
    tls: Option<Box<(Connection, Connector)>>,
}

/// One dial. `address` is connected to; `broker`, the configured name if there is one, decides TLS and the server name.
pub(crate) struct Target<'a> {
    pub(crate) conn: ConnId,
    pub(crate) address: &'a Endpoint,
    pub(crate) broker: &'a Endpoint,
}

impl<N: Net> Dialler<N> {
    /// Loads the TLS files, if any broker uses TLS.
    pub(crate) fn new(net: N, options: &Options, client: &Client) -> Result<Self, ConfigError> {
        let settings = &options.settings().connection;
        let connector = settings
            .uses_any_tls()
            .then(|| Connector::new(&settings.tls, client.certificates().clone()))
            .transpose()?;
        Ok(Self { net, tls: connector.map(|connector| Box::new((settings.clone(), connector))) })
    }

    pub(crate) fn dial(&mut self, target: &Target<'_>, conns: &mut Conns<N>, engine: &mut Engine, now: Now) {
        let session = match self.tls.as_deref_mut() {
            Some((settings, connector)) if settings.uses_tls(target.broker) => {
                connector.session(target.broker, target.address).map(Some)
            }
            _ => Ok(None),
        };
        match session {
            Ok(session) => conns.insert(Conn::new(target.conn, self.net.dial(target.address), session)),
            Err(error) => engine.handle_closed(now, target.conn, Closed::from(&error)),
        }
    }

    /// Passes the TLS layer's warnings to the engine.
    pub(crate) fn report(&mut self, engine: &mut Engine) {
        if let Some((_, connector)) = self.tls.as_deref_mut() {
            while let Some(diagnostic) = connector.poll_diagnostic() {
                engine.report(diagnostic);
            }
        }
    }
}
