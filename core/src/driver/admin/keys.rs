//! Finding keys on a broker: by name if the names are known, and otherwise with `SCAN`.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Broker, parse, words};
use crate::driver::client::Error;
use crate::key::Key;
use crate::op::OpError;

impl Broker {
    /// Those of `keys` that exist with the type `kind`. Uses no script, because a monitoring user may not run any.
    pub(super) async fn existing(&self, keys: &[Key], kind: &str) -> Result<BTreeSet<String>, Error> {
        let (mut found, mut ranges) = (BTreeSet::new(), alloc::vec![keys]);
        // Every range is shorter than the one that it was split from.
        while let Some(range) = ranges.pop() {
            let exists = words(["EXISTS"].into_iter().chain(range.iter().map(Key::as_str)));
            let count = usize::try_from(self.read(exists, parse::number).await?).unwrap_or(usize::MAX);
            if count >= range.len() {
                for key in range {
                    found.extend(self.has_type(key, kind).await?.then(|| key.as_str().into()));
                }
            } else if count > 0 {
                // Usually the first keys exist, such as a topic's partitions, and then the first split is the last.
                let (head, tail) = range.split_at(if range.len() == keys.len() { count } else { range.len() / 2 });
                ranges.extend([head, tail]);
            }
        }
        Ok(found)
    }

    /// If the ACL forbids `TYPE`, the key is taken to have the type.
    async fn has_type(&self, key: &Key, kind: &str) -> Result<bool, Error> {
        match self.read(words(["TYPE", key.as_str()]), |reply| Some(reply.view().as_str()? == kind)).await {
            Err(Error::Op(OpError::Refused(_))) => Ok(true),
            other => other,
        }
    }

    /// The keys of type `kind` that match `pattern`. This visits every key of the broker.
    pub(super) async fn keys(&self, pattern: &str, kind: &str) -> Result<BTreeSet<String>, Error> {
        let (mut found, mut scan) = (BTreeSet::new(), Scan::new(pattern, Some(kind)));
        while let Some(keys) = scan.next(self).await? {
            found.extend(keys);
        }
        Ok(found)
    }
}

/// One walk over the keys of a broker. It finds every key that exists from its start to its end, possibly more than once.
#[derive(Clone, Debug)]
pub(super) struct Scan<'a> {
    pattern: &'a str,
    kind: Option<&'a str>,
    /// `None` after the last page.
    cursor: Option<String>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(pattern: &'a str, kind: Option<&'a str>) -> Self {
        Self { pattern, kind, cursor: Some("0".into()) }
    }

    /// The matches among the next 1,000 keys, or `None` at the end.
    pub(super) async fn next(&mut self, broker: &Broker) -> Result<Option<Vec<String>>, Error> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let kind = self.kind.into_iter().flat_map(|kind| ["TYPE", kind]);
        let scan = words(["SCAN", cursor, "MATCH", self.pattern, "COUNT", "1000"].into_iter().chain(kind));
        let (next, keys) = broker.read(scan, parse::scan).await?;
        self.cursor = Some(next).filter(|next| next != "0");
        Ok(Some(keys))
    }

    pub(super) fn is_done(&self) -> bool {
        self.cursor.is_none()
    }
}
