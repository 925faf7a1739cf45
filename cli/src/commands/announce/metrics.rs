//! The announcer's own series for `--metrics`.

use crate::monitoring::set_gauge;

pub(super) fn set_destinations(count: usize) {
    set_gauge("flota_announcer_destinations", "The addresses that announcements are sent to.", count as u64);
}

pub(super) fn set_draining(is_draining: bool) {
    set_gauge("flota_announcer_draining", "Whether the broker is being drained before it stops.", is_draining.into());
}

pub(super) fn set_messages(count: u64) {
    set_gauge(
        "flota_announcer_unprocessed_messages",
        "The unprocessed messages on the broker at the last count.",
        count,
    );
}
