//! Starts the faults that never heal.

use bytes::Bytes;

use super::World;
use super::faults::lines_between;
use super::kernel::Event;
use super::net::Toward;
use super::signing::Signing;
use crate::broker::ClientId;
use crate::plan::{Extensions, Fault, PermanentFault, PermanentKind, Trouble};
use crate::seen::{Host, What};

impl World {
    /// Applies a plan's extensions. Call it once, before the run.
    ///
    /// Each permanent fault except a clone is also appended to the report's plan as the closest [`Trouble`], so that
    /// traces and drawings show it. To replay a run, use its [`ExtendedPlan`](crate::plan::ExtendedPlan).
    pub fn extend(&mut self, extensions: &Extensions) {
        let mut extensions = extensions.clone();
        extensions.permanent_faults.retain(|fault| fault.applies_to(&self.k.plan));
        for (fault, index) in extensions.permanent_faults.iter().zip(0u32..) {
            self.k.at(fault.at_ms * 1000, Event::PermanentFault(index));
        }
        self.judge.expect_permanent(&extensions.permanent_faults, &self.k.plan);
        if extensions.unrelated_scan_pages.is_some() {
            self.judge.expect_prompt_recovery();
        }
        if extensions.idle_timeout_s.is_some() {
            self.k.at(super::managed::PHASE_US, Event::CloseIdle);
        }
        if let Some(per_second) = extensions.signed_with_attacks_per_second {
            self.k.signing = Some(Signing::new(per_second));
            self.judge.expect_signatures();
            self.k.at(self.k.plan.warm_up_ms * 1000, Event::Attack);
        }
        if extensions.replication.is_some() {
            self.judge.expect_replication(&self.k.plan);
        }
        if let Some(planned) = &extensions.planned {
            self.judge.expect_planned(planned, extensions.shutdown_drain_ms);
            self.begin_planned(planned);
        }
        if let Some(crowd) = &extensions.crowd {
            self.judge.expect_crowd(crowd, &self.k.plan);
        }
        if extensions.slow_when_failing {
            self.judge.expect_slowing();
        }
        if let Some(workers) = extensions.workers {
            self.judge.expect_workers(workers);
        }
        if self.k.plan.faults.is_empty() && extensions.permanent_faults.is_empty() {
            if let Some(unequal) = &extensions.unequal {
                self.judge.expect_unequal(unequal, &self.k.plan);
            }
            if let Some(limit_ms) = extensions.max_lateness_ms {
                self.judge.expect_lateness(limit_ms);
            }
        }
        self.k.extensions = extensions;
    }

    pub(super) fn permanent_fault_begins(&mut self, index: u32) {
        let Some(fault) = self.k.extensions.permanent_faults.get(index as usize).copied() else { return };
        let PermanentFault { at_ms, broker, kind } = fault;
        let machine = kind == PermanentKind::MachineDead;
        match kind {
            PermanentKind::ProcessDead | PermanentKind::MachineDead => {
                self.record_fault(at_ms, Trouble::BrokerCrash { broker, machine });
                self.with_broker(broker, |host, k| {
                    host.crash(k, machine);
                    host.never_restarts = true;
                });
            }
            PermanentKind::Frozen => {
                self.record_fault(at_ms, Trouble::BrokerPause { broker });
                self.with_broker(broker, |host, _| host.paused = true);
            }
            PermanentKind::MemoryLimit(bytes) => {
                self.record_fault(at_ms, Trouble::BrokerFull { broker });
                self.with_broker(broker, |host, _| host.model.set_memory_max(bytes));
            }
            PermanentKind::ReadsRefused => {
                self.record_fault(at_ms, Trouble::BrokerCrowded { broker });
                self.refuse_reads(broker);
            }
            PermanentKind::CloneOf(source) => self.copy_disk(source, broker),
        }
    }

    /// Shows observers the start of a fault. No end is scheduled.
    fn record_fault(&mut self, at_ms: u64, what: Trouble) {
        self.k.see(Host::World, What::FaultBegins(self.k.plan.faults.len() as u32));
        self.k.plan.faults.push(Fault { at_ms, for_ms: Fault::PERMANENT_MS, what });
    }

    fn refuse_reads(&mut self, broker: u32) {
        self.with_broker(broker, |host, k| {
            host.refuses_reads = true;
            for line in lines_between(k, None, broker) {
                if host.model.client_name(ClientId(u64::from(line.0))).is_some_and(is_read_connection) {
                    host.learn_closed(k, line);
                    k.part(line, Toward::Service, false);
                }
            }
        });
    }

    fn copy_disk(&mut self, source: u32, clone: u32) {
        let Some(image) = self.brokers.get(source as usize).map(|host| host.model.clone()) else { return };
        self.with_broker(clone, |host, k| host.replace(k, image, 0));
    }
}

/// Whether a command is the `HELLO … SETNAME` of a read connection.
pub(super) fn opens_read_connection(words: &[Bytes]) -> bool {
    matches!(words, [command, .., name] if command == "HELLO" && is_read_connection(name))
}

/// Whether a client name belongs to a read connection. Only those have a colon, followed by the source they read.
fn is_read_connection(name: &[u8]) -> bool {
    name.contains(&b':')
}
