//! Routing of timers.

use super::Engine;
use crate::effect::Timer;
use crate::id::BrokerId;
use crate::machine::departure::DepartureStatus;

impl Engine {
    /// Passes a due timer to the machine that armed it.
    pub(super) fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Liveness(broker) => {
                let (fleet, mut cx) = self.lend_fleet();
                fleet.on_liveness(broker, &mut cx);
            }
            Timer::AdmissionReport => {
                let (fleet, mut cx) = self.lend_fleet();
                fleet.on_admission_report(&mut cx);
            }
            Timer::Conn(conn) => {
                // A topic's consumer notices a wipe by its reads, so a crowd of them needs no further commands.
                let checks_store = self.consumers.is_empty();
                let (links, mut cx) = self.lend_links();
                links.on_conn_timer(conn, checks_store, &mut cx);
            }
            Timer::Link(broker) => {
                let (links, mut cx) = self.lend_links();
                links.on_link_timer(broker, &mut cx);
            }
            Timer::ReaderDial(broker, sub) => {
                let (links, mut cx) = self.lend_links();
                links.on_reader_dial(broker, sub, &mut cx);
            }
            Timer::Departure(broker) => self.look_at_departed(broker),
            Timer::Memory(broker) => {
                let (placement, mut cx) = self.lend_placement();
                placement.on_memory_timer(broker, &mut cx);
            }
            Timer::Home(broker) => {
                let (placement, mut cx) = self.lend_placement();
                placement.on_home_timer(broker, &mut cx);
            }
            Timer::Draining(broker) => {
                let (draining, mut cx) = self.lend_draining();
                draining.on_timer(broker, &mut cx);
            }
            Timer::Duplicates => {
                let (duplicates, mut cx) = self.lend_duplicates();
                duplicates.on_timer(&mut cx);
            }
            Timer::Backlog => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_deadline(&mut cx);
            }
            Timer::Replication => self.producer.on_replication_timer(),
            Timer::Journal(broker) => {
                let has_others = !self.brokers.placement.available().is_empty();
                let (producer, mut cx) = self.lend_producer();
                producer.on_journal_timer(broker, has_others, &mut cx);
            }
            Timer::SendReports => {
                let (producer, mut cx) = self.lend_producer();
                producer.report_sends(&mut cx);
            }
            Timer::IdleTopics => {
                let (producer, mut cx) = self.lend_producer();
                producer.evict_idle_topics(&mut cx);
            }
            Timer::Renew(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_renew_timer(sub, &mut cx);
            }
            Timer::Claim(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_claim_timer(sub, &mut cx);
            }
            Timer::Handler(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_handler_timer(sub, &mut cx);
            }
            Timer::Agenda(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_agenda_timer(sub, &mut cx);
            }
            Timer::Stop(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_stop_timer(sub, &mut cx);
            }
            Timer::List(sub) => {
                let (lists, mut cx) = self.lend_lists();
                lists.on_timer(sub, &mut cx);
            }
            Timer::Calls => {
                let (caller, mut cx) = self.lend_caller();
                caller.on_timer(&mut cx);
            }
            Timer::Serve(sub) => {
                let (servers, mut cx) = self.lend_servers();
                servers.on_timer(sub, &mut cx);
            }
            Timer::Broadcast(broker) => {
                let (broadcasts, mut cx) = self.lend_broadcasts();
                broadcasts.on_timer(broker, &mut cx);
            }
            Timer::Announce => {
                if let Some((announcer, mut cx)) = self.lend_announcer() {
                    announcer.on_timer(&mut cx);
                }
                self.update_listing();
            }
            Timer::Roster => self.follow_roster(|_, _| {}),
            Timer::Stalls => {
                let (stalls, mut cx) = self.lend_stalls();
                stalls.on_timer(&mut cx);
            }
            Timer::Shutdown => self.on_shutdown_timer(),
        }
    }

    fn look_at_departed(&mut self, broker: BrokerId) {
        let consumed =
            self.consumers.is_drained(broker) && self.broadcasts.is_drained(broker) && self.lists.is_drained(broker);
        let nobody_needs_it = consumed && self.caller.is_drained(broker) && self.servers.is_drained(broker);
        let is_quiet = self.brokers.links.is_quiet(broker)
            && !self.producer.awaits_replicas(broker)
            && !self.producer.awaits_successor(broker);
        let empty = nobody_needs_it && is_quiet && !self.brokers.placement.waits_with_keys(broker);
        let consumes = !(self.consumers.is_empty() && self.lists.is_empty() && self.servers.is_empty());
        let status = DepartureStatus {
            connected: self.brokers.links.is_connected(broker),
            empty,
            is_read: consumes || !self.broadcasts.is_empty(),
            has_withdrawn: self.brokers.fleet.has_withdrawn(broker),
        };
        let (departures, mut cx) = self.lend_departures();
        let is_spare = departures.check(broker, status, &mut cx);
        self.brokers.fleet.set_spare(broker, is_spare);
    }
}
