//! Whether a server is still its broker's primary, and whether its replicas have the drain's writes.
//!
//! A primary does not know that one of its replicas has been promoted. It accepts writes until it is demoted, and then
//! discards them. It only knows that a replica has left, so a primary that has lost all its replicas gets no messages.

use alloc::string::{String, ToString};
use core::time::Duration;

use super::{Broker, Drain};
use crate::driver::admin::scope::unless_refused;
use crate::driver::admin::{parse, words};
use crate::driver::client::Error;
use crate::name::fnv1a;
use crate::reply::{Info, Reply};

/// The time after a promotion by which a client has found the new primary and left the old one.
pub(in crate::driver::admin) const PROMOTION_NOTICE_MS: u64 = 2_500;
/// The timeout of `WAIT`. It blocks the command connection, so it stays below the default `timing.response`.
const CONFIRM_MS: &str = "3000";
/// The time in which the replicas of a server without `INFO` are counted.
const COUNT_MS: &str = "250";

/// What a primary reports about its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::driver::admin) struct Replicas {
    /// The replicas that confirm each copy.
    connected: u64,
    /// How often a replica has connected to this server process. `None` without `INFO`.
    joins: Option<u64>,
    /// Whether the server has been a primary of replicas, or a replica, within `repl-backlog-ttl`.
    has_backlog: bool,
    /// Hashes of `master_replid` and `master_replid2`: a promoted replica keeps its primary's first id as its second.
    ids: [Option<u64>; 2],
}

impl Replicas {
    /// `known` is the previous result, which saves counting again on a server without `INFO`.
    pub(in crate::driver::admin) async fn of(broker: &Broker, known: Option<Self>) -> Result<Self, Error> {
        Self::from_info(broker, broker.info_text(None).await?.as_deref(), known).await
    }

    pub(super) async fn from_info(broker: &Broker, info: Option<&str>, known: Option<Self>) -> Result<Self, Error> {
        let Some(info) = info else {
            if let Some(known) = known {
                return Ok(known);
            }
            let connected = unless_refused(broker.read(words(["WAIT", "1000", COUNT_MS]), parse::number).await)?;
            return Ok(Self { connected: connected.unwrap_or(0), joins: None, has_backlog: true, ids: [None; 2] });
        };
        let info = Info::new(info);
        let number = |name| info.number(name).unwrap_or(0);
        let connected = Info::count_replicas(info.fields()).unwrap_or(0);
        let has_backlog = number("repl_backlog_active") == 1;
        // `CONFIG RESETSTAT` clears these counters. But a server without a predecessor has a backlog only for a replica.
        let syncs = number("sync_full").saturating_add(number("sync_partial_ok"));
        let least = u64::from(info.number("master_replid2") == Some(0));
        let mut joins = if has_backlog { syncs.max(least) } else { 0 };
        if joins > connected {
            // A backup with `redis-cli --rdb` counts as a full sync, but uses `SYNC` instead of `PSYNC`.
            let stats = broker.info_text(Some("commandstats")).await?.unwrap_or_default();
            let backups = Info::new(&stats).field("cmdstat_sync").and_then(|it| Info::part(it, "calls")?.parse().ok());
            joins = joins.saturating_sub(backups.unwrap_or(0));
        }
        let id = |name| info.field(name).map(|id| fnv1a(id.as_bytes()));
        Ok(Self { connected, joins: Some(joins), has_backlog, ids: ["master_replid", "master_replid2"].map(id) })
    }

    /// Whether a replica has left, and so may have been promoted.
    fn has_lost_one(self) -> bool {
        self.joins.is_some_and(|joins| joins > self.connected)
    }

    /// Whether a replica may have been promoted a moment ago, so that only the appearance of the new primary would show it.
    pub(super) fn needs_watching(self) -> bool {
        self.has_backlog && !self.has_lost_all()
    }

    pub(in crate::driver::admin) fn has_lost_all(self) -> bool {
        self.connected == 0 && self.has_lost_one()
    }

    /// Whether `other` may have replaced this server. Store ids differ if no client had used the broker before the promotion.
    pub(super) fn may_be_replaced_by(self, other: Self, has_same_store: bool) -> bool {
        let is_named = self.ids[0].is_some() && self.ids[0] == other.ids[1];
        // Without a backlog, a server with the same store id is a copied disk.
        (is_named && self.has_lost_one()) || (has_same_store && self.has_backlog)
    }

    /// Whether the server is known to take part in replication.
    pub(super) fn is_replicated(self) -> bool {
        self.has_backlog && self.joins.is_some()
    }

    /// Waits until every replica has the client's writes to `broker`. Returns false if one does not confirm them in time.
    pub(super) async fn confirm(self, broker: &Broker) -> Result<bool, Error> {
        let is_confirmed = self.wait(broker).await?;
        if !is_confirmed || !self.is_replicated() {
            return Ok(is_confirmed);
        }
        // A replica that has joined since the count can be promoted too, so it must still be there and confirm.
        let now = Self::of(broker, Some(self)).await?;
        let joined = now.joins.zip(self.joins).map_or(0, |(now, before)| now.saturating_sub(before));
        Ok(joined == 0 || (now.connected >= self.connected.saturating_add(joined) && now.wait(broker).await?))
    }

    async fn wait(self, broker: &Broker) -> Result<bool, Error> {
        if self.connected == 0 {
            return Ok(true);
        }
        let wait = words(["WAIT", &self.connected.to_string(), CONFIRM_MS]);
        Ok(broker.read(wait, parse::number).await? >= self.connected)
    }
}

impl Drain {
    /// Waits until the replicas of the empty `source` are empty too, or until the promotion of one would be visible.
    pub(super) async fn await_source_replicas(&self, source: &Broker) -> Result<(), Error> {
        let replicas = Replicas::of(source, Some(Replicas::default())).await?;
        if unless_refused(replicas.confirm(source).await)? != Some(true) || replicas.has_lost_one() {
            self.admin.wait(Duration::from_millis(PROMOTION_NOTICE_MS), |_| false).await?;
        }
        Ok(())
    }
}

impl Broker {
    /// A section of `INFO`, or the default ones. `None` if the server refuses the command.
    pub(super) async fn info_text(&self, section: Option<&str>) -> Result<Option<String>, Error> {
        let text = |reply: &Reply| reply.view().as_str().map(Into::into);
        unless_refused(self.read(words(["INFO"].into_iter().chain(section)), text).await)
    }
}
