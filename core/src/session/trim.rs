//! Reports the result of a trim, for producers and consumers.

use crate::config::Endpoint;
use crate::effect::Cx;
use crate::output::{Event, Warning};
use crate::topic::retention::Trimmed;

/// Counts the removed entries, and warns if a retention limit removed unhandled ones.
pub(crate) fn report_trim(trimmed: Trimmed<'_>, topic: &str, broker: &Endpoint, cx: &mut Cx<'_>) {
    let Trimmed::Removed { entries, dropped, group } = trimmed else { return };
    cx.stats.trimmed = cx.stats.trimmed.saturating_add(entries);
    if dropped > 0 {
        cx.stats.dropped = cx.stats.dropped.saturating_add(dropped);
        let (topic, broker) = (topic.into(), broker.clone());
        cx.event(Event::Warning(Warning::Dropped { topic, broker, group: group.into(), count: dropped }.into()));
    }
}
