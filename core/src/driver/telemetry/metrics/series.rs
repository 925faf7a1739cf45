//! The names, units and descriptions of the metrics, and their handles in the recorder.

use alloc::vec::Vec;
use core::{mem, ptr};

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Unit, with_recorder};

/// A metric's name and description.
#[derive(Clone, Copy)]
pub(super) struct Metric(&'static str, &'static str);

pub(super) const PRODUCED: Metric =
    Metric("flota_messages_produced_total", "Messages that a broker confirmed as stored.");
pub(super) const SEND_FAILED: Metric =
    Metric("flota_messages_send_failed_total", "Sends that failed, including those with an unknown outcome.");
pub(super) const CONSUMED: Metric =
    Metric("flota_messages_consumed_total", "Messages passed to the application, counting each attempt.");
pub(super) const ACKNOWLEDGED: Metric =
    Metric("flota_messages_acknowledged_total", "Acknowledgements that a broker confirmed.");
pub(super) const RETRIED: Metric = Metric("flota_messages_retried_total", "Retries scheduled after a failed attempt.");
pub(super) const DEAD_LETTERED: Metric =
    Metric("flota_messages_dead_lettered_total", "Messages dead-lettered after a rejection or at the delivery limit.");
pub(super) const CLAIMED: Metric =
    Metric("flota_messages_claimed_total", "Pending messages taken over, usually from a consumer that stopped.");
pub(super) const CANCELLED: Metric =
    Metric("flota_messages_cancelled_total", "Cancelled jobs that a tracking consumer skipped or stopped.");
pub(super) const TASK_OUTCOMES: Metric =
    Metric("flota_task_outcomes_total", "Attempts of tasks, by the state in which they have left the task.");
pub(super) const CALLS_SUCCEEDED: Metric =
    Metric("flota_client_calls_succeeded_total", "Service calls that returned a reply.");
pub(super) const CALLS_FAILED: Metric =
    Metric("flota_client_calls_failed_total", "Service calls that timed out or returned an error.");

pub(super) const IN_FLIGHT: Metric = Metric("flota_messages_in_flight", "Messages fetched and not yet settled.");
pub(super) const LEASES_HELD: Metric = Metric("flota_leases_held", "Exclusive partitions that this process owns.");
pub(super) const BROKER_READY: Metric =
    Metric("flota_client_broker_ready", "Clients of this process that can send to the broker: 1 or 0 with one client.");
pub(super) const BROKERS: Metric = Metric("flota_client_brokers", "Brokers known to this process's clients, by state.");

pub(super) const SEND_DURATION: Metric =
    Metric("flota_send_duration_seconds", "Seconds from submitting a send to its result. Sampled under high load.");
pub(super) const HANDLER_DURATION: Metric = Metric(
    "flota_handler_duration_seconds",
    "Seconds from the start of a handler to its end. Sampled under high load.",
);
pub(super) const CALL_DURATION: Metric =
    Metric("flota_call_duration_seconds", "Seconds from submitting a call to its result. Sampled under high load.");

static METADATA: Metadata<'static> = Metadata::new("flota", Level::INFO, Some(module_path!()));

/// Whether the application has installed a recorder.
///
/// The facade has no such query: it substitutes a zero-sized static recorder. An installed recorder can be zero-sized
/// too, but the facade boxes it, and the address of a zero-sized box is its alignment. If this test ever mistakes the
/// substitute for a recorder, the client only counts needlessly.
pub(super) fn has_recorder() -> bool {
    with_recorder(|recorder| {
        size_of_val(recorder) > 0 || ptr::from_ref(recorder).cast::<()>().addr() == align_of_val(recorder)
    })
}

pub(super) fn describe_all() {
    let counters = [
        PRODUCED,
        SEND_FAILED,
        CONSUMED,
        ACKNOWLEDGED,
        RETRIED,
        DEAD_LETTERED,
        CLAIMED,
        CANCELLED,
        TASK_OUTCOMES,
        CALLS_SUCCEEDED,
        CALLS_FAILED,
    ];
    with_recorder(|recorder| {
        for Metric(name, description) in counters {
            recorder.describe_counter(name.into(), Some(Unit::Count), description.into());
        }
        for Metric(name, description) in [IN_FLIGHT, LEASES_HELD, BROKER_READY, BROKERS] {
            recorder.describe_gauge(name.into(), Some(Unit::Count), description.into());
        }
        for Metric(name, description) in [SEND_DURATION, HANDLER_DURATION, CALL_DURATION] {
            recorder.describe_histogram(name.into(), Some(Unit::Seconds), description.into());
        }
    });
}

impl Metric {
    /// Registers a counter. Exporters show it as 0 from now on, so that `increase()` sees the first event.
    pub(super) fn counter(self, labels: &[Label]) -> Counter {
        with_recorder(|recorder| recorder.register_counter(&self.key(labels), &METADATA))
    }

    pub(super) fn gauge(self, labels: &[Label]) -> GaugeShare {
        GaugeShare { gauge: with_recorder(|recorder| recorder.register_gauge(&self.key(labels), &METADATA)), value: 0 }
    }

    pub(super) fn histogram(self, labels: &[Label]) -> Histogram {
        with_recorder(|recorder| recorder.register_histogram(&self.key(labels), &METADATA))
    }

    fn key(self, labels: &[Label]) -> Key {
        Key::from_parts(self.0, Vec::from(labels))
    }
}

/// Adds to a counter, and leaves the recorder alone if there is nothing to add.
pub(super) fn add(counter: &Counter, count: u64) {
    if count > 0 {
        counter.increment(count);
    }
}

/// One contribution to a gauge that other subscriptions and clients may share. Dropping it withdraws the contribution.
pub(super) struct GaugeShare {
    gauge: Gauge,
    value: usize,
}

impl GaugeShare {
    pub(super) fn set(&mut self, value: usize) {
        let before = mem::replace(&mut self.value, value);
        if value > before {
            self.gauge.increment((value - before) as f64);
        } else if value < before {
            self.gauge.decrement((before - value) as f64);
        }
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
