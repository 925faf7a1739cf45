//! The numbers, names and descriptions of the invariants that the simulator checks.
//!
//! [`ALL`] is the list; follow its "Source" link to read it. Each invariant from 1 on has at least one mutant.
//! [`AnyScenario`](crate::scenario::AnyScenario) gives the bounds of invariants 66 to 78, under the scenarios that
//! check them.
//!
//! # Where they are checked
//!
//! Oracles check most invariants at every event of a run. The exceptions are:
//!
//! - Invariant 44 compares two runs, so only `flota-sim mutants` and the tests check it.
//! - Invariants 23, 24, 49 and 50 are checked by a separate simulation of the lease protocol, which `flota-sim mutants`
//!   and the `leases` tests run.
//!
//! # Exemptions
//!
//! - Fairness (16) exempts a broker that has fallen behind: a confirmation took 10 ms, or it has over 4 more
//!   unconfirmed sends than the least loaded broker (31 with eight or more brokers). That broker may lose turns and
//!   make them up later. The other brokers are still compared exactly.
//! - Ordering (22) is not checked for entries that a former owner read because the network delayed its read for longer
//!   than a lease lasts.
//! - Fencing tokens need not increase (46) after a broker lost data or its clock jumped.

/// The invariant that the model broker implements every command sent to it. A violation is a gap in the simulator.
pub const GAP: u8 = 0;
/// The number reported when a run panics, whether in Flota or in the simulator.
pub const PANIC: u8 = u8::MAX;
/// The number reported when an application's own check fails. See [`Sim`](crate::Sim).
pub const CHECK: u8 = PANIC - 1;

