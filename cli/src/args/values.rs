//! Parsers for flag values.

use std::fmt::Display;
use std::ops::{Bound, RangeBounds};
use std::str::FromStr;
use std::time::Duration;

use flota_core::driver::{Moment, Position};
use flota_core::time::Wall;
use flota_core::topic::is_name;
use flota_core::{key, parse};

use crate::output::wall_ms;
use crate::timestamp::utc;

const DAY_MS: i64 = 86_400_000;

/// A duration with units, or a bare number of seconds. It may start with `in`, as `scheduled list` prints it.
pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    parse::duration(after_in(text).unwrap_or(text)).map_err(|error| error.to_string())
}

pub(super) fn positive_seconds(text: &str) -> Result<Duration, String> {
    match seconds(text)? {
        Duration::ZERO => Err("must be greater than 0".to_string()),
        seconds => Ok(seconds),
    }
}

/// A whole number in `range`, with the separators that [`parse::number`] accepts.
pub(crate) fn count<T>(range: impl RangeBounds<T> + Clone) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr + PartialOrd + Display,
{
    move |text| {
        let number = parse::number(text).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| match (range.start_bound(), range.end_bound()) {
            (Bound::Included(least), Bound::Included(most)) => {
                format!("expected a whole number from {least} to {most}")
            }
            (Bound::Included(least), _) => {
                format!("expected a whole number of at least {least}, such as 5000 or 5,000")
            }
            _ => "expected a whole number, such as 5000 or 5,000".to_string(),
        })
    }
}

/// Messages per second, in the range that `Group::rate` accepts.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let rate = parse::number(text).ok().filter(|rate: &f64| rate.is_finite() && *rate >= 0.000_001);
    rate.ok_or_else(|| "use a number of messages per second, such as 10 or 0.5, and at least 0.000001".to_string())
}

/// An age or a time, including the forms that depend on the clock.
pub(super) fn moment(text: &str) -> Result<Moment, String> {
    parse::moment(text).or_else(|error| by_clock(text, wall_ms()).ok_or_else(|| error.to_string()))
}

/// A date with an optional time. An age or a time of day would stand for the past.
pub(super) fn due_time(text: &str) -> Result<Wall, String> {
    match parse::moment(text) {
        Ok(Moment::At(time)) => Ok(time),
        _ => Err("expected a date and time, such as 2030-03-01T09:00:00Z; for a duration, use --delay".to_string()),
    }
}

/// Parses `in 5m`, or a time of day, which stands for its latest occurrence. The dashboard's charts show no date.
fn by_clock(text: &str, now_ms: u64) -> Option<Moment> {
    let now = i64::try_from(now_ms).ok()?;
    let ms = match after_in(text) {
        Some(delay) => now.checked_add(parse::duration(delay).ok()?.as_millis().try_into().ok()?)?,
        None => {
            let today = utc(now_ms);
            let Ok(Moment::At(Wall(ms))) = parse::moment(&format!("{} {text}", today.split(' ').next()?)) else {
                return None;
            };
            text.trim_start().starts_with(|c: char| c.is_ascii_digit()).then(|| now - (now - ms).rem_euclid(DAY_MS))?
        }
    };
    Some(Moment::At(Wall(ms)))
}

fn after_in(text: &str) -> Option<&str> {
    text.trim().split_once(' ').filter(|(word, _)| word.eq_ignore_ascii_case("in")).map(|(_, rest)| rest)
}

/// A group's read position, which cannot be in the future.
pub(super) fn position(text: &str) -> Result<Position, String> {
    let position = parse::position(text);
    match position.or_else(|error| by_clock(text, wall_ms()).map(Position::At).ok_or_else(|| error.to_string()))? {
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

/// A topic name, or `@` and the key of an adopted stream, which may be spelled as listings show it.
pub(super) fn topic(text: &str) -> Result<String, String> {
    match text.strip_prefix('@') {
        Some(_) if key::adopted_stream(text).is_some() => Ok(text.to_string()),
        Some(key) => super::source::stream(key),
        None => name(text),
    }
}

/// A [`topic`], or a list queue name, which may have several parts separated by colons.
pub(super) fn topic_or_queue(text: &str) -> Result<String, String> {
    if text.starts_with('@') {
        return topic(text);
    }
    text.split(':').try_for_each(|part| name(part).map(drop)).map(|()| text.to_string())
}

/// `NAME=VALUE`, or `NAME: VALUE` as in HTTP. A name before `=` may contain a colon that no space follows.
pub(super) fn header(text: &str) -> Result<(String, String), String> {
    let with_equals = text.split_once('=').filter(|(name, _)| !name.contains(": "));
    let with_colon = || text.split_once(": ").or_else(|| text.split_once(':'));
    match with_equals.or_else(|| with_colon().map(|(name, value)| (name.trim(), value.trim()))) {
        Some((name, value)) if !name.is_empty() => Ok((name.to_string(), value.to_string())),
        _ => Err("expected NAME=VALUE or \"NAME: VALUE\"".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ago;

    #[test]
    fn printed_ages_and_durations_are_read_back() {
        for ms in [0, 450, 2_500, 200_000, 18_120_000, 273_600_000, 2_000 * 86_400_000] {
            let (value, text) = (Duration::from_millis(ms), ago(Duration::from_millis(ms)));
            assert_eq!((seconds(&text), seconds(&format!("in {text}"))), (Ok(value), Ok(value)));
            for age in [text.clone(), format!("{text} ago"), format!("{text} overdue")] {
                assert_eq!(moment(&age), Ok(Moment::Ago(value)), "{age}");
                assert_eq!(position(&age), Ok(Position::At(Moment::Ago(value))), "{age}");
            }
            assert_eq!(by_clock(&format!("in {text}"), 7), Some(Moment::At(Wall(7 + ms as i64))));
        }
        assert_eq!(moment(&utc(1 << 60)), Ok(Moment::At(Wall(1 << 60))));
        assert!(seconds("2h ago").is_err() && position("in 5m").unwrap_err().contains("future"));
    }

    #[test]
    fn a_time_of_day_is_its_latest_occurrence() {
        // 2026-01-31 18:30 UTC.
        let now = 1_769_884_200_000;
        for (text, minutes_ago) in [("18:30", 0), ("9:30:00", 540), ("18:31 UTC", 1_439), ("03:00:00 GMT+9", 30)] {
            assert_eq!(by_clock(text, now as u64), Some(Moment::At(Wall(now - minutes_ago * 60_000))), "{text}");
        }
        for text in ["", "18", "25:00", "in", "(a:b)"] {
            assert_eq!(by_clock(text, now as u64), None, "{text}");
        }
    }

    #[test]
    fn headers_take_an_equals_sign_or_a_colon() {
        for (text, name, value) in [
            ("Content-Type: text/plain; charset=utf-8", "Content-Type", "text/plain; charset=utf-8"),
            ("accept:json", "accept", "json"),
            ("app:id=7", "app:id", "7"),
            ("note= a: b ", "note", " a: b "),
        ] {
            assert_eq!(header(text), Ok((name.into(), value.into())));
        }
        assert!(header("word").is_err() && header(": value").is_err());
    }
}
