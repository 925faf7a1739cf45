//! The times at which a recurring job is sent.

#![allow(clippy::disallowed_types, reason = "applications get the time of a tick; no clock is read")]

#[cfg(feature = "cron")]
use alloc::boxed::Box;
use alloc::format;
use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use super::InvalidSetting;

/// The start of the year 9999, in milliseconds. There are no ticks after it.
const END_MS: u64 = 253_370_764_800_000;

/// The *ticks* of a [recurring job](crate::driver::Topic::recur): the times at which it is sent.
#[derive(Clone, Debug)]
pub struct Schedule(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Every(u64),
    #[cfg(feature = "cron")]
    Cron(Box<(croner::Cron, jiff::tz::TimeZone)>),
}

impl Schedule {
    /// Ticks at every multiple of `period` since the Unix epoch, so that all processes agree. A day starts at midnight UTC.
    ///
    /// # Errors
    ///
    /// Unless the period is a whole number of milliseconds, from 100 ms to 366 days.
    pub fn every(period: Duration) -> Result<Self, InvalidSetting> {
        let is_in_range = (Duration::from_millis(100)..=Duration::from_secs(366 * 86_400)).contains(&period);
        if is_in_range && period.subsec_nanos().is_multiple_of(1_000_000) {
            Ok(Self(Kind::Every(period.as_millis() as u64)))
        } else {
            Err(InvalidSetting(format!("invalid period {period:?}: use whole milliseconds, from 100 ms to 366 days")))
        }
    }

    /// Ticks when the clock in `zone`, such as `Europe/Madrid` or `UTC`, matches a cron expression. Needs the feature `cron`.
    ///
    /// The expression has the five usual fields, or six with seconds first, or is a name such as `@daily`. The
    /// [`croner`](https://docs.rs/croner) crate parses it. The rules of the zones are compiled in.
    ///
    /// If the clocks go forward, a fixed time that they skip, such as `30 2 * * *`, ticks when the gap ends. If they go back,
    /// it ticks only the first time. An expression with `*` or a step in its time fields follows the elapsed time instead.
    ///
    /// # Errors
    ///
    /// If the expression or the zone is invalid, or the expression matches no date.
    #[cfg(feature = "cron")]
    pub fn cron(expression: &str, zone: &str) -> Result<Self, InvalidSetting> {
        use croner::parser::{CronParser, FixedTimeRule, Year};
        let invalid = |why: &dyn core::fmt::Display| {
            InvalidSetting(format!("invalid cron expression {expression:?}: {}", format!("{why}").escape_debug()))
        };
        let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser
            .parse(expression)
            .map_err(|why| invalid(&format!("{why} (the fields are minute, hour, day, month and weekday)")))?;
        let rules = jiff::tz::TimeZoneDatabase::bundled().get(zone).ok().filter(|zone| !zone.is_unknown());
        let rules = rules.ok_or_else(|| {
            InvalidSetting(format!("unknown time zone {zone:?}: use an IANA name such as Europe/Madrid, or UTC"))
        })?;
        let schedule = Self(Kind::Cron(Box::new((cron, rules))));
        // Without a year, an expression that matches once matches again and again.
        schedule.next_ms(0).map(|_| schedule).ok_or_else(|| invalid(&"it matches no date"))
    }

    /// Returns the first tick after `time`, or `None` beyond the year 9998.
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let ms = u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).ok()?;
        self.next_ms(ms).map(time_of)
    }

    /// The first tick after a Unix time in milliseconds.
    pub(super) fn next_ms(&self, after: u64) -> Option<u64> {
        let tick = match &self.0 {
            Kind::Every(period) => (after / period + 1).checked_mul(*period)?,
            #[cfg(feature = "cron")]
            Kind::Cron(parts) => {
                let start = jiff::Timestamp::from_second(i64::try_from(after / 1_000).ok()?).ok()?;
                let tick = parts.0.find_next_occurrence(&start.to_zoned_datetime(parts.1.clone()), false).ok()?;
                u64::try_from(tick.timestamp().as_millisecond()).ok()?
            }
        };
        (tick < END_MS).then_some(tick)
    }

    /// The last tick in `after + 1..=until`.
    pub(super) fn last_ms(&self, after: u64, until: u64) -> Option<u64> {
        let has_tick_after = |time| self.next_ms(time).is_some_and(|tick| tick <= until);
        // A binary search with `next_ms` cannot disagree with it about a change of the clocks.
        let (mut with, mut without) = (has_tick_after(after).then_some(after)?, until);
        while without - with > 1 {
            let middle = with + (without - with) / 2;
            *(if has_tick_after(middle) { &mut with } else { &mut without }) = middle;
        }
        self.next_ms(with)
    }
}

