//! Runs in a namespace. Brokers store prefixed keys, and observations name them without the prefix, as the oracles expect.

use bytes::Bytes;

use crate::broker::{Change, Db};
use crate::plan::Extensions;
use crate::seen::What;

/// The name under which the run's brokers store `key`.
pub(super) fn prefixed(extensions: &Extensions, key: &str) -> String {
    extensions.namespace.as_ref().map_or_else(|| key.to_string(), |name| format!("{name}:{key}"))
}

/// Fails the run if a broker holds a key outside the namespace, other than the roster that all namespaces share.
pub(super) fn check(extensions: &Extensions, db: &Db) {
    let Some(name) = &extensions.namespace else { return };
    // Keys are sorted, so all others share the prefix of the first and the last.
    let keys = || db.items().map(|(key, _)| key).filter(|key| *key != "streaming:mq:roster");
    for key in keys().next().into_iter().chain(keys().last()) {
        assert!(bare(name, key).is_some(), "the key {key:?} is outside the namespace {name}");
    }
}

/// Removes the namespace from the key of an observation.
pub(super) fn strip(name: &str, what: &mut What) {
    let key = match what {
        What::Keeps(key) => key,
        What::Changed(change) => match &mut **change {
            Change::Added { key, .. }
            | Change::Removed { key, .. }
            | Change::Pending { key, .. }
            | Change::Acked { key, .. }
            | Change::Dropped { key, .. }
            | Change::Group { key, .. }
            | Change::ConsumerGone { key, .. }
            | Change::Field { key, .. }
            | Change::HashGone { key }
            | Change::Queue { key, .. }
            | Change::StreamGone { key } => key,
        },
        _ => return,
    };
    if let Some(bare) = bare(name, key) {
        *key = key.slice_ref(bare);
    }
}

fn bare<'a>(name: &str, key: &'a Bytes) -> Option<&'a [u8]> {
    key.strip_prefix(name.as_bytes())?.strip_prefix(b":")
}
