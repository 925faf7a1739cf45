//! Points in time and stream positions that admin operations accept. They are public through [`crate::driver`].

use core::time::Duration;

use crate::time::Wall;

/// A point in time, by the clock of the broker that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// So long before the question.
    Ago(Duration),
    /// Then.
    At(Wall),
}

/// Where a group goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// With the oldest message still there.
    Start,
    /// With messages stored from now on.
    Now,
    /// With messages stored then or later. A time that lies ahead is now.
    At(Moment),
}
