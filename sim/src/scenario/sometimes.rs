//! The coverage minimums of each scenario. A scenario that no longer reaches the situations it was written for would
//! pass without testing them.

use super::Scenario;
use crate::oracle::Marks;

/// The number of seeds that the coverage minimums refer to.
pub const SEEDS: u64 = 200;
/// Fewer runs than this are too small a sample for the minimums.
const ENOUGH: u64 = SEEDS / 2;

/// A coverage mark that a batch of runs hit too rarely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seldom {
    /// The name of the mark. See [`Marks::describe`].
    pub mark: &'static str,
    /// The number of hits.
    pub hits: u64,
    /// The minimum expected for this number of runs.
    pub least: u64,
}

impl Scenario {
    /// Returns the coverage marks that `runs` fast-fidelity runs of this scenario hit too rarely. Returns none for
    /// fewer than half of [`SEEDS`] runs.
    #[must_use]
    pub fn seldom(self, runs: u64, marks: &Marks) -> Vec<Seldom> {
        seldom(self.sometimes(), runs, marks)
    }

    /// Returns the marks that this scenario must hit, each with its minimum hits in [`SEEDS`] seeds. A minimum is about
    /// a quarter of the count measured when it was set.
    #[must_use]
    pub fn sometimes(self) -> &'static [(&'static str, u64)] {
        match self {
            Self::Swarm => &[
                ("NOGROUP answered and the group made again", 5),
                ("NOSCRIPT answered and the script sent again", 83),
                ("a broker expired with sends in flight", 4),
                ("a full broker was probed", 310),
                ("a full fleet refused a newcomer", 9600),
                ("a message was stored twice", 8),
                ("another GUID spoke for a known address", 10000),
                ("entry recovered by its own name", 29),
                ("poison sent to the dead letters by a claim", 110),
            ],
            Self::Churn => &[
                ("a broker said goodbye and was back within a second", 100),
                ("a known GUID spoke for another address", 210),
                ("a send gave up", 350),
                ("an ambiguous send was executed", 130),
                ("an ambiguous send was not executed", 320),
                ("two dials of one address raced", 4500),
            ],
            Self::Crash => &[
                ("claimed from a dead consumer", 550),
                ("delivery claimed while its handler still runs", 3),
                ("liveness entered with pending entries on two brokers", 13),
                ("poison sent to the dead letters by a claim", 73),
                ("released entry taken by another", 49),
                ("suspect claimed to run alone", 230),
            ],
            Self::Partition => &[
                ("a broker expired with sends in flight", 21),
                ("a message was stored twice", 100),
                ("a send gave up", 500),
                ("an ambiguous send was executed", 150),
                ("entry recovered by its own name", 50),
                ("two dials of one address raced", 3600),
            ],
            Self::Flood => &[
                ("a damaged datagram was admitted", 6),
                ("a full fleet refused a newcomer", 100000),
                ("another GUID spoke for a known address", 46000),
                ("two dials of one address raced", 2900),
            ],
            Self::Clocks => &[
                ("claimed from a dead consumer", 740),
                ("delivery claimed while its handler still runs", 9),
                ("retry due and delivered again", 850),
                ("suspect claimed to run alone", 350),
            ],
            Self::Poison => &[
                ("claimed from a dead consumer", 2600),
                ("poison sent to the dead letters by a claim", 520),
                ("retry due and delivered again", 2400),
                ("suspect claimed to run alone", 1300),
                ("unsubscribed while handlers were running", 69),
            ],
            Self::Retries => &[
                ("claimed from a dead consumer", 3100),
                ("poison sent to the dead letters by a claim", 150),
                ("retry due and delivered again", 6800),
                ("scheduled message due and moved", 2700),
            ],
            Self::Rolling => &[
                ("a broker said goodbye and was back within a second", 8),
                ("an ambiguous send was not executed", 270),
                ("released entry taken by another", 76),
                ("unsubscribed while handlers were running", 50),
            ],
            Self::Conditions => &[
                ("a cap removed what somebody had not handled", 70),
                ("a full broker was probed", 2400),
                ("a send gave up", 1900),
                ("body trimmed while it was pending", 960),
                ("pending entry without a body acknowledged", 180),
                ("the backlog was full", 640),
            ],
            Self::Answers => &[
                ("a message was stored twice", 610),
                ("acknowledgement of an entry that was elsewhere already", 230),
                ("an ambiguous send was executed", 230),
                ("entry recovered by its own name", 700),
                ("short write", 340),
            ],
            Self::Keys => &[("a key moved to another broker", 480), ("an ambiguous send was executed", 120)],
            Self::Copies => {
                &[("a message was stored twice", 900), ("a copy was not handled", 1000), ("a message expired", 250)]
            }
            Self::Operator => &[
                ("a broker was emptied", 110),
                ("a group was paused", 150),
                ("a message was moved to another broker", 1800),
                ("dead letters were replayed", 130),
            ],
            Self::Lists => &[
                ("NOSCRIPT answered and the script sent again", 150),
                ("a consumer was told that a message is due", 3600),
                ("a full broker was probed", 500),
                ("a message that had waited for its time was taken", 2000),
                ("a message was stored twice", 30),
                ("a message was taken from its queue again", 2500),
            ],
            Self::Calls => &[
                ("NOSCRIPT answered and the script sent again", 150),
                ("a call ended with its broker", 400),
                ("a call was answered", 50000),
                ("a request was served again", 5),
                ("an answer came too late", 70),
            ],
            Self::Broadcast => &[
                ("a broker lost what a listener may not have heard", 150),
                ("a listener was trimmed past", 75),
                ("a message was stored twice", 160),
            ],
            Self::Rebalance => &[
                ("poison sent to the dead letters by a claim", 100),
                ("released entry taken by another", 210),
                ("retry due and delivered again", 430),
                ("taken over from a former owner", 950),
                ("unsubscribed while handlers were running", 26),
            ],
            Self::Pause => &[
                ("a message in hand was fenced", 39),
                ("a verdict came too late", 46),
                ("entry recovered by its own name", 85),
                ("taken over from a former owner", 1200),
            ],
            Self::Takeover => &[
                ("a message in hand was fenced", 4),
                ("a verdict came too late", 49),
                ("claimed from a dead consumer", 110),
                ("suspect claimed to run alone", 420),
                ("taken over from a former owner", 1200),
            ],
            Self::Exclusive => &[
                ("NOGROUP answered and the group made again", 9),
                ("a message in hand was fenced", 9),
                ("a verdict came too late", 56),
                ("entry recovered by its own name", 48),
                ("poison sent to the dead letters by a claim", 87),
                ("read by who had lost the partition", 21),
                ("taken over from a former owner", 933),
            ],
            Self::Wide => &[("one of many brokers got several messages", 700)],
            Self::Calm => &[
                ("a lane was at its limit", 150),
                ("recorded inputs gave the same outputs again", 37),
                ("short write", 430000),
                ("unsubscribed while handlers were running", 20),
            ],
            // `large` is too slow to run in batches, and `idle` sends no messages.
            Self::Large | Self::Idle => &[],
        }
    }
}

/// The marks that fall short of their minimum hits per [`SEEDS`] runs.
pub(super) fn seldom(minimums: &[(&'static str, u64)], runs: u64, marks: &Marks) -> Vec<Seldom> {
    if runs < ENOUGH {
        return Vec::new();
    }
    // Rare events vary more in a small batch, so its minimums are halved.
    let share = if runs < SEEDS { runs / 2 } else { runs };
    let expected = minimums.iter().map(|(mark, least)| Seldom {
        mark,
        hits: marks.hits(mark),
        least: least.saturating_mul(share) / SEEDS,
    });
    expected.filter(|seldom| seldom.hits < seldom.least).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_for_rare_marks_scales_with_the_runs() {
        let (mark, least) = Scenario::Crash.sometimes()[0];
        let mut marks = Marks::default();
        (0..least).for_each(|_| marks.hit(mark));
        let names = |runs| Scenario::Crash.seldom(runs, &marks).iter().any(|seldom| seldom.mark == mark);
        assert!(!names(SEEDS - 1) && !names(SEEDS));
        assert!(names(2 * SEEDS));
    }
}
