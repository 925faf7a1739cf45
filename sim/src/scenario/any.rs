//! The extensible list of scenarios. [`Scenario`] is a closed enum and cannot gain variants.

use super::{
    Scenario, Seldom, crowd, crowd_queues, large_keyspace, permanent, planned, replicated, scale_in, short_delays,
    signed, sometimes, swarm, unequal, workers,
};
use crate::oracle::Marks;
use crate::plan::ExtendedPlan;

/// Any scenario, including those that need an [`ExtendedPlan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnyScenario {
    /// A scenario whose faults all heal.
    Basic(Scenario),
    /// One or two brokers fail under load and never recover, while at least one stays healthy.
    ///
    /// The workload is topics (shared or ordered, with retries and deduplication), lists, calls or broadcast, mostly
    /// with a small `in_flight`. Some runs also restart a service. In full fidelity, half of the runs have consumer
    /// loops await each receipt, and half of those leave `in_flight` unset.
    ///
    /// | Fault | Effect | Expected warning |
    /// |---|---|---|
    /// | `ProcessDead` | Connections are refused | `broker_unavailable` |
    /// | `MachineDead`, `Frozen` | Connections or commands time out | `broker_unavailable` or `read_stalled` |
    /// | `MemoryLimit` | `maxmemory` is a few kilobytes, or 1 byte so that trimming never helps | `memory_full` |
    /// | `ReadsRefused` | Read connections are refused, while command connections work | `read_stalled` |
    /// | `CloneOf` | A second server starts from a copy of a live broker's disk | `duplicate_store` |
    ///
    /// The safety invariants apply as in every run. Three more replace the liveness checks that assume a healed fleet:
    ///
    /// - Invariant 66: messages on every readable broker are finished 30 s after the workload ends (130 s for lists
    ///   after a service restart or a clone). Calls that start 15 s after the last fault are answered.
    /// - Invariant 67: a fully acknowledged stream is empty 30 s after its retention of 60 s has passed.
    /// - Invariant 68: the warning comes within 8 s of the time at which the process can notice the fault.
    ///
    /// A plan file lists these faults under `permanent_faults`. Run such a plan with
    /// [`Trial::extended`](crate::Trial::extended) and shrink it with
    /// [`shrink_extended`](crate::shrink::shrink_extended).
    Permanent,
    /// All brokers but one are drained for shutdown under load, often at the same time. The drains take messages from
    /// running consumers, and meet the faults of [`Scenario::Operator`]. Invariants 62 and 63 apply.
    ScaleIn,
    /// Announcements are signed, and an attacker without the key forges and replays datagrams while brokers and services
    /// restart. Clocks differ by up to 24 s, and in some runs one broker's clock leaves the window and returns.
    ///
    /// Invariant 69 applies in addition to the usual ones.
    Signed,
    /// Up to half of 2 to 10 brokers answer 30 to 200 ms late or have less capacity, and then recover. The load is sends,
    /// list pushes or calls, open-loop or closed-loop, or a backlog for one consumer. There are no other faults.
    ///
    /// Two invariants apply in addition to the usual ones. A service has 1.5 s to notice a slow broker.
    ///
    /// | Invariant | Bound |
    /// |---|---|
    /// | 70 | Sequential sends to equal brokers rotate, and keys never move |
    /// | 70 | A slow broker gets at most a quarter of an equal share, and a late one gets a probe within 3 s |
    /// | 70 | Every broker gets 3/4 of an equal share before a slowdown, and 3 s after it (12 s if it was capped) |
    /// | 70 | Saturated brokers of unequal capacity store 85% of the sum of their capacities |
    /// | 71 | While healthy brokers have a backlog, a consumer keeps 80% of its rate, less one credit per slow broker |
    /// | 71 | A slow broker with a backlog delivers a message at least every 1.5 s |
    /// | 71 | At most 8% of calls take as long as the slow broker's replies |
    ///
    /// Fewer brokers use a consumer's credit less well, so 90% of the rate that the healthy brokers would give alone is
    /// also enough for invariant 71 (80% if only one is healthy). With less than two credits per stream, they give one message
    /// per stream and round trip.
    ///
    /// Each workload has a fixed length of at most [`usual_ms`](Self::usual_ms). A longer duration does not extend it.
    Unequal,
    /// Each broker has a replica that lags and sometimes freezes, and most sends wait for it. Primaries lose their disks
    /// and fail over to the replica, while connections close and brokers refuse writes.
    ///
    /// Invariant 72 applies in addition to the usual ones, except for those on routing (16 to 18).
    Replicated,
    /// [`Scenario::Lists`] on brokers with a million unrelated keys. Invariant 30 then also requires that a dead
    /// consumer's messages are requeued within 130 s.
    LargeKeyspace,
    /// A few messages with delays of 0.2 to 2.5 s on quiet topics, with the default settings and without faults.
    /// Invariant 73 applies in addition to the usual ones.
    ShortDelays,
    /// Drains by hand and for shutdown overlap with failovers of sources and targets, group changes and restarts. The
    /// disks of a broker are deleted when its drain succeeds. Always runs in full fidelity.
    ///
    /// Up to three of 2 to 4 brokers are drained, and a failover leaves two primaries for up to 10 s. Groups are
    /// running, paused, absent, created while a broker is down, or created after the drains.
    ///
    /// Invariants 74 and 75 apply in addition to those of [`Scenario::Operator`], with these exemptions, which a run
    /// counts among its marks:
    ///
    /// - A drained broker confirms no further send (74), without exception.
    /// - A replaced primary confirms no send after 3 s (74), except while its successor has a fault.
    /// - Every group handles every confirmed message (74), except:
    ///   - a message that expired or was dead-lettered, or whose broker was full before it knew the group;
    ///   - an older message, if the group was created after the drains began and the topic has other groups;
    ///   - a send that a failover discarded before every replica had confirmed it, if its producer reported
    ///     `sends_possibly_lost` or ended.
    /// - Attempt numbers continue (75), except for a message that was stored twice, or whose last delivery came after a
    ///   drain began, was released by a shutdown or may have been undone by a failover.
    /// - A handled id is not handled again (75), except during a failover, an outage or a restart, or in the 4 s after one.
    /// - A key's order holds (75), except:
    ///   - if a drain has reported `order_at_risk` for the group, and the group ran during the drains or the key went
    ///     from one draining broker to another;
    ///   - for a resent message whose first copy has expired;
    ///   - if a server is down or full during the drains, or a drain or a producer restarts;
    ///   - for a key that its producer moved off a broker that was not draining, or whose new home was failing over
    ///     when a drain for shutdown ran out of time.
    Planned,
    /// One group of 8 to 40 workers, most with 1 to 3 credits, on 1 to 4 brokers with 1 to 16 partitions. A quarter of the
    /// runs use a namespace.
    ///
    /// First come trickles, bursts, retries, releases and short delays. Most runs add one kind of trouble: many workers are killed
    /// or frozen, all restart in turn, the group is paused, or a broker is drained or fails over. Then the group idles for
    /// 15 s and handles 10 messages a second for 15 s, while the commands of all brokers are counted, inside scripts too.
    ///
    /// | Invariant | Bound |
    /// |---|---|
    /// | 73 | A delay above 1.5 s is 50 ms late at most, and one of 1 s 550 ms; 1 s if it closely follows another message |
    /// | 76 | An idle broker executes 2 commands a second per worker, plus 15 and 3 per stream for the group |
    /// | 76 | A message costs 15 commands above that run's idle rate |
    /// | 77 | While a worker is idle, a message waits 16 round trips, plus 2 per stream and 4 per busy worker or other read |
    /// | 77 | While a worker is idle, an entry is claimed within 1.2 claim periods of becoming claimable, and a released one within 1 s |
    ///
    /// For 6 s after a fault, a message may wait 4 s. A graceful restart does not count as a fault. Runs with a pause, or
    /// with a drain that moves messages, use full fidelity and the other oracles of [`Scenario::Operator`].
    Crowd,
    /// 60 workers with one credit share a list queue (even seeds) or a service (odd seeds) on 1 to 4 brokers. They idle for
    /// 15 s and work for 15 s. Then all but one or two are killed or stopped, under delayed messages or calls.
    ///
    /// | Invariant | Bound |
    /// |---|---|
    /// | 76 | An idle broker executes 2 commands a second per list consumer, and 5 per server; a list message costs 15 more |
    /// | 77 | A list message is 1.1 s late at most |
    /// | 77 | A request waits 500 ms, or 1.4 s just after the fault; one at a killed server is served again within 5.4 s |
    CrowdQueues,
    /// The messages are good, and the workers of one group have trouble. Always runs in full fidelity.
    ///
    /// | Seed modulo 4 | Trouble | Also in some runs |
    /// |---|---|---|
    /// | 0, 1 | One worker fails every message, and one message crashes every worker | a drain, a failover, exclusive partitions |
    /// | 2 | 30 restarts interrupt long jobs, with `max_deliveries` 1 | a drain, exclusive partitions |
    /// | 3 | A broker is down for longer than `claim_idle` under long jobs, with `max_deliveries` 1 | |
    ///
    /// Invariant 78 applies: the message that crashes every worker is dead-lettered, and no other. Beside a broken worker,
    /// the oracles that assume full speed are off.
    Workers,
}

