//! Parsers for durations, points in time and switches as people type them. With the feature `std`.
//!
//! The `flota` command reads its flags with these functions, so a service that uses them for its own settings accepts the
//! same forms.
//!
//! ```
//! use std::time::Duration;
//! use flota_core::parse;
//!
//! assert_eq!(parse::duration("1h 30m")?, Duration::from_secs(5_400));
//! assert_eq!(parse::duration("0.5")?, parse::duration("500ms")?);
//! # Ok::<(), parse::ParseError>(())
//! ```

#[cfg(all(test, not(loom)))]
mod tests;

use alloc::format;
use core::fmt;
use core::time::Duration;
use std::time::UNIX_EPOCH;

use crate::position::{Moment, Position};
use crate::reply::StreamId;
use crate::time::Wall;

/// The text is not a valid value. The message lists the accepted forms and does not repeat the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError(&'static str);

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl core::error::Error for ParseError {}

const NOT_A_DURATION: ParseError =
    ParseError("expected a number of seconds or a duration such as 500ms, 30s, 5m, 1h30m or 7d");
const OUT_OF_RANGE: ParseError = ParseError("the duration is too long or too precise");
const NEGATIVE: ParseError = ParseError("a duration cannot be negative");
const AMBIGUOUS_M: ParseError = ParseError("the unit M is ambiguous: write 5m for minutes or 5months for months");
const NOT_A_MOMENT: ParseError = ParseError("expected an age (90s, 15m, 2h, 3d) or a time (2026-01-31T18:30:00Z)");
const NOT_A_POSITION: ParseError =
    ParseError("expected `start`, `now`, an age (15m, 2h), a time (2026-01-31T18:30:00Z) or an entry id");

/// Parses a duration such as `500ms`, `1.5h`, `1h 30m` or `7 days`. A bare number is in seconds.
///
/// The units are `ns`, `us`, `ms`, `s`, `m`, `h`, `d`, `w`, `months` (30.44 days) and `y` (365.25 days), and their English
/// names. Case is ignored.
///
/// # Errors
///
/// The text is not a duration, is negative or out of range, or has the unit `M`, which could mean minutes or months.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    match text.trim().parse::<f64>() {
        Ok(seconds) if !seconds.is_finite() => Err(NOT_A_DURATION),
        Ok(seconds) if seconds < 0.0 => Err(NEGATIVE),
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|_| OUT_OF_RANGE),
        Err(_) => with_units(text),
    }
}

/// Parses an age, which is a [`duration`] with a unit, or a time: `2026-01-31`, `2026-01-31 18:30`, `2026-01-31T18:30:05Z` or
/// `2026-01-31T19:30:05+01:00`. A time without a zone is in UTC.
///
/// # Errors
///
/// The text is neither. A bare number is refused because it could be an age or a timestamp.
pub fn moment(text: &str) -> Result<Moment, ParseError> {
    match with_units(text) {
        Ok(age) => Ok(Moment::Ago(age)),
        Err(AMBIGUOUS_M) => Err(AMBIGUOUS_M),
        Err(_) => timestamp(text.trim()).map(Moment::At).ok_or(NOT_A_MOMENT),
    }
}

/// Parses the read position of a group: `start`, `now`, a [`moment`], or a stream entry id, which stands for its timestamp.
///
/// # Errors
///
/// The text is none of these.
pub fn position(text: &str) -> Result<Position, ParseError> {
    let text = text.trim();
    let entry = StreamId::parse(text.as_bytes()).filter(|_| text.contains('-'));
    match (text, entry.and_then(|id| i64::try_from(id.ms).ok())) {
        ("start", _) => Ok(Position::Start),
        ("now", _) => Ok(Position::Now),
        (_, Some(ms)) => Ok(Position::At(Moment::At(Wall(ms)))),
        _ => moment(text).map(Position::At).map_err(|error| if error == NOT_A_MOMENT { NOT_A_POSITION } else { error }),
    }
}

/// Adds up terms such as `1h` and `30m`. Each is checked first: `humantime` reads `1 5s` as 15 s and `5M` as five months.
fn with_units(text: &str) -> Result<Duration, ParseError> {
    let (mut rest, mut sum) = (text.trim(), Duration::ZERO);
    if rest.strip_prefix('-').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit())) {
        return Err(NEGATIVE);
    }
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, after) = split_while(after.trim_start(), char::is_alphabetic);
        if number.is_empty() || unit.is_empty() {
            return Err(NOT_A_DURATION);
        }
        if unit == "M" {
            return Err(AMBIGUOUS_M);
        }
        let term = humantime::parse_duration(&format!("0{number}{}", unit.to_ascii_lowercase()));
        let term = term.map_err(|error| match error {
            humantime::DurationError::NumberOverflow => OUT_OF_RANGE,
            _ => NOT_A_DURATION,
        })?;
        sum = sum.checked_add(term).ok_or(OUT_OF_RANGE)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(sum);
        }
    }
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

/// Completes a date or time to RFC 3339 in UTC, the only form that `humantime` reads.
fn timestamp(text: &str) -> Option<Wall> {
    /// The calendar repeats every 400 years, so a date before 1970, which `humantime` refuses, is read 2,000 years later.
    const MS_IN_2000_YEARS: i64 = 5 * 146_097 * 86_400_000;
    let (year, day, time) = (digits(text.get(..4)?, 4)?, text.get(4..10)?, text.get(10..)?);
    let (year, shift_ms) = if year < 1970 { (year + 2000, MS_IN_2000_YEARS) } else { (year, 0) };
    let (time, zone_minutes) = if time.is_empty() { ("00:00", 0) } else { zone(time.strip_prefix(['T', 't', ' '])?)? };
    if !time.ends_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let seconds = if time.len() == "00:00".len() { ":00" } else { "" };
    let utc = humantime::parse_rfc3339(&format!("{year}{day}T{time}{seconds}Z")).ok()?;
    let ms = i64::try_from(utc.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    Some(Wall(ms - shift_ms - zone_minutes * 60_000))
}

/// Splits a time into the time of day and the minutes by which its zone is ahead of UTC.
fn zone(time: &str) -> Option<(&str, i64)> {
    let Some(at) = time.find(['Z', 'z', '+', '-']) else { return Some((time, 0)) };
    let (time, zone) = time.split_at(at);
    if zone.eq_ignore_ascii_case("z") {
        return Some((time, 0));
    }
    let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_once(':')?;
    let ahead = digits(hours, 2)? * 60 + digits(minutes, 2)?;
    Some((time, if zone.starts_with('-') { -ahead } else { ahead }))
}

/// Parses a number of exactly `count` digits.
fn digits(text: &str, count: usize) -> Option<i64> {
    if text.len() == count && text.bytes().all(|b| b.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// Parses a switch: `1`, `true`, `yes` or `on`, and `0`, `false`, `no` or `off`, in any letter case.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Some(true),
        "0" | "false" | "no" | "off" => Some(false),
        _ => None,
    }
}
