//! Administrative connections to the announced server, one for each database and namespace.
//!
//! They are separate from the announcer's connection, so that counting never delays its `PING` and can continue after the
//! `down` announcement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flota_core::driver::on_stop::PRODUCERS_NOTICE;
use flota_core::driver::{Drained, Error, KeySpace};
use flota_core::key;
use flota_core::op::OpError;
use flota_core::reply::{ErrorClass, Info, Reply};
use flota_tokio::{BrokerInfo, BrokerUrl, Client, Command, Endpoint, Options, RosterEntry};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::contents::Contents;
use super::continuity::Continuity;
use super::role::Replica;
use super::roster::{self, Entries};
use crate::error::Failure;
use crate::fleet::{any_ready, why_unready};
use crate::output::{count, total, wall_ms};

/// How long an administrative call waits for a connection.
const CONNECT: Duration = Duration::from_secs(2);
/// The longest pause between attempts to connect.
const RECONNECT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Server {
    url: BrokerUrl,
    options: Options,
    /// The client for the database and namespace that the announcer was given.
    own: Client,
    others: Mutex<BTreeMap<KeySpace, Client>>,
    /// The roster entries from the last count.
    entries: watch::Sender<Entries>,
    continuity: Mutex<Continuity>,
    /// The roster entries for lost messages that have not been written yet.
    losses: watch::Sender<Entries>,
}

impl Server {
    /// `options` must have `url` as their only broker.
    pub(super) async fn connect(url: BrokerUrl, options: Options) -> Result<Self, Failure> {
        let own = connect_quietly(options.clone()).await?;
        let (others, continuity, entries, losses) = Default::default();
        Ok(Self { url, options, own, others, entries, continuity, losses })
    }

    pub(super) fn url(&self) -> &BrokerUrl {
        &self.url
    }

    pub(super) fn address(&self) -> &Endpoint {
        self.url.endpoint()
    }

    /// Waits until the server is reachable, or unreachable.
    pub(super) async fn until_ready(&self, is_ready: bool) -> Result<(), Error> {
        Ok(self.own.until(|fleet| any_ready(fleet) == is_ready).await?)
    }

    /// Asks the server on a new connection whether it is a replica.
    pub(super) async fn as_replica(&self) -> Option<Replica> {
        let client = connect_quietly(self.options.clone()).await.ok()?;
        let has_answered = |fleet: &[BrokerInfo]| fleet.iter().any(|server| server.ready || server.unready.is_some());
        timeout(CONNECT, client.until(has_answered)).await.ok()?.ok()?;
        Replica::of(&client.fleet())
    }

    /// Whether the server was a replica when it was last dialled.
    pub(super) fn is_replica(&self) -> bool {
        Replica::of(&self.own.fleet()).is_some()
    }

    /// Ends the drain of an earlier shutdown. Returns `false` if there was none.
    pub(super) async fn return_to_service(&self) -> Result<bool, Error> {
        self.own.admin().cancel_shutdown_drain(self.address()).await
    }

    /// The key spaces on the server, each with its database number.
    pub(super) async fn key_spaces(&self) -> Result<BTreeSet<KeySpace>, Error> {
        let mut spaces = self.own.admin().key_spaces(self.address()).await?;
        spaces.iter_mut().for_each(|space| space.database = space.database.or(Some(self.url.database())));
        // The server does not list the announcer's own key space if it was too full to accept the store id.
        Ok(spaces.into_iter().chain([self.own_key_space()]).collect())
    }

    pub(super) async fn count(&self) -> Result<Contents, Failure> {
        let fail = |error: Error| Failure::new("count", error.to_string());
        let spaces = self.key_spaces().await.map_err(fail)?;
        self.others.lock().await.retain(|space, _| spaces.contains(space));
        let (mut contents, mut entries, counted_ms) = (Contents::new(), Entries::new(), wall_ms());
        for space in spaces {
            let client = self.client_in(space.clone()).await?;
            let admin = client.admin();
            match admin.broker_contents(self.address()).await {
                Ok(found) => {
                    contents.add_preview(&found, &admin.take_coverage());
                    // Discovered brokers always use database 0.
                    if space.database == Some(0) {
                        let entry = roster_entry(&client, &found.contents, counted_ms).await;
                        entries.extend(entry.map(|entry| (space.namespace, entry)));
                    }
                }
                Err(error) if is_denied(&error) => contents.add_denied(&space),
                Err(error) => return Err(fail(error)),
            }
        }
        self.check_continuity(&contents, &entries).await;
        self.entries.send_replace(entries);
        Ok(contents)
    }

