//! Job controls: shared limits, fairness, pools and tracking. They need no coordinator.
//!
//! A subscription that uses a control gets a [gate](gate) in the driver, between the engine's deliveries and the
//! application's queue, and one [`admission`] opens all gates. Others bypass this module.

mod admission;
mod admitted;
mod checks;
mod gate;
mod gates;
mod io;
mod missing_tenant;
mod pair;
mod polls;
mod presence;
mod script;
mod slots;
mod tracking;
mod views;
mod waiting;

use alloc::format;

pub(in crate::driver) use gates::Gates;
pub(in crate::driver) use pair::DISCOVERY;
pub(in crate::driver) use presence::Registration;
pub(in crate::driver) use script::{numbers, word};
pub(in crate::driver) use tracking::{cancelled_positions, find_cancelled};

use super::settings::tasks::Table;
use super::settings::{Settings, Signals};
use crate::diagnostic::Diagnostic;
use crate::id::SubId;
use crate::machine::consumer::Tenancy;
use crate::name::MessageId;
use crate::op::Sub;
use crate::output::Delivery;
use crate::sync::Arc;
use crate::topic::run::Run;

/// The fixed facts of a subscription that has a gate.
struct GateSource {
    sub: SubId,
    spec: Sub,
    consumer: Arc<str>,
    tenancy: Option<Tenancy>,
    settings: Arc<Settings>,
    signals: Arc<Signals>,
}

impl GateSource {
    fn topic(&self) -> &str {
        self.spec.topic.name()
    }

    fn group(&self) -> &str {
        &self.spec.group
    }

    /// The id and the run of a message's record, if it is tracked.
    fn tracked(&self, delivery: &Delivery) -> Option<(MessageId, Run)> {
        self.settings.track.and_then(|_| Run::of_job(&delivery.batch, delivery.index as usize, delivery.retry))
    }

    /// The rules of the subscription's tasks, if each has its own.
    fn named_tasks(&self) -> Option<&Table> {
        self.settings.tasks.as_deref().filter(|table| table.is_named())
    }

    fn has_no_attempt_for(&self, delivery: &Delivery) -> bool {
        match self.named_tasks() {
            Some(table) => table.is_exhausted(delivery),
            None => self.spec.has_no_attempt_for(delivery.attempt, delivery.deliveries),
        }
    }

    fn cancelled(&self, id: MessageId, effect: &str) -> Diagnostic {
        let (topic, group) = (self.topic(), self.group());
        Diagnostic::warning("job_cancelled", format!("job {id} of {topic} was cancelled: in group {group}, {effect}"))
    }
}
