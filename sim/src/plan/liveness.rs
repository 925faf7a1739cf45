//! Time bounds for recovery after all faults have ended.

use flota_core::script::Script;

use super::{Calls, Chore, Consume, Errand, Exclusive, Fate, Fault, HOLD_MS, Plan, Trouble, Work};

/// The time after [`Plan::heal_at_ms`] from which every call must get a reply, in milliseconds. It allows for evicted
/// brokers to be announced and reconnected, and for the requests held by dead servers to be released.
pub const CALM_MS: u64 = 40_000;
/// So long calls go on after that: all differences between the minutes of two clocks come about.
const CALLS_MS: u64 = 75_000;
/// The size of the commands that store and acknowledge a message, without its body.
const COMMAND_BYTES: u64 = 250;

impl Plan {
    /// The time allowed for recovery after all faults have ended, in milliseconds. It is the sum of the worst-case
    /// timeouts, backoffs, retries, transfers and handler times that may still be outstanding.
    #[must_use]
    pub fn liveness_ms(&self) -> u64 {
        let knobs = &self.knobs;
        let deliveries = u64::from(knobs.max_deliveries);
        let retries: u64 = (0..deliveries).map(|n| (knobs.retry_base_ms << n.min(20)).min(knobs.retry_cap_ms)).sum();
        let eviction = 60_000 + 5_000;
        // With one message in hand at a time those that do not end, or end their process, come one after the other.
        let tedious = |work: &&Work| matches!(work.fate, Fate::Hang | Fate::Crash(_) | Fate::Slow(_));
        let tedious = self.work.iter().filter(tedious).count() as u64 + 1;
        let once = knobs.handler_timeout_ms + knobs.claim_idle_ms + knobs.claim_period_ms;
        let handlers = tedious * deliveries * once;
        // On a clock that was set back everything is that much younger than it is: idle times and delays start over.
        let back = |fault: &Fault| match fault.what {
            Trouble::BrokerStep { by_ms, .. } => by_ms.min(0).unsigned_abs(),
            _ => 0,
        };
        let back: u64 = self.faults.iter().map(back).sum();
        // Those of one key come one after the other.
        let slowest = self.services.iter().flat_map(|service| &service.consumes).map(|of| of.handler_us / 500).max();
        let slowest = if knobs.per_key > 0 { slowest.unwrap_or(0) } else { 0 };
        let backlog = self.work.len() as u64 * (20 + slowest);
        let sum = eviction
            + 2 * knobs.backoff_cap_ms
            + knobs.send_init_ms
            + retries * 2
            + handlers
            + backlog
            + back
            + self.transfer_ms();
        sum + self.sharing_ms(retries) + self.holding_ms() + self.calling_ms() + self.operating_ms() + 30_000
    }

    /// The time to write all messages and scripts through one send buffer. A full buffer empties when its slowest segment
    /// arrives, and it can hold so many segments that several have a latency spike.
    fn transfer_ms(&self) -> u64 {
        let network = &self.network;
        let bytes: u64 = self.work.iter().map(|work| u64::from(work.bytes) + COMMAND_BYTES).sum();
        let spikes_us = if network.spike > 0 { 3 * network.spike_us } else { 0 };
        (bytes + self.script_bytes()) / network.send_buffer.max(1)
            * (network.latency_us + 3 * network.jitter_us + spikes_us)
            / 1_000
    }

    /// A process that a message has crashed sends the text of a consumer's scripts again after its restart.
    fn script_bytes(&self) -> u64 {
        let scripts = [Script::Ensure, Script::Due, Script::Claim, Script::Trim, Script::Retry, Script::Dead];
        let crashes = |work: &Work| if let Fate::Crash(times) = work.fate { u32::from(times) } else { 0 };
        let restarts: u64 = self.work.iter().map(|work| u64::from(crashes(work).min(self.knobs.max_deliveries))).sum();
        restarts * scripts.iter().map(|script| script.text().len() as u64).sum::<u64>()
    }

    /// What operators add to that: after a restart they do everything again.
    fn operating_ms(&self) -> u64 {
        let needs = |errand: &Errand| match errand.what {
            Chore::Empty { .. } => 120_000,
            Chore::Pause { for_ms, .. } => for_ms + 10_000,
            Chore::Replay { .. } => 10_000,
        };
        self.services.iter().flat_map(|service| &service.errands).map(needs).sum()
    }

    /// What calls add to that.
    fn calling_ms(&self) -> u64 {
        let calls = self.services.iter().any(|service| !service.calls.is_empty());
        if calls { CALM_MS + CALLS_MS + 2 * Calls::PATIENCE_MS } else { 0 }
    }

    /// Whether the true time `us`, in microseconds, is within the period in which callers make calls.
    #[must_use]
    pub fn is_calling_at(&self, us: u64) -> bool {
        us < (self.heal_at_ms + CALM_MS + CALLS_MS) * 1_000
    }

    /// Whether the plan has callers that are still making calls at the true time `us`, in microseconds.
    #[must_use]
    pub fn has_calls_at(&self, us: u64) -> bool {
        self.is_calling_at(us) && self.services.iter().any(|service| !service.calls.is_empty())
    }

    /// What list queues add to that: what the dead held is found when its time is over, and some handlers take long.
    fn holding_ms(&self) -> u64 {
        let held = self.work.iter().filter(|work| work.fate == Fate::Hold).count() as u64;
        if self.services.iter().any(|service| !service.takes.is_empty()) { 120_000 + held * HOLD_MS } else { 0 }
    }

    /// What exclusive partitions add to that: leases run out, and are shared out anew; what is in hand is drained; and in
    /// a line one message waits for the other, and for all of its retries.
    fn sharing_ms(&self, retries_ms: u64) -> u64 {
        let all: Vec<(&Consume, Exclusive)> = self
            .services
            .iter()
            .flat_map(|service| &service.consumes)
            .filter_map(|of| Some((of, of.exclusive?)))
            .collect();
        if all.is_empty() {
            return 0;
        }
        let knobs = &self.knobs;
        let change = 3 * knobs.lease_ttl_ms + knobs.handler_timeout_ms + 5_000 + 3 * knobs.block_ms;
        let blocked = if all.iter().any(|(_, exclusive)| exclusive.block) {
            let again =
                |work: &&Work| matches!(work.fate, Fate::Retry(_) | Fate::Fails(_) | Fate::Hang | Fate::Crash(_));
            self.work.iter().filter(again).count() as u64 * retries_ms
        } else {
            0
        };
        let lines = all.iter().any(|(_, exclusive)| exclusive.has_lines());
        let slowest = if lines { all.iter().map(|(of, _)| of.handler_us / 1000 * 2).max().unwrap_or(0) } else { 0 };
        2 * change + blocked + self.work.len() as u64 * slowest
    }
}
