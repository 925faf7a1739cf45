//! Adopted streams on a draining broker. Their entries are counted but never moved: the workers of other programs would
//! not find the copies. Their producers do not see the drain mark.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::inventory::Inventory;
use super::{Broker, Drain, HEARD};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::parse;
use crate::driver::admin::scope::{is_outage, join_all};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::script::Script;
use crate::topic::stored::is_ahead;

impl Drain {
    /// The topics whose stream is on the source, but was adopted only on other brokers: no consumer has met the source.
    pub(super) async fn unmarked_streams(&self, source: &Broker, inventory: &Inventory) -> Result<Vec<String>, Error> {
        let mut markers = self.markers_of_peers(source).await?;
        markers.retain(|marker| topic_of(marker.as_str()).is_some_and(|topic| !inventory.topics.contains_key(topic)));
        if markers.is_empty() {
            return Ok(Vec::new());
        }
        let found = source.existing(&markers, "stream").await?;
        Ok(found.iter().filter_map(|marker| topic_of(marker)).map(String::from).collect())
    }

    /// Scans the other brokers once. A consumer that adopts a stream later marks it on the source too.
    async fn markers_of_peers(&self, source: &Broker) -> Result<Vec<Key>, Error> {
        if let Some(markers) = self.peer_markers.lock().clone() {
            return Ok(markers);
        }
        let mut peers = self.admin.ready_in(&self.admin.client.fleet());
        peers.retain(|peer| peer.info.id != source.info.id);
        let pattern = key::partition("@*", 0);
        let (mut markers, mut is_complete) = (BTreeSet::new(), !peers.is_empty());
        for found in join_all(peers.iter().map(|peer| peer.keys(pattern.as_str(), "stream")).collect()).await {
            match found {
                Ok(found) => markers.extend(found),
                Err(error) if is_outage(&error) => is_complete = false,
                Err(error) => return Err(error),
            }
        }
        let markers: Vec<Key> = markers.into_iter().map(Key::from).collect();
        *self.peer_markers.lock() = is_complete.then(|| markers.clone());
        Ok(markers)
    }

    /// How much longer the adopted streams must get no entry until their producers count as gone.
    pub(super) async fn until_streams_are_quiet(
        &self,
        source: &Broker,
        inventory: &Inventory,
        (marked_at_ms, now_ms): (u64, u64),
    ) -> Result<Duration, Error> {
        let mut longest = Duration::ZERO;
        for (topic, stream) in inventory.topics.keys().filter_map(|topic| Some((topic, key::adopted_stream(topic)?))) {
            let last = source.eval(Script::Tail, &[key::partition(topic, 0)], Vec::new(), parse::ids).await?;
            let Some(last) = last.first().filter(|last| last.ms > marked_at_ms && !is_ahead(last.ms, now_ms)) else {
                continue;
            };
            let left = HEARD.saturating_sub(Duration::from_millis(now_ms.saturating_sub(last.ms)));
            if !left.is_zero() {
                let message =
                    format!("another program still adds entries to the stream {stream:?} on {}", self.address);
                let warning = Diagnostic::warning("drain_stream_written", message).with_broker(self.address.clone());
                self.warn(warning.with_remedy("point its producers at another broker; the drain ends 20 s after that"));
            }
            longest = longest.max(left);
        }
        Ok(longest)
    }
}

fn topic_of(marker: &str) -> Option<&str> {
    key::parse_partition(marker).map(|(topic, _)| topic)
}
