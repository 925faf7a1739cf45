//! Deleting a topic with everything that belongs to it.

use alloc::string::String;
use alloc::vec::Vec;

use super::keys::Scan;
use super::{Access, Admin, Broker, check};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key;

impl Admin {
    /// Deletes a topic on every ready broker, with its messages, scheduled messages, dead letters and groups. Returns
    /// the number of keys deleted on each broker.
    ///
    /// The deletion is not atomic. Repeat the call if it was interrupted or a broker was unavailable, or part of the
    /// topic remains. A producer or consumer that still uses the topic recreates it.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if the topic has consumers and `force` is false; [`Error::NoSuchBroker`] if the topic may
    /// remain on an unavailable broker; and as [`topics`](Self::topics).
    pub async fn delete_topic(&self, topic: &str, force: bool) -> Result<Vec<(Endpoint, u64)>, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Change).await?;
        self.unused(&mut scope, topic, None, force).await?;
        let delete = |broker: Broker| async move {
            let keys = broker.delete_keys(&key::topic_pattern(topic), |name| key::is_of_topic(name, topic)).await?;
            Ok((broker.info.address, keys))
        };
        let deleted = scope.each(delete).await?;
        scope.require_all()?;
        Ok(deleted)
    }
}

impl Broker {
    /// Deletes the keys that match `pattern` and `is_its`, one `SCAN` page at a time. Keys created during the scan may
    /// be missed.
    pub(super) async fn delete_keys(&self, pattern: &str, is_its: impl Fn(&str) -> bool) -> Result<u64, Error> {
        let (mut deleted, mut scan) = (0u64, Scan::new(pattern, None));
        while let Some(keys) = scan.next(self).await? {
            let its = keys.iter().map(String::as_str).filter(|name| is_its(name));
            deleted = deleted.saturating_add(self.unlink(its).await?);
        }
        Ok(deleted)
    }
}
