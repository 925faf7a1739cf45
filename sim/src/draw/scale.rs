//! Maps simulated time to x coordinates.

/// The x coordinate of time zero. Labels go to its left.
pub(super) const LEFT: f64 = 92.0;

/// The length of a skipped period on the axis, in microseconds.
const SKIP_US: u64 = 3_000_000;

/// The time axis. The recovery phase can be long and has few events, so it may be compressed.
#[derive(Clone, Copy)]
pub(super) struct Scale<'a> {
    /// Periods that are drawn as short as [`SKIP_US`]. All other times in this type count them as that long.
    skips: &'a [(u64, u64)],
    end: u64,
    /// The x coordinate of the end of the run.
    right: f64,
    /// The number of histogram bars.
    bins: usize,
    /// The time at which compression begins, in microseconds.
    bend: u64,
    /// The x coordinate of `bend`.
    bend_x: f64,
}

impl<'a> Scale<'a> {
    /// Creates an axis from zero to `end`. The time after `healed` takes at most a quarter of it. Both are in
    /// microseconds.
    pub(super) fn to(end: u64, healed: u64, right: f64, bins: usize) -> Self {
        let end = end.max(1);
        if healed > 0 && end > healed + healed / 3 {
            return Self { skips: &[], end, right, bins, bend: healed, bend_x: LEFT + (right - LEFT) * 0.75 };
        }
        Self { skips: &[], end, right, bins, bend: end, bend_x: right }
    }

    /// Shortens these periods, which are in order of time. The axis must not be bent.
    pub(super) fn skipping(self, skips: &'a [(u64, u64)]) -> Self {
        let scale = Self { skips, ..self };
        Self { end: scale.shortened(self.end), bend: scale.shortened(self.bend), ..scale }
    }

    fn shortened(&self, at: u64) -> u64 {
        let cuts = self.skips.iter().map(|(from, to)| at.min(*to).saturating_sub(from + SKIP_US));
        at - cuts.sum::<u64>()
    }

    /// The inverse of [`shortened`](Self::shortened).
    fn lengthened(&self, at: u64) -> u64 {
        let cut = |(from, to): &(u64, u64)| (to - from).saturating_sub(SKIP_US);
        self.skips.iter().fold(at, |at, skip| if at >= skip.0 + SKIP_US { at + cut(skip) } else { at })
    }

    pub(super) fn right(&self) -> f64 {
        self.right
    }

    pub(super) fn is_bent(&self) -> bool {
        self.bend < self.end
    }

    pub(super) fn x(&self, at: u64) -> f64 {
        let at = self.shortened(at).min(self.end);
        if at <= self.bend {
            return LEFT + (self.bend_x - LEFT) * at as f64 / self.bend as f64;
        }
        self.bend_x + (self.right - self.bend_x) * (at - self.bend) as f64 / (self.end - self.bend) as f64
    }

    /// Returns the time at an x coordinate.
    fn at(&self, x: f64) -> u64 {
        if x <= self.bend_x {
            return ((x - LEFT) / (self.bend_x - LEFT) * self.bend as f64).max(0.0) as u64;
        }
        self.bend + ((x - self.bend_x) / (self.right - self.bend_x) * (self.end - self.bend) as f64) as u64
    }

    /// Returns round times for the grid, in microseconds, in both the normal and the compressed part.
    pub(super) fn ticks(&self) -> Vec<u64> {
        let mut ticks: Vec<u64> = round(0, self.bend, 11).collect();
        if self.is_bent() {
            ticks.extend(round(self.bend, self.end, 3));
        }
        ticks.into_iter().map(|at| self.lengthened(at)).collect()
    }

    /// The part of the axis that a moment falls into, of [`Self::bins`].
    pub(super) fn bin(&self, at: u64) -> usize {
        let part = (self.x(at) - LEFT) / (self.right - LEFT);
        ((part * self.bins as f64) as usize).min(self.bins - 1)
    }

    /// Returns the x coordinate and the time at which a histogram bar begins.
    pub(super) fn bin_begins(&self, bin: usize) -> (f64, u64) {
        let x = LEFT + (self.right - LEFT) * bin as f64 / self.bins as f64;
        (x, self.lengthened(self.at(x)))
    }

    pub(super) fn bins(&self) -> usize {
        self.bins
    }
}

