//! Whether a target is still its broker's primary, and whether its replicas have the copies.
//!
//! A primary does not know that one of its replicas has been promoted. It accepts writes until it is demoted, and then
//! discards them. It only knows that a replica has left, so a primary that has lost all its replicas gets no messages.

use core::time::Duration;

use super::Broker;
use crate::driver::admin::scope::{is_outage, refusal};
use crate::driver::admin::{parse, words};
use crate::driver::client::Error;
use crate::reply::Reply;

/// The time after a promotion by which a client has found the new primary and left the old one.
pub(super) const PROMOTION_NOTICE: Duration = Duration::from_millis(2_500);
/// The timeout of `WAIT`. It blocks the command connection, so it stays below the default `timing.response`.
const CONFIRM_MS: &str = "3000";
/// The time in which the replicas of a server without `INFO` are counted.
const COUNT_MS: &str = "250";

/// What a primary reports about its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Replicas {
    /// The replicas that confirm each copy.
    connected: u64,
    /// How often a replica has connected to this server process. `None` without `INFO`.
    joins: Option<u64>,
    /// Whether the server has been a primary of replicas, or a replica, within `repl-backlog-ttl`.
    has_backlog: bool,
}

impl Replicas {
    /// `known` is the previous result, which saves counting again on a server without `INFO`.
    pub(super) async fn of(broker: &Broker, known: Option<Self>) -> Result<Self, Error> {
        let Some(info) = broker.info_text(None).await? else {
            if let Some(known) = known {
                return Ok(known);
            }
            let connected = unless_refused(broker.read(words(["WAIT", "1000", COUNT_MS]), parse::number).await)?;
            return Ok(Self { connected: connected.unwrap_or(0), joins: None, has_backlog: true });
        };
        let number = |name| info_number(&info, name).unwrap_or(0);
        let (connected, has_backlog) = (number("connected_slaves:"), number("repl_backlog_active:") == 1);
        let mut joins = if has_backlog { number("sync_full:").saturating_add(number("sync_partial_ok:")) } else { 0 };
        if joins > connected {
            // A backup with `redis-cli --rdb` counts as a replica, but uses `SYNC` instead of `PSYNC`.
            let stats = broker.info_text(Some("commandstats")).await?.unwrap_or_default();
            joins = joins.saturating_sub(info_number(&stats, "cmdstat_sync:calls=").unwrap_or(0));
        }
        Ok(Self { connected, joins: Some(joins), has_backlog })
    }

    /// Whether a replica has left, and so may have been promoted.
    pub(super) fn has_lost_one(self) -> bool {
        self.joins.is_some_and(|joins| joins > self.connected)
    }

    pub(super) fn has_lost_all(self) -> bool {
        self.connected == 0 && self.has_lost_one()
    }

    /// Whether another server with the same store id can be this one's successor or predecessor, rather than a copied disk.
    pub(super) fn may_have_failed_over(self) -> bool {
        self.has_backlog
    }

    /// Waits until every replica has the client's writes to `broker`. Returns false if one does not confirm them in time.
    pub(super) async fn confirm(self, broker: &Broker) -> Result<bool, Error> {
        if self.connected == 0 {
            return Ok(true);
        }
        let wait = words(["WAIT", &alloc::format!("{}", self.connected), CONFIRM_MS]);
        Ok(broker.read(wait, parse::number).await? >= self.connected)
    }
}

impl Broker {
    /// A section of `INFO`, or the default ones. `None` if the server refuses the command.
    pub(super) async fn info_text(&self, section: Option<&str>) -> Result<Option<alloc::string::String>, Error> {
        let text = |reply: &Reply| reply.view().as_str().map(Into::into);
        unless_refused(self.read(words(["INFO"].into_iter().chain(section)), text).await)
    }
}

/// The number after `name` at the start of a line of `INFO`.
pub(super) fn info_number(info: &str, name: &str) -> Option<u64> {
    info.lines().find_map(|line| line.strip_prefix(name)?.split(',').next()?.parse().ok())
}

fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if refusal(&error).is_some() && !is_outage(&error) => Ok(None),
        other => other.map(Some),
    }
}
