//! Listing the keys that can hold messages. Most keys of a busy broker are records, whose names stay on the server.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::Broker;
use crate::driver::admin::keys::Scan;
use crate::driver::admin::namespaces::Namespaces;
use crate::driver::admin::scope::unless_refused;
use crate::driver::admin::{PAGE, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::reply::{Reply, View};
use crate::script::Lua;
use crate::sync::Mutex;

/// The result of one walk over a broker's keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    pub(super) streams: BTreeSet<String>,
    pub(super) sets: BTreeSet<String>,
    pub(super) lists: BTreeSet<String>,
    pub(super) namespaces: Namespaces,
    pub(super) records: Records,
    /// The number of `SCAN` calls.
    pub(super) pages: u32,
}

/// The kinds of record that a broker may have.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Records {
    pub(super) jobs: bool,
    pub(super) handled: bool,
}

/// The walks of one drain.
#[derive(Debug)]
pub(super) struct Walks {
    is_reused: bool,
    last: Mutex<Option<Keys>>,
}

impl Walks {
    pub(super) fn new() -> Self {
        Self { is_reused: false, last: Mutex::new(None) }
    }

    /// Makes each walk count until [`forget`](Self::forget) is called.
    pub(super) fn reuse(&mut self) {
        self.is_reused = true;
    }

    pub(super) fn forget(&self) {
        *self.last.lock() = None;
    }

    /// The `SCAN` calls of the walk that is being reused.
    pub(super) fn pages(&self) -> u32 {
        self.last.lock().as_ref().map_or(0, |keys| keys.pages)
    }

    pub(super) async fn keys(&self, broker: &Broker) -> Result<Keys, Error> {
        let last = self.last.lock().clone();
        if let Some(keys) = last {
            return keys.with_new_marks(broker).await;
        }
        // The script fails at a key that the ACL user may not read, whereas SCAN can filter such keys by type.
        let keys = match unless_refused(Keys::in_one_walk(broker).await)? {
            Some(keys) => keys,
            None => Keys::by_type(broker).await?,
        };
        *self.last.lock() = self.is_reused.then(|| keys.clone());
        Ok(keys)
    }
}

impl Keys {
    async fn in_one_walk(broker: &Broker) -> Result<Self, Error> {
        let (mut keys, mut stores, mut cursor) = (Self::default(), BTreeSet::new(), String::from("0"));
        // The cursor visits every key once.
        while keys.pages == 0 || cursor != "0" {
            let add = |reply: &Reply| {
                let mut parts = reply.view().items()?;
                let next = parts.next()?.as_str()?.into();
                for names in [&mut keys.streams, &mut keys.sets, &mut keys.lists, &mut stores] {
                    names.extend(parts.next()?.items()?.filter_map(View::as_str).map(String::from));
                }
                keys.records.jobs |= parts.next()?.as_int()? == 1;
                keys.records.handled |= parts.next()?.as_int()? == 1;
                Some(next)
            };
            cursor = broker.read(Lua::Walk.call(&[key::STORE.into()], [word(&cursor)]), add).await?;
            keys.pages += 1;
        }
        keys.streams.retain(|stream| stream.starts_with(key::TOPIC_STREAMS.trim_end_matches('*')));
        Ok(Self { namespaces: Namespaces::of_stores(&stores), ..keys })
    }

    async fn by_type(broker: &Broker) -> Result<Self, Error> {
        let (mut sets, mut scan, mut pages) = (BTreeSet::new(), Scan::new("*", Some("zset")), 0);
        while let Some(page) = scan.next(broker).await? {
            sets.extend(page);
            pages += 1;
        }
        let (streams, lists) = (broker.keys(key::TOPIC_STREAMS, "stream").await?, broker.keys("*", "list").await?);
        // Scanned last: a client writes its store id before any list, so each list found has its namespace found too.
        let namespaces = Namespaces::find(broker).await?;
        Ok(Self { streams, sets, lists, namespaces, records: Records { jobs: true, handled: true }, pages })
    }

    /// Adds the cancel marks that have appeared since the walk, because no message may be moved before its mark.
    async fn with_new_marks(mut self, broker: &Broker) -> Result<Self, Error> {
        let topics: BTreeSet<&str> = self.streams.iter().filter_map(|it| Some(key::parse_partition(it)?.0)).collect();
        let marks: Vec<Key> =
            topics.into_iter().map(key::cancel_marks).filter(|set| !self.sets.contains(set.as_str())).collect();
        for page in marks.chunks(10 * PAGE) {
            self.sets.extend(broker.existing(page, "zset").await?);
        }
        Ok(self)
    }
}
