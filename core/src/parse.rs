//! Parsers for durations, points in time, numbers, addresses and switches as people type them. With the feature `std`.
//!
//! The `flota` command reads its flags with these functions, so a service that uses them for its own settings accepts the
//! same forms, except for a time without a date. Keywords ignore case. `5M` is refused, because it could mean minutes or
//! months.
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
use alloc::string::String;
use core::fmt;
use core::net::SocketAddr;
use core::str::FromStr;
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
const NOT_A_NUMBER: ParseError = ParseError("expected a number such as 5000, 5,000 or 5_000");
const NOT_AN_ADDRESS: ParseError = ParseError("expected IP:PORT or localhost:PORT; 0.0.0.0:PORT is for all interfaces");

/// The separators between groups of three digits.
const GROUP_SEPARATORS: [char; 6] = [',', '_', '\'', ' ', '\u{a0}', '\u{202f}'];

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

/// Parses an age or a time. Case is ignored.
///
/// | Form | Examples |
/// | --- | --- |
/// | an age: a [`duration`] with a unit | `2h`, `2h 5m ago`, `now` |
/// | a date, with an optional time; UTC unless a zone is given | `2026-01-31`, `2026-01-31 9:30`, `2026-01-31 18:30:05 UTC`, `2026-01-31T19:30:05+01:00`, `2026-01-31 19:30 +0100` |
/// | seconds (10 digits) or milliseconds (13 digits) since 1970, or a stream entry id | `1769884205`, `1769884205000-0` |
///
/// # Errors
///
/// The text is none of these. Any other bare number is refused because it could be an age or a timestamp.
pub fn moment(text: &str) -> Result<Moment, ParseError> {
    let text = text.trim();
    // The dashboard follows a time with its age in parentheses.
    let text = text.split_once(" (").filter(|_| text.ends_with(')')).map_or(text, |(time, _)| time);
    if ["now", "just now"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(Moment::Ago(Duration::ZERO));
    }
    match with_units(without_word(text, "ago").or_else(|| without_word(text, "overdue")).unwrap_or(text)) {
        Ok(age) => Ok(Moment::Ago(age)),
        Err(AMBIGUOUS_M) => Err(AMBIGUOUS_M),
        Err(_) => timestamp(text).or_else(|| since_1970(text)).map(Moment::At).ok_or(NOT_A_MOMENT),
    }
}

/// Parses the read position of a group: `start`, `now`, a [`moment`], or a stream entry id, which stands for its timestamp.
/// Case is ignored.
///
/// # Errors
///
/// The text is none of these.
pub fn position(text: &str) -> Result<Position, ParseError> {
    match moment(text) {
        _ if text.trim().eq_ignore_ascii_case("start") => Ok(Position::Start),
        _ if text.trim().eq_ignore_ascii_case("now") => Ok(Position::Now),
        Err(NOT_A_MOMENT) => Err(NOT_A_POSITION),
        moment => moment.map(Position::At),
    }
}

/// Parses a number whose digits may be in groups of three: `1000000`, `1,000,000`, `1_000_000`, `1'000'000` or `1 000 000`.
///
/// # Errors
///
/// `T` cannot hold the number, or a separator is misplaced, as a decimal comma usually is.
pub fn number<T: FromStr>(text: &str) -> Result<T, ParseError> {
    ungrouped(text.trim()).and_then(|digits| digits.parse().ok()).ok_or(NOT_A_NUMBER)
}

/// Parses `IP:PORT`, or `localhost:PORT`, which stands for `127.0.0.1:PORT`.
///
/// # Errors
///
/// The text is neither. No other name is looked up.
pub fn listen_address(text: &str) -> Result<SocketAddr, ParseError> {
    let text = text.trim().to_ascii_lowercase();
    let address =
        text.strip_prefix("localhost:").map_or_else(|| text.parse(), |port| format!("127.0.0.1:{port}").parse());
    address.map_err(|_| NOT_AN_ADDRESS)
}

