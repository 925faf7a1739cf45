//! Runs the user's handlers instead of the plan's scripted ones.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;

use super::notes::Notes;
use super::service::{Handler, Job, Service};
use super::{Always, outcome};
use crate::seen::Item;
use crate::world::app::{self, Application, Call, Deed};

/// The external state, and the simulated processes that use it.
pub(super) struct Hosted<S> {
    state: S,
    services: Vec<Service<S>>,
    processes: Vec<Process<S>>,
    /// The stored body of each message, including its tag.
    bodies: Vec<Bytes>,
    always: Vec<Always<S>>,
    complaint: Option<String>,
    notes: Rc<RefCell<Notes>>,
}

/// The in-memory state of a service's current process.
struct Process<S> {
    life: u32,
    /// One handler per consumer.
    handlers: Vec<Handler<S>>,
}

impl<S> Hosted<S> {
    pub(super) fn new(
        state: S,
        services: Vec<Service<S>>,
        bodies: Vec<Bytes>,
        always: Vec<Always<S>>,
        notes: Rc<RefCell<Notes>>,
    ) -> Self {
        let processes = services.iter().map(|_| Process { life: 0, handlers: Vec::new() }).collect();
        Self { state, services, processes, bodies, always, complaint: None, notes }
    }

    /// Returns the external state and the stored bodies.
    pub(super) fn into_parts(self) -> (S, Vec<Bytes>) {
        (self.state, self.bodies)
    }
}

impl<S> Application for Hosted<S> {
    fn body(&self, item: Item) -> Option<Bytes> {
        self.bodies.get(item.0 as usize).cloned()
    }

    fn act(&mut self, call: &Call, body: &Bytes) -> Deed {
        let at = call.service as usize;
        let (Some(service), Some(process)) = (self.services.get(at), self.processes.get_mut(at)) else {
            return Deed::Hang;
        };
        if process.life != call.life {
            // The service has a new process, which starts with fresh handler state.
            process.life = call.life;
            process.handlers = service.consumers.iter().map(|consumer| (consumer.fresh)()).collect();
        }
        let sub = call.sub as usize;
        let (Some(consumer), Some(handler)) = (service.consumers.get(sub), process.handlers.get_mut(sub)) else {
            return Deed::Hang;
        };
        let job = Job {
            body: body.slice(app::TAG.min(body.len())..),
            topic: Rc::clone(&consumer.topic),
            deliveries: call.attempt,
            at: call.at,
            service: call.service,
            life: call.life,
        };
        let verdict = handler(&mut self.state, &job);
        self.notes.borrow_mut().called(call, verdict);
        if self.complaint.is_none() {
            let state = &self.state;
            self.complaint = self.always.iter().find_map(|holds| outcome(|| holds(state)).err());
        }
        verdict.deed()
    }

    fn complaint(&mut self) -> Option<String> {
        self.complaint.take()
    }
}
