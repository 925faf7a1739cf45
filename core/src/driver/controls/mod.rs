//! Job controls: shared limits, fairness, pools and tracking. They need no coordinator.
//!
//! A subscription that uses a control gets a [gate](gate) in the driver, between the engine's deliveries and the
//! application's queue, and one [`admission`] opens all gates. Others bypass this module.

mod admission;
mod admitted;
mod checks;
mod final_records;
mod gate;
mod gates;
mod io;
mod missing_tenant;
mod pair;
mod presence;
mod screen;
mod script;
mod slots;
mod tracking;
mod views;
mod waiting;

use alloc::format;

pub(in crate::driver) use gates::Gates;
pub(in crate::driver) use pair::DISCOVERY;
pub(in crate::driver) use presence::Registration;
pub(in crate::driver) use script::numbers;
pub(in crate::driver) use script::word;
pub(in crate::driver) use tracking::{MAX_TEXT, cancelled_positions, find_cancelled};

use super::settings::{Settings, Signals};
use crate::diagnostic::Diagnostic;
use crate::id::SubId;
use crate::machine::consumer::Tenancy;
use crate::name::MessageId;
use crate::op::Sub;
use crate::output::Delivery;
use crate::sync::Arc;
use crate::topic::run::{Run, is_reusable};

/// The fixed facts of a subscription that has a gate.
struct Source {
    sub: SubId,
    spec: Sub,
    consumer: Arc<str>,
    tenancy: Option<Tenancy>,
    settings: Arc<Settings>,
    signals: Arc<Signals>,
}

impl Source {
    fn topic(&self) -> &str {
        self.spec.topic.name()
    }

    fn group(&self) -> &str {
        &self.spec.group
    }

    /// The id and the run of a message's record. Another program's entry may have no id.
    fn tracked(&self, delivery: &Delivery) -> Option<(MessageId, Run)> {
        let id = self.settings.track.and_then(|_| MessageId::parse(delivery.id()))?;
        let is_first = !delivery.retry && (!is_reusable(id) || delivery.batch.is_foreign(delivery.index as usize));
        Some((
            id,
            if is_first { Run::FIRST } else { Run::of(|name| delivery.field(name.as_bytes()), delivery.entry()) },
        ))
    }

    fn cancelled(&self, id: MessageId, effect: &str) -> Diagnostic {
        let (topic, group) = (self.topic(), self.group());
        Diagnostic::warning("job_cancelled", format!("job {id} of {topic} was cancelled: in group {group}, {effect}"))
    }
}