/// Removes the separators from the whole part of a number. `None` if they do not separate groups of three digits.
fn ungrouped(number: &str) -> Option<String> {
    let (whole, fraction) = split_while(number, |c| c != '.');
    let Some((first, groups)) = whole.split_once(GROUP_SEPARATORS) else { return Some(number.into()) };
    let starts_well = (1..=3).any(|count| digits(first, count).is_some()) && !first.starts_with('0');
    let is_grouped = starts_well && groups.split(GROUP_SEPARATORS).all(|group| digits(group, 3).is_some());
    is_grouped.then(|| whole.replace(GROUP_SEPARATORS, "") + fraction)
}

/// The text before a final `word`, in any letter case.
fn without_word<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (start, end) = text.split_at_checked(text.len().checked_sub(word.len())?)?;
    end.eq_ignore_ascii_case(word).then(|| start.trim_end())
}

/// Adds up terms such as `1h` and `30m`. Each is checked first: `humantime` reads `1 5s` as 15 s and `5M` as five months.
fn with_units(text: &str) -> Result<Duration, ParseError> {
    let (mut rest, mut sum) = (text.trim(), Duration::ZERO);
    if rest.strip_prefix('-').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit())) {
        return Err(NEGATIVE);
    }
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit() || c == '.' || c == ',');
        let (unit, after) = split_while(after.trim_start(), char::is_alphabetic);
        if number.is_empty() || unit.is_empty() {
            return Err(NOT_A_DURATION);
        }
        if unit == "M" {
            return Err(AMBIGUOUS_M);
        }
        // The dashboard prints `1,200d`. With a smaller unit, the comma is more likely a decimal one.
        let number = ungrouped(number).filter(|_| !number.contains(',') || unit.starts_with(['d', 'D']));
        let number = number.ok_or(NOT_A_DURATION)?;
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
    let (time, zone_minutes) =
        if time.is_empty() { ("00:00", 0) } else { zone(time.strip_prefix(['T', 't', ' '])?.trim_start())? };
    if !time.ends_with(|c: char| c.is_ascii_digit()) || time.contains(char::is_alphabetic) {
        return None;
    }
    // `date -Ins` writes a decimal comma.
    let time = format!("{}{}", if time.find(':') == Some(1) { "0" } else { "" }, time.replace(',', "."));
    let seconds = if time.len() == "00:00".len() { ":00" } else { "" };
    let utc = humantime::parse_rfc3339(&format!("{year}{day}T{time}{seconds}Z")).ok()?;
    let ms = i64::try_from(utc.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    Some(Wall(ms - shift_ms - zone_minutes * 60_000))
}

/// Splits a time into the time of day and the minutes by which its zone is ahead of UTC.
fn zone(time: &str) -> Option<(&str, i64)> {
    let before_name = |time| ["Z", "UTC", "GMT"].into_iter().find_map(|name| without_word(time, name));
    let Some(at) = time.find(['+', '-']) else { return Some((before_name(time).unwrap_or(time), 0)) };
    let (time, zone) = (time[..at].trim_end(), &time[at..]);
    // Go writes `+0000 UTC`.
    let offset = without_word(&zone[1..], "UTC").unwrap_or(&zone[1..]);
    let (hours, minutes) = match offset.split_once(':') {
        Some(parts) => parts,
        None if offset.len() == "0100".len() => offset.split_at_checked(2)?,
        None => (offset, "00"),
    };
    // Browsers write `GMT+1`.
    let hours = digits(hours, 2).or_else(|| before_name(time).and(digits(hours, 1))).filter(|hours| *hours < 24)?;
    let ahead = hours * 60 + digits(minutes, 2).filter(|minutes| *minutes < 60)?;
    Some((before_name(time).unwrap_or(time), if zone.starts_with('-') { -ahead } else { ahead }))
}

/// Parses the timestamps of `date +%s`, JSON output and entry ids, and the form that the command prints after the year 9999.
fn since_1970(text: &str) -> Option<Wall> {
    let entry = || {
        let (ms, sequence) = text.split_once('-')?;
        let is_month = ms.len() == 4 && sequence.len() == 2;
        i64::try_from(StreamId::parse(text.as_bytes()).filter(|_| !is_month)?.ms).ok()
    };
    let far = || Some(i64::try_from(without_word(text, "ms after 1970")?.parse::<u64>().ok()?).unwrap_or(i64::MAX));
    digits(text, 10).map(|seconds| seconds * 1_000).or_else(|| digits(text, 13)).or_else(entry).or_else(far).map(Wall)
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
