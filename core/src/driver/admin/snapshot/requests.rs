//! Reads the requests that wait for a server.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::reader::Reader;
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::scope::unless_refused;
use crate::driver::admin::{parse, words};
use crate::driver::client::Error;
use crate::key::Key;
use crate::reply::Reply;
use crate::script::Lua;

/// The most request lists that are read on one broker. A service has up to three.
const MAX_LISTS: usize = 600;
const IN_FLIGHT: usize = 16;

/// The waiting requests of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::driver::admin) struct Requests {
    pub(in crate::driver::admin) waiting: u64,
    pub(in crate::driver::admin) oldest_ms: u64,
    /// Whether a Flota server polls a broker that has some of the requests.
    pub(in crate::driver::admin) is_served: bool,
}

/// Sums the requests of all lists and brokers, by service.
pub(super) fn merge(parts: impl Iterator<Item = (String, Requests)>) -> BTreeMap<String, Requests> {
    let mut services: BTreeMap<String, Requests> = BTreeMap::new();
    for (name, part) in parts.filter(|(_, part)| part.waiting > 0) {
        let sum = services.entry(name).or_default();
        sum.waiting = sum.waiting.saturating_add(part.waiting);
        sum.oldest_ms = sum.oldest_ms.max(part.oldest_ms);
        sum.is_served |= part.is_served;
    }
    services
}

impl Reader {
    /// `lists` are the keys of all lists that start with `req:`.
    pub(super) async fn requests(&self, lists: &BTreeSet<String>) -> Result<Vec<(String, Requests)>, Error> {
        let lists = lists.iter().filter(|key| !key.contains(":hold:")).filter_map(|key| {
            let (service, minute) = key.strip_prefix("req:")?.rsplit_once(':')?;
            Some(self.request_list(key, service, minute.parse().ok()?))
        });
        Ok(try_all(lists.take(MAX_LISTS).collect(), IN_FLIGHT).await?.into_iter().flatten().collect())
    }

    async fn request_list(&self, key: &str, service: &str, minute: u64) -> Result<Option<(String, Requests)>, Error> {
        let (broker, now_ms) = (self.broker(), self.now_ms());
        // Another application's lists can have such names too.
        if minute.abs_diff(now_ms / 60_000) > 60 {
            return Ok(None);
        }
        let head = |reply: &Reply| {
            let mut parts = reply.view().items()?;
            Some((parse::unsigned(parts.next()?)?, parts.next().and_then(|date| date.as_str()?.parse().ok())))
        };
        let script = Lua::Requests.call(&[Key::from(key)], None);
        let (waiting, date) = match unless_refused(broker.read(script, head).await)? {
            Some(head) => head,
            None => (broker.size("LLEN", key).await?, None),
        };
        let oldest_ms = now_ms.saturating_sub(date.unwrap_or((minute + 1) * 60_000));
        let (holders, now) = (format!("req:{service}:holders"), now_ms.to_string());
        let live = words(["ZRANGEBYSCORE", &holders, &now, "+inf", "LIMIT", "0", "1"]);
        let is_served = unless_refused(broker.read(live, |reply| Some(reply.view().items()?.next().is_some())).await)?;
        Ok(Some((service.into(), Requests { waiting, oldest_ms, is_served: is_served.unwrap_or(false) })))
    }
}
