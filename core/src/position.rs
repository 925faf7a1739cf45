//! Points in time and stream positions that admin operations accept. They are public through [`crate::driver`].

use core::time::Duration;

use crate::time::Wall;

/// A point in time, measured by each broker's own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// This long before the operation runs.
    Ago(Duration),
    /// An absolute time.
    At(Wall),
}

/// The position from which a consumer group reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The oldest message that is still stored.
    Start,
    /// After the newest message, so the group receives only messages stored from now on.
    Now,
    /// The first message stored at or after this time. A future time is treated as now.
    At(Moment),
}
