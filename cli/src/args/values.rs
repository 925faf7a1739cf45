//! Parsers for flag values.

use std::time::Duration;

use flota_core::driver::{Moment, Position};
use flota_core::parse;
use flota_core::time::Wall;
use flota_core::topic::is_name;

use crate::output::wall_ms;

/// A duration with units, or a bare number of seconds.
pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    parse::duration(text).map_err(|error| error.to_string())
}

pub(super) fn positive_seconds(text: &str) -> Result<Duration, String> {
    match seconds(text)? {
        Duration::ZERO => Err("must be greater than 0".to_string()),
        seconds => Ok(seconds),
    }
}

/// Messages per second, in the range that `Group::rate` accepts.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate: &f64| rate.is_finite() && *rate >= 0.000_001);
    rate.ok_or_else(|| "use a number of messages per second, such as 10 or 0.5, and at least 0.000001".to_string())
}

/// A group's read position, which cannot be in the future.
pub(super) fn position(text: &str) -> Result<Position, String> {
    match parse::position(text).map_err(|error| error.to_string())? {
        Position::At(Moment::At(Wall(ms))) if u64::try_from(ms).is_ok_and(|ms| ms > wall_ms()) => {
            Err("the time is in the future; use `now` to skip all stored messages".to_string())
        }
        position => Ok(position),
    }
}

pub(super) fn name(text: &str) -> Result<String, String> {
    if is_name(text) {
        Ok(text.to_string())
    } else {
        Err("a name must be 1 to 100 ASCII letters, digits, '.', '_' or '-'".to_string())
    }
}

/// A topic name, or a list queue name, which may have several parts separated by colons.
pub(super) fn topic_or_queue(text: &str) -> Result<String, String> {
    text.split(':').try_for_each(|part| name(part).map(drop)).map(|()| text.to_string())
}

pub(super) fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_string(), value.to_string())),
        _ => Err("expected NAME=VALUE".to_string()),
    }
}
