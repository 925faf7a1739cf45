//! Helpers that compare a counter with its recount and describe the difference.
//!
//! Each error starts with its clause and a colon: `backlog`, `connections`, `credit`, `fleet`, `rotation` or `timers`.

use alloc::format;
use alloc::string::String;
use core::fmt;

/// Checks that a counter equals its recount.
pub(crate) fn same(clause: &str, what: impl fmt::Display, account: usize, recount: usize) -> Result<(), String> {
    if account == recount {
        return Ok(());
    }
    let by = account.abs_diff(recount);
    Err(format!("{clause}: {what}: the account says {account}, a recount {recount}; they differ by {by}"))
}

/// Checks that a value is within its limit.
pub(crate) fn within(clause: &str, what: impl fmt::Display, is: usize, limit: usize) -> Result<(), String> {
    if is <= limit {
        return Ok(());
    }
    Err(format!("{clause}: {what}: {is} is {} more than the limit of {limit}", is - limit))
}

/// Checks that a condition holds.
pub(crate) fn holds(clause: &str, does: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if does { Ok(()) } else { Err(format!("{clause}: {}", otherwise())) }
}

/// Converts a byte count to `usize`, saturating.
pub(crate) fn size(n: u64) -> usize {
    usize::try_from(n).unwrap_or(usize::MAX)
}
