//! Connects the [job controls](crate::driver::controls) to the driver. They exist only once the application has used one.

use alloc::boxed::Box;

use super::Front;
use crate::driver::controls::Gates;
use crate::driver::message::ControlRequest;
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

    /// Lets the gates act on what has changed. Returns whether they did, and so may have given the engine commands.
    #[inline]
    pub(in crate::driver) fn advance_gates(&mut self, engine: &mut Engine, now: Now) -> bool {
        self.gates.is_some() && self.advance_if_due(engine, now)
    }

    #[inline(never)]
    fn advance_if_due(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Some(gates) = self.gates.as_mut().filter(|gates| gates.is_due(engine, now.mono)) else { return false };
        for diagnostic in gates.advance(engine, now, &mut self.completions) {
            self.reporter.report(&diagnostic);
        }
        true
    }
}
