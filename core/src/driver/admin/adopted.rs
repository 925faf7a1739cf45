//! What admin calls must know about adopted streams: other programs' workers, and keys that the ACL forbids.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::scope::is_denied;
use super::{Broker, parse, words};
use crate::diagnostic::Diagnostic;
use crate::driver::client::Error;
use crate::key;
use crate::name::is_consumer_name;

/// Another program's worker counts as connected for this long after its last command, because its connection has no name.
const ACTIVE_MS: u64 = 30_000;

/// Whether a consumer of `topic` is a running worker of another program.
pub(super) fn is_other_worker(topic: &str, consumer: &str, idle_ms: u64) -> bool {
    key::is_adopted(topic) && idle_ms < ACTIVE_MS && !consumer.starts_with('@') && !is_consumer_name(consumer)
}

impl Broker {
    /// The adopted topics among the scanned `keys` whose stream the ACL forbids. Each is reported once per client.
    pub(super) async fn forbidden_streams(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let mut forbidden = BTreeSet::new();
        for marker in keys {
            let Some(stream) = key::behind_marker(marker.as_bytes()) else { continue };
            match self.read(words(["EXISTS", marker]), parse::any).await {
                Err(error) if is_denied(&error) => {}
                other => {
                    other?;
                    continue;
                }
            }
            forbidden.extend(key::parse_partition(marker).map(|(topic, _)| topic.into()));
            let client = &self.admin.client;
            if self.admin.shared().forbidden_streams.lock().insert(marker.clone()) {
                let message = format!("cannot read the adopted stream {:?}: the ACL forbids its key", stream.as_str());
                let warning = Diagnostic::warning("stream_forbidden", message).with_broker(self.info.address.clone());
                client.report(
                    warning.with_remedy("allow the key for this user; until then, listings omit it and drains fail"),
                );
            }
        }
        Ok(forbidden)
    }
}