/// The number, name and description of every invariant, sorted by number.
pub const ALL: &[(u8, &str, &str)] = &[
    (0, "complete model", "the model broker implements every command that is sent"),
    (
        1,
        "no acknowledged message is lost",
        "a message reported as stored is acknowledged, dead-lettered, trimmed, lost in a crash or still stored",
    ),
    (2, "not sent is true", "no broker executes a send that was reported as not sent"),
    (3, "refused is true", "a send that was reported as refused changed nothing"),
    (
        4,
        "exactly one resolution",
        "each accepted operation is resolved once, before shutdown ends; a rejected one is never resolved",
    ),
    (5, "no phantom", "each delivered body equals a sent body, byte for byte"),
    (
        6,
        "one store per operation",
        "a message is stored twice only if an attempt was ambiguous and its policy allows a resend",
    ),
    (7, "cold start", "without a ready broker, an operation fails at its deadline, not earlier or later"),
    (8, "reply matches request", "each reply is matched to the command that caused it"),
    (9, "eviction, lower bound", "a broker does not expire until its interval plus 5 s after its last announcement"),
    (10, "eviction, upper bound", "a silent broker expires within one engine turn of its deadline"),
    (11, "down is prompt", "no message is routed to a withdrawn broker until it is announced again"),
    (
        12,
        "fleet view",
        "each service's fleet matches a reference model of the announcements; consumers keep a reachable broker",
    ),
    (13, "bad datagrams", "malformed and rejected datagrams change only counters"),
    (14, "admission", "no connection or credential goes to an address outside the allowed networks"),
    (15, "bounded fleet", "the fleet and its connections stay within their limits under any flood of announcements"),
    (
        16,
        "fairness",
        "unkeyed sends to a stable set of brokers that keep up differ by at most 1 (64 from 8 brokers, 128 from 16)",
    ),
    (17, "health", "no message is routed to a broker that is withdrawn, expired or not ready"),
    (18, "work conservation", "no unkeyed message waits while a ready broker has capacity"),
    (19, "at least once", "after faults heal, each stored message is delivered, and acknowledged if it is handled"),
    (20, "an acknowledgement is final", "an acknowledged entry is never delivered to that group again"),
    (21, "no acknowledgement without a verdict", "an entry is acknowledged only after a verdict"),
    (22, "order", "messages with one key are delivered in stream order, and one at a time if the group requires it"),
    (
        23,
        "lease exclusion",
        "two members never hold a valid lease on one partition, unless the server lost data or its clock jumped",
    ),
    (24, "belief inside truth", "a lease expires on the member before it expires on the server"),
    (25, "fencing", "a verdict under an old fencing token has no effect and is reported as fenced"),
    (26, "claims not too early", "an entry is claimed only after it has been idle for the configured time"),
    (27, "attempts", "a message is delivered at most the configured number of times and then dead-lettered once"),
    (28, "backoff", "a retry is never lost, never early and not much later than due"),
    (29, "credits", "a subscription never exceeds its in-flight limit, and uses the credit that it has"),
    (30, "list queues", "no list message is lost, and each is eventually handled"),
    (31, "broadcast", "a subscriber receives every message published while it is subscribed, if the broker retains it"),
    (32, "calls", "each call ends once, and a reply resolves only its own call"),
    (33, "coverage", "without faults and with at most a minute of clock skew, every call gets a reply"),
    (34, "no leaked keys", "every key has a TTL, except those that are meant to persist"),
    (35, "caps", "a cap removes an unhandled message only if it is older than all messages that the cap keeps"),
    (36, "names", "a consumer is deleted from its group only when it has no pending entries"),
    (37, "connections", "each broker has one command connection plus its read connections, and reconnects back off"),
    (38, "the wait contract", "a timeout call before the deadline produces no output and keeps the deadline"),
    (39, "no past deadline", "no input sets a deadline that has been reached, and a timeout leaves none"),
    (40, "no spin", "outputs per turn and timeouts without effect are bounded"),
    (41, "accounts", "the engine's counters match its data structures and stay within their limits"),
    (42, "shutdown", "a shutdown ends within its grace period plus the flush timeout, and no output follows"),
    (43, "replay", "replaying the recorded inputs on a fresh engine gives the same outputs"),
    (44, "fidelity", "without faults, each message has the same outcome with and without the real driver"),
    (45, "orphans", "an entry does not stay pending under a live consumer for long without being in flight"),
    (
        46,
        "fence",
        "a partition's tokens increase, unless the server lost them, its clock is behind and no member knew them",
    ),
    (
        47,
        "group coverage",
        "no entry is trimmed before every group has acknowledged it, or while a registered group is absent",
    ),
    (48, "progress in need", "consumers make progress while a broker's memory is full"),
    (49, "shares", "soon after a membership change, all partitions are owned in equal shares"),
    (
        50,
        "no needless move",
        "a rebalance moves no partition between two remaining members, and none without a membership change",
    ),
    (
        51,
        "drained before given",
        "a partition is released only after its messages are settled or its drain time has passed",
    ),
    (52, "retries are private", "a group never receives another group's retries"),
    (
        53,
        "scheduled messages",
        "a scheduled message is moved once, never early, not much later than due, and never lost",
    ),
    (54, "order of keys", "a broker stores one process's messages with one key in the order in which they were sent"),
    (
        55,
        "patience of keys",
        "a key moves only after its broker has been unavailable for a set time, or when a broker joins",
    ),
    (56, "expiry", "expired messages are not delivered, and no message is skipped before it expires"),
    (57, "copies", "a group with deduplication handles a message once even if it is stored twice"),
    (58, "heard once", "a subscriber receives each message once, and each broker's messages in stored order"),
    (59, "gaps", "a subscriber is told about messages that were trimmed before it read them"),
    (60, "held messages", "a list message that is in flight is not delivered to another consumer"),
    (
        61,
        "delays of lists",
        "a delayed list message is never early, and a consumer asks for it as soon as it is notified",
    ),
    (62, "moves", "a drain loses no message, and leaves a message on two brokers only if it is interrupted"),
    (63, "emptied", "a broker that a drain reports as empty holds no messages and receives no more"),
    (64, "paused groups", "a paused group receives no messages until it is resumed"),
    (65, "requests in hand", "without faults, a request is served once, even if its server is shutting down"),
    (
        66,
        "fault isolation",
        "despite a permanent fault, sends and calls succeed and work on readable brokers finishes in bounded time",
    ),
    (67, "memory is freed", "a stream that all groups have acknowledged becomes empty without further traffic"),
    (
        68,
        "stalls are reported",
        "each process that a permanent fault affects warns about it, without repeats or a false recovery",
    ),
    (
        69,
        "signed announcements",
        "with a key, no forged, stale or replayed datagram changes the fleet, and clock skew is reported",
    ),
    (
        70,
        "load-aware shares",
        "a slow broker gets few unkeyed sends and calls, is probed, keeps its keys and regains its share when it recovers",
    ),
    (
        71,
        "slow brokers are isolated",
        "a slow broker does not hold up consumers and servers, and its backlog still drains",
    ),
    (
        72,
        "replicated sends",
        "a failover loses no confirmed message, and no connection stores a replicated message twice",
    ),
    (73, "short delays", "without faults, a scheduled message is moved at most 1.5 s late, also on a quiet topic"),
    (
        74,
        "retired disks",
        "a drained broker confirms no further send, and deleting its disks loses no confirmed message",
    ),
    (75, "invisible moves", "a moved message keeps its attempt number, due time, expiry, deduplication and key order"),
    (
        76,
        "cost of a crowd",
        "a large group costs at most 15 commands per message, and its idle cost grows little with each member",
    ),
    (
        77,
        "idle workers",
        "while a worker is idle, a message waits for round trips (4 s after a fault), a claim for one claim scan, and a released entry for 1 s",
    ),
    (
        78,
        "own failures only",
        "a broken worker, a stop or an outage dead-letters no good message, and a poison message still is",
    ),
    (79, "grace period", "a shutdown ends no accepted send before its grace period is over"),
];

/// Returns an invariant's short name, or `unnamed` for an unknown number.
#[must_use]
pub fn name(number: u8) -> &'static str {
    match number {
        PANIC => "a panic",
        CHECK => "your check",
        _ => ALL.iter().find(|(id, ..)| *id == number).map_or("unnamed", |(_, name, _)| name),
    }
}

/// Returns the label used in reports, such as `invariant 9 (eviction, lower bound)` or `panic`.
#[must_use]
pub fn title(number: u8) -> String {
    match number {
        PANIC => "panic".to_string(),
        CHECK => name(CHECK).to_string(),
        _ => format!("invariant {number} ({})", name(number)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flota_core::mutant::Mutant;

    #[test]
    fn every_invariant_that_a_mutant_violates_has_a_name() {
        for mutant in Mutant::ALL {
            for number in mutant.invariants() {
                assert_ne!(name(*number), "unnamed", "{mutant} breaks {number}");
            }
        }
        assert!(ALL.is_sorted_by(|a, b| a.0 < b.0));
    }
}