impl From<Scenario> for AnyScenario {
    fn from(scenario: Scenario) -> Self {
        Self::Basic(scenario)
    }
}

impl AnyScenario {
    /// All scenarios.
    pub fn all() -> impl Iterator<Item = Self> {
        Scenario::ALL.into_iter().map(Self::Basic).chain([
            Self::Permanent,
            Self::ScaleIn,
            Self::Signed,
            Self::Unequal,
            Self::Replicated,
            Self::LargeKeyspace,
            Self::ShortDelays,
            Self::Planned,
            Self::Crowd,
            Self::CrowdQueues,
            Self::Workers,
        ])
    }

    /// The scenario with this command-line name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|scenario| scenario.name() == name)
    }

    /// The name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Basic(scenario) => scenario.name(),
            Self::Permanent => permanent::NAME,
            Self::ScaleIn => scale_in::NAME,
            Self::Signed => signed::NAME,
            Self::Unequal => unequal::NAME,
            Self::Replicated => replicated::NAME,
            Self::LargeKeyspace => large_keyspace::NAME,
            Self::ShortDelays => short_delays::NAME,
            Self::Planned => planned::NAME,
            Self::Crowd => crowd::NAME,
            Self::CrowdQueues => crowd_queues::NAME,
            Self::Workers => workers::NAME,
        }
    }

    /// A one-line description.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Basic(scenario) => scenario.what(),
            Self::Permanent => "faults that never heal: dead broker, full memory, refused reads, clone",
            Self::ScaleIn => "several brokers are drained for shutdown at the same time",
            Self::Signed => "signed announcements with forgeries, replays and skewed clocks",
            Self::Unequal => "some brokers answer late or have less capacity, and then recover",
            Self::Replicated => "replicated sends while replicas freeze and primaries fail over",
            Self::LargeKeyspace => "list consumers crash on brokers with a million unrelated keys",
            Self::ShortDelays => "messages with short delays on quiet topics",
            Self::Planned => "drains, failovers, group changes and restarts overlap",
            Self::Crowd => "8 to 40 workers with little credit share one group",
            Self::CrowdQueues => "60 workers share a list queue or a service, and nearly all leave",
            Self::Workers => "good messages meet a broken worker, rolling restarts or a broker's outage",
        }
    }

    /// The default duration of the workload, in simulated milliseconds.
    #[must_use]
    pub fn usual_ms(self) -> u64 {
        match self {
            Self::Basic(scenario) => scenario.usual_ms(),
            Self::Permanent => 18_000,
            Self::ScaleIn => 60_000,
            Self::Signed => 45_000,
            Self::Unequal => 21_000,
            Self::Replicated => 30_000,
            Self::LargeKeyspace => Scenario::Lists.usual_ms(),
            Self::ShortDelays => 15_000,
            Self::Planned => 50_000,
            Self::Crowd => 20_000,
            Self::CrowdQueues => 15_000,
            Self::Workers => 30_000,
        }
    }

    /// Generates the plan of a seed, with a workload that lasts `for_ms`.
    #[must_use]
    pub fn draw(self, seed: u64, for_ms: u64) -> ExtendedPlan {
        match self {
            Self::Basic(Scenario::Swarm) => swarm::draw(seed, for_ms),
            Self::Basic(scenario) => scenario.draw(seed, for_ms).into(),
            Self::Permanent => permanent::draw(seed, for_ms),
            Self::ScaleIn => scale_in::draw(seed, for_ms),
            Self::Signed => signed::draw(seed, for_ms),
            Self::Unequal => unequal::draw(seed, for_ms),
            Self::Replicated => replicated::draw(seed, for_ms),
            Self::LargeKeyspace => large_keyspace::draw(seed, for_ms),
            Self::ShortDelays => short_delays::draw(seed, for_ms),
            Self::Planned => planned::draw(seed, for_ms),
            Self::Crowd => crowd::draw(seed, for_ms),
            Self::CrowdQueues => crowd_queues::draw(seed, for_ms),
            Self::Workers => workers::draw(seed, for_ms),
        }
    }

    /// The coverage marks that `runs` runs hit too rarely. See [`Scenario::seldom`].
    #[must_use]
    pub fn seldom(self, runs: u64, marks: &Marks) -> Vec<Seldom> {
        match self {
            Self::Basic(scenario) => scenario.seldom(runs, marks),
            Self::Permanent => sometimes::seldom(permanent::COVERAGE, runs, marks),
            Self::ScaleIn => sometimes::seldom(scale_in::COVERAGE, runs, marks),
            Self::Signed => sometimes::seldom(signed::COVERAGE, runs, marks),
            Self::Unequal => sometimes::seldom(unequal::COVERAGE, runs, marks),
            Self::Replicated => sometimes::seldom(replicated::COVERAGE, runs, marks),
            Self::LargeKeyspace => sometimes::seldom(large_keyspace::COVERAGE, runs, marks),
            Self::ShortDelays => sometimes::seldom(short_delays::COVERAGE, runs, marks),
            Self::Planned => sometimes::seldom(planned::COVERAGE, runs, marks),
            Self::Crowd => sometimes::seldom(crowd::COVERAGE, runs, marks),
            Self::CrowdQueues => sometimes::seldom(crowd_queues::COVERAGE, runs, marks),
            Self::Workers => sometimes::seldom(workers::COVERAGE, runs, marks),
        }
    }
}
