//! Chooses between a server's plaintext and TLS listeners.

use crate::announce::Transport;
use crate::command::Command;
use crate::options::AnnouncePort;
use crate::reply::{Reply, View};

/// A port and its transport marker.
pub(super) type Listener = (u16, Transport);

#[derive(Debug)]
pub(super) struct Listeners {
    rule: AnnouncePort,
    configured: Listener,
    /// Whether the configured port is one of the server's own; unknown before the first reply.
    is_own_port: Option<bool>,
    /// The server has refused the query on this connection.
    is_refused: bool,
}

impl Listeners {
    pub(super) fn new(rule: AnnouncePort, configured: Listener) -> Self {
        Self { rule, configured, is_own_port: None, is_refused: false }
    }

    pub(super) fn is_fixed(&self) -> bool {
        self.rule == AnnouncePort::Fixed
    }

    pub(super) fn on_connected(&mut self) {
        self.is_refused = false;
    }

    /// The query for the server's ports, if its reply can change the choice. Redis 6.2 takes only one pattern.
    pub(super) fn query(&self) -> Option<Command> {
        let is_useful = !self.is_fixed() && !self.is_refused && self.is_own_port != Some(false);
        is_useful.then(|| Command::Raw(["CONFIG".into(), "GET".into(), "*port".into()].into()))
    }

    /// The listener to advertise, or why there is none. `None` leaves the previous choice.
    pub(super) fn choose(&mut self, reply: &Reply) -> Option<Result<Listener, &'static str>> {
        let setting = |name: &[u8]| reply.view().value_of(name).and_then(View::as_str)?.parse::<u16>().ok();
        let Some(port) = setting(b"port") else {
            self.is_refused = true;
            return None;
        };
        let open = |port: u16, transport| (port != 0).then_some((port, transport));
        let (plain, tls) = (open(port, Transport::Plain), open(setting(b"tls-port").unwrap_or(0), Transport::Tls));
        let is_configured = |listener: &Listener| listener.0 == self.configured.0;
        let configured = tls.filter(is_configured).or(plain.filter(is_configured).map(|_| self.configured));
        if !*self.is_own_port.get_or_insert(configured.is_some()) {
            return None;
        }
        const NEITHER: &str = "the server has no TCP listener (port and tls-port are 0)";
        Some(match self.rule {
            AnnouncePort::Fixed => Ok(self.configured),
            AnnouncePort::Configured => configured.or(plain).or(tls).ok_or(NEITHER),
            AnnouncePort::Any => plain.or(tls).ok_or(NEITHER),
            AnnouncePort::Plain => plain.ok_or("the server has no plaintext listener (port is 0)"),
            AnnouncePort::Tls => tls.ok_or("the server has no TLS listener (tls-port is 0)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::AnnouncePort::{Any, Configured, Plain, Tls};
    use super::*;
    use crate::reply::ReplyBuilder;

    const PLAIN: Listener = (6379, Transport::Plain);
    const TLS: Listener = (6380, Transport::Tls);

    fn ports(port: u16, tls_port: u16) -> Reply {
        let mut reply = ReplyBuilder::new();
        reply.map(2).bulk(b"tls-port").bulk(tls_port.to_string().as_bytes());
        reply.bulk(b"port").bulk(port.to_string().as_bytes());
        reply.finish()
    }

    #[test]
    fn the_choice_follows_the_open_listeners() {
        for (rule, with_both, plain_only, tls_only) in [
            (Any, PLAIN, Some(PLAIN), Some(TLS)),
            (Configured, TLS, Some(PLAIN), Some(TLS)),
            (Plain, PLAIN, Some(PLAIN), None),
            (Tls, TLS, None, Some(TLS)),
        ] {
            let mut listeners = Listeners::new(rule, (6380, Transport::Plain));
            let mut choose = |port, tls_port| listeners.choose(&ports(port, tls_port)).unwrap().ok();
            let chosen = [choose(6379, 6380), choose(6379, 0), choose(0, 6380), choose(0, 0)];
            assert_eq!(chosen, [Some(with_both), plain_only, tls_only, None], "{rule:?}");
        }
    }

    #[test]
    fn a_mapped_port_is_advertised_as_configured() {
        let mut listeners = Listeners::new(Any, (31_000, Transport::Plain));
        assert_eq!(listeners.choose(&ports(6379, 0)), None);
        assert!(listeners.query().is_none());
    }

    #[test]
    fn a_refused_query_is_not_repeated_on_that_connection() {
        let mut listeners = Listeners::new(Tls, PLAIN);
        let mut refusal = ReplyBuilder::new();
        refusal.error("NOPERM no permissions to run the 'config|get' command");
        assert_eq!(listeners.choose(&refusal.finish()), None);
        assert!(listeners.query().is_none());
        listeners.on_connected();
        assert!(listeners.query().is_some());
    }
}