/// Returns about `many` round times after `from` and up to `to`.
fn round(from: u64, to: u64, many: u64) -> impl Iterator<Item = u64> {
    const STEPS_S: [u64; 12] = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1_800, 3_600];
    let steps = STEPS_S.into_iter().map(|s| s * 1_000_000);
    let step = steps.clone().find(|step| (to - from) / step <= many).unwrap_or((to - from) / many);
    let first = if from == 0 { 0 } else { from / step + 1 };
    (first..).map(move |n| n * step).take_while(move |at| *at <= to)
}

/// Converts timed changes into `(from, to, value)` intervals.
pub(super) fn spans<T: Copy>(changes: &[(u64, T)], end: u64) -> impl Iterator<Item = (u64, u64, T)> + '_ {
    changes.iter().enumerate().map(move |(n, (from, what))| {
        let to = changes.get(n + 1).map_or(end, |(at, _)| *at);
        (*from, to, *what)
    })
}

/// Returns a row for each interval, using the first row in which it overlaps no other.
pub(super) fn pack(intervals: &[(f64, f64)]) -> Vec<usize> {
    let mut ends: Vec<f64> = Vec::new();
    let mut rows = Vec::new();
    for (from, to) in intervals {
        let row = ends.iter().position(|end| end < from).unwrap_or(ends.len());
        if row == ends.len() {
            ends.push(0.0);
        }
        ends[row] = *to;
        rows.push(row);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: f64 = 1_330.0;

    #[test]
    fn ticks_are_round_and_few() {
        for end in [1, 900_000, 3_000_000, 61_000_000, 400_000_000, 90_000_000_000] {
            for healed in [0, 60_000_000] {
                let ticks = Scale::to(end, healed, RIGHT, 300).ticks();
                assert!(!ticks.is_empty() && ticks.len() <= 30 && ticks.is_sorted(), "{end}: {ticks:?}");
            }
        }
        assert_eq!(Scale::to(61_000_000, 0, RIGHT, 300).ticks().get(1), Some(&10_000_000));
    }

    #[test]
    fn the_time_after_healing_takes_a_quarter_of_the_axis() {
        let scale = Scale::to(400, 50, RIGHT, 300);
        assert!(scale.is_bent() && !Scale::to(60, 50, RIGHT, 300).is_bent());
        assert_eq!((scale.x(0), scale.x(400), scale.x(999)), (LEFT, RIGHT, RIGHT));
        assert_eq!(scale.x(50), LEFT + (RIGHT - LEFT) * 0.75);
        assert!((1..=400).all(|at| scale.x(at) > scale.x(at - 1)));
    }

    #[test]
    fn a_skipped_hour_is_as_wide_as_three_seconds() {
        const S: u64 = 1_000_000;
        let skips = [(10 * S, 3_610 * S), (3_620 * S, 3_621 * S)];
        let (scale, plain) = (Scale::to(3_627 * S, 0, RIGHT, 300).skipping(&skips), Scale::to(30 * S, 0, RIGHT, 300));
        assert_eq!([10, 3_610, 3_627].map(|at| scale.x(at * S)), [10, 13, 30].map(|at| plain.x(at * S)));
        assert_eq!(scale.ticks(), [0, 5, 10, 3_612, 3_617, 3_622, 3_627].map(|at| at * S));
    }

    #[test]
    fn every_moment_has_a_bin() {
        let scale = Scale::to(1_000_000, 100_000, RIGHT, 300);
        assert_eq!((scale.bin(0), scale.bin(1_000_000), scale.bin(u64::MAX)), (0, 299, 299));
        for at in [0, 1, 99_999, 100_001, 777_777, 1_000_000] {
            let bin = scale.bin(at);
            assert!(scale.bin_begins(bin).1 <= at && at <= scale.bin_begins(bin + 1).1 + 1, "{at}");
        }
    }

    #[test]
    fn intervals_that_overlap_are_in_different_rows() {
        assert_eq!(pack(&[(0.0, 5.0), (2.0, 3.0), (4.0, 9.0), (6.0, 7.0)]), [0, 1, 1, 0]);
    }

    #[test]
    fn an_interval_lasts_until_the_next_change() {
        let spans: Vec<_> = spans(&[(1, 'a'), (4, 'b')], 9).collect();
        assert_eq!(spans, [(1, 4, 'a'), (4, 9, 'b')]);
    }
}
