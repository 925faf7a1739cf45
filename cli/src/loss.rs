//! How destructive commands report the unprocessed messages that they discard.
//!
//! Messages are counted just before the change. Counting stops after a million entries or 500 MiB of one partition, and
//! for `topic delete` wherever `flota topics` caps the lag. Redis trims by age in whole stream nodes, so `topic retain`
//! may leave up to 100 of the counted messages in each partition for a later trim.
//!
//! In a dry run, an unknown group, dead letter or scheduled message fails as it does in the real command, and connected
//! consumers only cause a warning.

use flota_core::driver::{Discarded, Error};
use serde::Serialize;

use crate::commands::groups::refused;
use crate::error::Failure;
use crate::output::count;
use crate::partial::PartialAdmin;

/// The fields that every destructive command adds to its JSON.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Loss {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    /// `None` if the messages could not be counted.
    unprocessed: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unprocessed_is_lower_bound: bool,
}

impl Loss {
    pub(crate) fn exactly(unprocessed: u64, dry_run: bool) -> Self {
        Self { dry_run, unprocessed: Some(unprocessed), unprocessed_is_lower_bound: false }
    }

    pub(crate) fn lower_bound_if(self, is_lower_bound: bool) -> Self {
        Self { unprocessed_is_lower_bound: self.unprocessed_is_lower_bound || is_lower_bound, ..self }
    }

    pub(crate) fn of(discarded: Option<Discarded>, dry_run: bool) -> Self {
        let loss = |discarded: Discarded| {
            Self::exactly(discarded.unprocessed, dry_run).lower_bound_if(discarded.is_lower_bound)
        };
        discarded.map_or(Self::unknown(), loss)
    }

    /// For a change that was made although its count failed.
    pub(crate) fn unknown() -> Self {
        Self { dry_run: false, unprocessed: None, unprocessed_is_lower_bound: false }
    }

    /// `3 unprocessed messages`, `at least 2000 unprocessed messages`.
    pub(crate) fn text(self) -> String {
        let at_least = if self.unprocessed_is_lower_bound { "at least " } else { "" };
        let known = |number| format!("{at_least}{}", count(number, "unprocessed message"));
        self.unprocessed.map_or("an unknown number of unprocessed messages".into(), known)
    }
}

/// The result of a count that precedes a change. A failed count only warns, because the change may still be possible.
pub(crate) fn counted<T>(result: Result<T, Error>) -> Option<T> {
    result.inspect_err(|why| tracing::warn!("cannot count the unprocessed messages: {why}")).ok()
}

/// The checks of a dry run: fails if `group` does not exist, and warns if the real command would need `--force`.
pub(crate) async fn check_groups(
    marked: &PartialAdmin,
    topic: &str,
    group: Option<&str>,
    force: bool,
) -> Result<(), Failure> {
    let failed = |why| refused(&format!("list the groups of topic {topic}"), &why);
    let mut groups = marked.admin.groups(topic).await.map_err(failed)?;
    if let Some(group) = group {
        groups.retain(|status| status.group == group);
        if groups.is_empty() {
            return Err(failed(Error::NoGroup { topic: topic.into(), group: group.into() }));
        }
    }
    for status in groups.iter().filter(|status| !force && status.consumers.iter().any(|its| its.connected > 0)) {
        tracing::warn!("group {} has connected consumers: stop them first, or add --force", status.group);
    }
    Ok(())
}