pub(super) fn time_of(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms.min(END_MS))
}

#[cfg(test)]
#[cfg(feature = "cron")]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::vec::Vec;

    use super::*;

    fn ticks(expression: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::cron(expression, zone).unwrap();
        let ticks = core::iter::successors(humantime::parse_rfc3339(from).ok(), |time| schedule.next_after(*time));
        ticks
            .skip(1)
            .take(count)
            .map(|tick| humantime::format_rfc3339_seconds(tick).to_string()[5..16].into())
            .collect()
    }

    #[test]
    fn a_skipped_local_time_ticks_when_the_gap_ends() {
        let madrid = |expression, count| ticks(expression, "Europe/Madrid", "2027-03-27T12:00:00Z", count);
        assert_eq!(madrid("30 2 * * *", 2), ["03-28T01:00", "03-29T00:30"]);
        assert_eq!(madrid("30 2,14 * * *", 3), ["03-27T13:30", "03-28T01:00", "03-28T12:30"]);
        assert_eq!(madrid("0 2,3 * * *", 2), ["03-28T01:00", "03-29T00:00"]);
    }

    #[test]
    fn a_repeated_local_time_ticks_once_and_an_interval_keeps_its_pace() {
        let madrid = |expression, from, count| ticks(expression, "Europe/Madrid", from, count);
        assert_eq!(madrid("30 2 * * *", "2027-10-30T12:00:00Z", 2), ["10-31T00:30", "11-01T01:30"]);
        // A scheduler that starts between the two must not send the second.
        assert_eq!(madrid("30 2 * * *", "2027-10-31T01:10:00Z", 1), ["11-01T01:30"]);
        let hourly = madrid("30 * * * *", "2027-10-30T23:00:00Z", 4);
        assert_eq!(hourly, ["10-30T23:30", "10-31T00:30", "10-31T01:30", "10-31T02:30"]);
    }

    #[test]
    fn the_last_tick_of_a_range_agrees_with_the_next_ticks() {
        let autumn = 1_824_850_000_000;
        for schedule in
            [Schedule::cron("30 2 * * *", "Europe/Madrid"), Schedule::every(Duration::from_millis(7_001_000))]
        {
            let schedule = schedule.unwrap();
            for until in (autumn..autumn + 200_000_000).step_by(1_800_000) {
                let all = core::iter::successors(schedule.next_ms(autumn), |tick| schedule.next_ms(*tick));
                assert_eq!(schedule.last_ms(autumn, until), all.take_while(|tick| *tick <= until).last());
            }
        }
    }

    #[test]
    fn bad_expressions_zones_and_periods_are_named() {
        for bad in
            ["", "* * * *", "61 * * * *", "0 0 30 2 *", "0 0 0 1 1 * 2020", "*/0 * * * *", "\u{1b}[31m", "é * * * *"]
        {
            let error = Schedule::cron(bad, "UTC").unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("invalid cron expression {bad:?}: ")) && !error.contains('\u{1b}'),
                "{error}"
            );
        }
        for bad in ["", "Madrid", "+02:00", "../etc/passwd", "Etc/Unknown"] {
            assert!(Schedule::cron("@daily", bad).unwrap_err().to_string().starts_with("unknown time zone"), "{bad}");
        }
        for bad in [Duration::ZERO, Duration::from_micros(100_500), Duration::MAX] {
            assert!(Schedule::every(bad).is_err());
        }
    }
}
