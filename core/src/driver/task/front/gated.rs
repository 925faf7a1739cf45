//! Connects the [job controls](crate::driver::controls) to the driver. They exist only once the application has used one.

use alloc::boxed::Box;

use super::Front;
use crate::driver::controls::Gates;
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, ControlRequest};
use crate::engine::Engine;
use crate::time::{Mono, Now};

impl Front {
    pub(super) fn gates(&mut self, engine: &Engine, now: Mono) -> &mut Gates {
        self.gates.get_or_insert_with(|| Box::new(Gates::new(engine, now)))
    }

    #[cold]
    pub(super) fn on_control(&mut self, engine: &mut Engine, now: Now, request: ControlRequest) {
        let gates = self.gates.get_or_insert_with(|| Box::new(Gates::new(engine, now.mono)));
        gates.on_request(engine, now, request, &mut self.completions);
    }

    #[cold]
    pub(super) fn begin_runs(&mut self, engine: &mut Engine, now: Mono, count: u64, ticket: Ticket) {
        self.completions.push(ticket, Completion::Run(engine.begin_runs(count, now)));
    }

    /// Lets the gates act on what has changed. Returns whether they did, and so may have given the engine commands.
    #[inline]
    pub(in crate::driver) fn advance_gates(&mut self, engine: &mut Engine, now: Now) -> bool {
        self.gates.is_some() && self.advance_if_due(engine, now)
    }

    #[inline(never)]
    fn advance_if_due(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Some(gates) = self.gates.as_mut().filter(|gates| gates.is_due(engine, now.mono)) else { return false };
        gates
            .advance(engine, now, &mut self.completions)
            .iter()
            .for_each(|diagnostic| self.reporter.report(diagnostic));
        true
    }
}
