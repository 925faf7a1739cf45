//! Two restricted servers, and clients that check their own diagnostics when they close.

use std::collections::HashSet;
use std::io::Read;
use std::net::TcpStream;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use flota_tokio::config::Credentials;
use flota_tokio::diagnostic::Level;
use flota_tokio::{Client, Config, Diagnostics};

use crate::support::versions::Version;
use crate::support::{PATIENCE, Redis, client_with, within};

/// How the servers are restricted. The default is not at all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Restriction {
    /// The ACL rules of the clients' user.
    acl: Option<&'static str>,
    /// Commands that are renamed away.
    removed: &'static [&'static str],
    has_idle_timeout: bool,
}

impl Restriction {
    pub(crate) fn acl(rules: &'static str) -> Self {
        Self { acl: Some(rules), ..Self::default() }
    }

    pub(crate) fn without(self, commands: &'static [&'static str]) -> Self {
        Self { removed: commands, ..self }
    }

    /// Two seconds, which leaves a busy machine time to ping. The simulator's tests use one second.
    pub(crate) fn with_idle_timeout(self) -> Self {
        Self { has_idle_timeout: true, ..self }
    }
}

pub(crate) struct Fleet {
    pub(crate) servers: Vec<Redis>,
    restriction: Restriction,
}

impl Fleet {
    pub(crate) fn start(version: &Version, restriction: Restriction) -> Self {
        let mut options = vec!["--notify-keyspace-events", "Ex"];
        options.extend(restriction.removed.iter().flat_map(|command| ["--rename-command", command, ""]));
        if restriction.has_idle_timeout {
            options.extend(["--timeout", "2"]);
        }
        let servers = vec![Redis::of(&version.program, &options), Redis::of(&version.program, &options)];
        if let Some(rules) = restriction.acl {
            let command: Vec<&str> =
                "ACL SETUSER flota on >secret".split(' ').chain(rules.split_whitespace()).collect();
            servers.iter().for_each(|server| assert_eq!(server.ask(&command), ["OK"]));
        }
        Self { servers, restriction }
    }

    pub(crate) fn config(&self) -> Config {
        let mut config = Config::brokers(self.servers.iter().map(|server| server.address.to_string())).unwrap();
        let credentials = |_| Arc::new(Credentials { user: "flota".into(), password: "secret".into() });
        config.credentials = self.restriction.acl.map(credentials);
        config
    }

    /// A client that has learned the idle timeout, if there is one. It must not lose another connection.
    pub(crate) async fn client(&self) -> Checked {
        let mut client = self.client_with(self.config()).await;
        while client.reconnects > 0 {
            let diagnostic = within(client.diagnostics.next()).await.unwrap();
            client.reconnects -= usize::from(diagnostic.code() == "idle_timeout");
        }
        client
    }

    pub(crate) async fn client_with(&self, config: Config) -> Checked {
        let client = client_with(config).await;
        // A client learns of an idle timeout by losing one connection to each server.
        let reconnects = if self.restriction.has_idle_timeout { self.servers.len() } else { 0 };
        Checked { diagnostics: client.diagnostics(), client, reconnects }
    }

    /// Where servers have an idle timeout, waits until each has closed a connection that was idle from now on.
    pub(crate) async fn idle(&self) {
        if !self.restriction.has_idle_timeout {
            return;
        }
        let idle: Vec<_> = self.servers.iter().map(|server| TcpStream::connect(server.address).unwrap()).collect();
        let closed = tokio::task::spawn_blocking(move || {
            for mut stream in idle {
                stream.set_read_timeout(Some(PATIENCE)).unwrap();
                assert_eq!(stream.read(&mut [0]).unwrap(), 0);
            }
        });
        closed.await.unwrap();
    }

    /// The sum of a command's integer replies.
    pub(crate) fn total(&self, command: &[&str]) -> u64 {
        self.servers.iter().map(|server| server.count(command)).sum()
    }
}

pub(crate) struct Checked {
    client: Client,
    diagnostics: Diagnostics,
    reconnects: usize,
}

impl Checked {
    /// Closes the client, and asserts that it finished its work, kept its connections and gave only the expected warnings.
    pub(crate) async fn close(mut self, expected: &[&str]) {
        assert_eq!(within(self.client.close(Duration::from_secs(10))).await.unwrap().failed, 0);
        let (mut seen, mut slow) = (Vec::new(), HashSet::new());
        while let Some(diagnostic) = within(self.diagnostics.next()).await {
            // The test servers have no persistence.
            let is_expected = diagnostic.code() == "risky_setting" || expected.contains(&diagnostic.code());
            // On a busy machine, a server can really be slow, and then recover.
            let broker = diagnostic.broker().map(|broker| broker.to_string());
            let is_load = match diagnostic.code() {
                "broker_slow" => {
                    slow.insert(broker);
                    !flota_test_support::checks_timing()
                }
                "broker_fast_again" => slow.remove(&broker),
                _ => false,
            };
            assert!(diagnostic.level() < Level::Warn || is_expected || is_load, "{diagnostic:?}");
            seen.push(format!("{} {diagnostic}", diagnostic.code()));
        }
        let lost = seen.iter().filter(|line| line.starts_with("broker_unready")).count();
        assert!(lost <= self.reconnects, "{seen:#?}");
    }
}

impl Deref for Checked {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}
