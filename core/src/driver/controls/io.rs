//! What the parts of the job controls use to reach the engine, the brokers and the operator.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::admission::CallTag;
use super::pair::RecordBrokers;
use super::polls::Batch;
use super::script::Calls;
use super::tracking::Update;
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::driver::inbox::Ticket;
use crate::engine::Engine;
use crate::id::{BrokerId, DeliveryId, SubId};
use crate::session::WarningLimit;
use crate::time::Now;

/// The sender of a script.
pub(super) enum Tag {
    /// The reply is not needed.
    None,
    /// A handle, which awaits the reply.
    Handle(Ticket),
    Poll(Batch),
    Gate(SubId, GateTag),
    Admission(Vec<CallTag>),
    /// The views that this store lists.
    Views(u64),
    /// The final records of jobs, which outlive their subscription. Empty for a copy, which is not sent again.
    Records(Vec<Update>),
}

pub(super) enum GateTag {
    /// The delivery counts of a start check, by its number.
    Counts(u64),
    /// The records of a start check.
    Start(u64),
    /// The cancel marks of a start check, on a second broker.
    Marks(u64),
    /// The cancel marks of these waiting messages.
    Screen(Vec<DeliveryId>),
    /// The cancel marks of these blocking retries.
    Blocking(Vec<DeliveryId>),
    /// The records or the cancel marks of these running jobs.
    Refresh(Vec<DeliveryId>),
}

/// Diagnostics on their way to the reporter.
#[derive(Default)]
pub(super) struct Reports {
    queued: Vec<Diagnostic>,
    by_code: BTreeMap<&'static str, WarningLimit<60>>,
}

impl Reports {
    pub(super) fn take(&mut self) -> Vec<Diagnostic> {
        core::mem::take(&mut self.queued)
    }
}

pub(super) struct Io<'a> {
    pub(super) engine: &'a mut Engine,
    pub(super) now: Now,
    pub(super) brokers: &'a RecordBrokers,
    /// Whether record pairs may have changed since the last pass.
    pub(super) has_fleet_changed: bool,
    pub(super) calls: &'a mut Calls,
    pub(super) reports: &'a mut Reports,
}

impl Io<'_> {
    pub(super) fn send(&mut self, broker: BrokerId, call: Command, tag: Tag) {
        self.calls.send(self.engine, self.now, broker, call, tag);
    }

    pub(super) fn report(&mut self, diagnostic: Diagnostic) {
        self.reports.queued.push(diagnostic);
    }

    /// Reports a warning, unless one with its code was reported lately.
    pub(super) fn warn(&mut self, warning: Diagnostic) {
        if self.reports.by_code.entry(warning.code()).or_default().admit(self.now.mono) {
            self.report(warning);
        }
    }
}