    /// Waits until the server is reachable as a primary.
    pub(super) async fn until_primary(&self) -> Result<(), Error> {
        self.own.until(|fleet| any_ready(fleet) || Replica::of(fleet).is_some()).await?;
        if self.is_replica() {
            *self.continuity.lock().await = Continuity::default();
        }
        self.until_ready(true).await
    }

    /// A replica takes its primary's data, which is no loss beyond the one that its demotion reports.
    async fn check_continuity(&self, contents: &Contents, entries: &Entries) {
        let mut continuity = self.continuity.lock().await;
        let loss = continuity.check(&self.own, contents.messages(), entries).await;
        if self.info("replication").await.is_some_and(|info| Info::of(&info).is_some_and(Info::is_replica)) {
            *continuity = Continuity::default();
            return;
        }
        if loss.messages > 0 {
            tracing::error!(
                code = "messages_lost",
                "{} has lost its data or gone back to a snapshot, and about {} with it; send them again",
                self.address(),
                count(loss.messages, "unprocessed message")
            );
        }
        self.losses.send_modify(|losses| losses.extend(loss.records));
    }

    /// The number of keys in all databases. `None` if `INFO` is denied.
    pub(super) async fn keys(&self) -> Option<u32> {
        let info = self.info("keyspace").await?;
        Some(total(Info::of(&info)?.databases().map(|(_, keys)| keys)).try_into().unwrap_or(u32::MAX))
    }

    /// A section of `INFO`, if the server is available and allows the command.
    pub(super) async fn info(&self, section: &'static str) -> Option<Reply> {
        let server = self.own.fleet().first()?.id;
        self.own.command(server, Command::Raw(["INFO".into(), section.into()].into())).await.ok()
    }

    pub(super) fn roster_entries(&self) -> watch::Receiver<Entries> {
        self.entries.subscribe()
    }

    /// The receiver takes out the entries that it writes.
    pub(super) fn losses(&self) -> watch::Sender<Entries> {
        self.losses.clone()
    }

    /// Why the server cannot be used.
    pub(super) fn why_unavailable(&self) -> String {
        let fleet = self.own.fleet();
        let why = fleet.iter().find(|broker| !broker.ready).map(|broker| format!(" ({})", why_unready(broker)));
        format!("the server is unavailable{}", why.unwrap_or_default())
    }

    fn own_key_space(&self) -> KeySpace {
        let mut space = KeySpace::default();
        (space.database, space.namespace) = (Some(self.url.database()), self.own.namespace().map(String::from));
        space
    }

    async fn client_in(&self, space: KeySpace) -> Result<Client, Failure> {
        if space == self.own_key_space() {
            return Ok(self.own.clone());
        }
        let mut others = self.others.lock().await;
        if let Some(client) = others.get(&space) {
            return Ok(client.clone());
        }
        let client = connect_quietly(self.options.clone().key_space(&space)).await?;
        others.insert(space, client.clone());
        Ok(client)
    }
}

/// The entry for the namespace of `client`. `None` if the server is a replica, or has no store id there.
async fn roster_entry(client: &Client, contents: &Drained, counted_ms: u64) -> Option<RosterEntry> {
    let server = client.fleet().first()?.clone();
    // `REPLICAOF` leaves this connection open, and the entry now belongs to the new primary.
    let role = client.command(server.id, Command::Raw(["INFO".into(), "replication".into()].into())).await;
    if role.is_ok_and(|info| Info::of(&info).is_some_and(Info::is_replica)) {
        return None;
    }
    let store = client.command(server.id, Command::ReadStore).await.ok()?;
    let entry = RosterEntry::new(store.view().as_str()?, server.address, counted_ms);
    let mark = client.command(server.id, Command::Raw(["GET".into(), key::DRAINING.into()].into())).await.ok()?;
    let marked_ms = mark.view().as_str().and_then(|ms| ms.parse::<u64>().ok());
    let is_quiet = marked_ms.is_some_and(|ms| Duration::from_millis(counted_ms.saturating_sub(ms)) >= PRODUCERS_NOTICE);
    Some(roster::with_contents(entry, contents, is_quiet))
}

/// Whether the server refused a command because of the user's permissions.
pub(super) fn is_denied(error: &Error) -> bool {
    let Error::Op(OpError::Refused(refused)) = error else { return false };
    matches!(refused.error.class(), ErrorClass::NoPerm | ErrorClass::UnknownCommand)
}

/// Starts a client without logs and metrics, because the announcer's own client already reports the same outages.
pub(super) async fn connect_quietly(mut options: Options) -> Result<Client, Failure> {
    let timing = &mut options.config_mut().timing;
    (timing.send_init, timing.backoff_cap) = (CONNECT, RECONNECT.max(timing.backoff_base));
    Ok(flota_tokio::connect_with(options.tracing(false).metrics(false)).await?)
}
