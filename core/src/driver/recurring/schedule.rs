//! The times at which a recurring job is sent.

#![allow(clippy::disallowed_types, reason = "applications get the time of a tick; no clock is read")]

#[cfg(feature = "cron")]
mod cron;

#[cfg(feature = "cron")]
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use super::InvalidSetting;

/// The start of the year 9999, in milliseconds. There are no ticks after it.
const END_MS: u64 = 253_370_764_800_000;
/// The lengths that parsed durations give a month and a year, in milliseconds.
const CALENDAR_UNITS_MS: [u64; 2] = [2_630_016_000, 31_557_600_000];
const AVERAGE_MONTH: Ambiguity = Ambiguity {
    meaning: "counts months or years of average length since 1970, so its day and time of day drift",
    remedy: "to follow the calendar, use a cron expression such as @monthly or @yearly",
};

/// The *ticks* of a [recurring job](crate::driver::Topic::recur): the times at which it is sent.
#[derive(Clone, Debug)]
pub struct Schedule(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Every(u64),
    #[cfg(feature = "cron")]
    Cron(Box<cron::Cron>),
}

/// A part of a schedule that other schedulers read differently.
pub(super) struct Ambiguity {
    /// Continues a sentence whose subject is the schedule.
    pub(super) meaning: &'static str,
    pub(super) remedy: &'static str,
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
    /// [`croner`](https://docs.rs/croner) crate parses it. The rules of the zones are compiled in. These forms work too:
    ///
    /// - `5/15`: every 15th value from 5.
    /// - `CRON_TZ=Europe/Oslo 30 6 * * *`, also with `TZ=`, and `30 6 * * * Europe/Oslo`. `zone` must then be that zone or `UTC`.
    /// - `@every 1h30m`, which means [`every`](Self::every).
    /// - A seventh field of `*`, for the year.
    ///
    /// If neither the day nor the weekday is `*`, either may match; a `+` before the weekday requires both. Weekday 1 is Monday.
    /// Where crontab or Quartz would tick at other times, a scheduler starts with the warning `schedule_ambiguous`.
    ///
    /// If the clocks go forward, a fixed time that they skip, such as `30 2 * * *`, ticks when the gap ends. If they go back,
    /// it ticks only the first time. An expression with `*` or a step in its time fields has no tick in the gap, and
    /// ticks at both of the repeated times.
    ///
    /// # Errors
    ///
    /// If the expression or the zone is invalid, or the expression matches no date.
    #[cfg(feature = "cron")]
    pub fn cron(expression: &str, zone: &str) -> Result<Self, InvalidSetting> {
        cron::parse(expression, zone)
    }

    /// Returns the first tick after `time`, or `None` beyond the year 9998.
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let ms = u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).ok()?;
        self.next_ms(ms).map(time_of)
    }

    /// The text by which a record recognises this schedule. It is stored, so its form must not change.
    pub(super) fn identity(&self) -> String {
        match &self.0 {
            Kind::Every(period) => format!("@every {period}ms"),
            #[cfg(feature = "cron")]
            Kind::Cron(cron) => format!("{cron}"),
        }
    }

    pub(super) fn ambiguities(&self) -> Vec<Ambiguity> {
        match &self.0 {
            Kind::Every(period) if CALENDAR_UNITS_MS.iter().any(|unit| period.is_multiple_of(*unit)) => {
                [AVERAGE_MONTH].into()
            }
            Kind::Every(_) => Vec::new(),
            #[cfg(feature = "cron")]
            Kind::Cron(cron) => cron.ambiguities(),
        }
    }

    /// The first tick after a Unix time in milliseconds.
    pub(super) fn next_ms(&self, after: u64) -> Option<u64> {
        let tick = match &self.0 {
            Kind::Every(period) => (after / period + 1).checked_mul(*period)?,
            #[cfg(feature = "cron")]
            Kind::Cron(cron) => cron.next_ms(after)?,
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
    fn a_pasted_line_may_have_a_byte_order_mark_quotes_and_a_comment() {
        let pasted = "\u{feff}CRON_TZ=\"Asia/Tokyo\" 0 9 * * MON#2 # monthly";
        assert_eq!(ticks(pasted, "UTC", "2027-03-01T12:00:00Z", 1), ["03-08T00:00"]);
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
    fn a_step_follows_the_local_clock() {
        let madrid = |from| ticks("0 */2 * * *", "Europe/Madrid", from, 2);
        assert_eq!(madrid("2027-03-27T22:30:00Z"), ["03-27T23:00", "03-28T02:00"]);
        assert_eq!(madrid("2027-10-30T23:00:00Z"), ["10-31T00:00", "10-31T01:00"]);
    }

    #[test]
    fn the_forms_of_other_schedulers_are_accepted() {
        for (pasted, own, zone) in [
            ("5/15 * * * *", "5,20,35,50 * * * *", "UTC"),
            ("0 0 0 1/10 Apr/3 ?", "0 0 1,11,21,31 4,7,10 *", "UTC"),
            ("0 0 * * mon/2", "0 0 * * 1,3,5", "UTC"),
            ("0 15 10 ? * FRI *", "15 10 * * 5", "UTC"),
            ("30 6 L * * Europe/Oslo", "30 6 L * *", "Europe/Oslo"),
            ("30 6 * * * Japan", "30 6 * * *", "Japan"),
            ("CRON_TZ=Europe/Oslo  30 6 * * *", "30 6 * * *", "Europe/Oslo"),
            ("TZ=Asia/Tokyo @daily", "0 0 * * *", "Asia/Tokyo"),
            ("@every 1h60m", "0 */2 * * *", "UTC"),
        ] {
            let ticks = |expression, zone| ticks(expression, zone, "2027-03-27T12:00:00Z", 9);
            assert_eq!(ticks(pasted, "UTC"), ticks(own, zone), "{pasted}");
            assert_eq!(ticks(pasted, zone), ticks(own, zone), "{pasted}");
        }
        for (bad, text) in [
            ("TZ=Europe/Oslo @daily", "name only one zone"),
            ("0 3 * * * Europe/Olso", "unknown time zone \"Europe/Olso\""),
            ("TZ=Asia/Tokyo", "invalid cron"),
            ("@every", "invalid cron"),
            ("@every 0s", "invalid period"),
            ("61/5 * * * *", "invalid cron"),
            ("5/0 * * * *", "invalid cron"),
        ] {
            let error = Schedule::cron(bad, "Asia/Tokyo").unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn only_what_other_schedulers_read_differently_is_ambiguous() {
        let found = |expression| Schedule::cron(expression, "UTC").unwrap().ambiguities();
        for (ambiguous, text, clear) in [
            ("0 3 1-7 * */7", "requires both", ["0 3 1-7 * +*/7", "0 3 * * */7"]),
            ("0 0 3 */2 * MON", "requires both", ["0 3 1-31/2 * MON", "0 3 */2 * ?"]),
            ("0 0 3 ? * 6#3", "Quartz", ["0 0 3 ? * FRI#3", "0 0 3 * * 6"]),
            ("0 2-23/12 * * * Europe/Madrid", "clocks", ["0 2-23/12 * * *", "0 2,14 * * * Europe/Madrid"]),
            ("0-59/20 2 * * * CET", "clocks", ["0-59/20 9 * * * CET", "*/20 2 * * * CET"]),
            ("@every 3 months", "average", ["@every 90d", "@monthly"]),
            ("@every 1 year", "average", ["@every 365d", "@yearly"]),
        ] {
            assert!(matches!(&found(ambiguous)[..], [only] if only.meaning.contains(text)), "{ambiguous}");
            assert!(clear.into_iter().all(|clear| found(clear).is_empty()), "{clear:?}");
        }
        // A Friday: the warning does not change the meaning.
        assert_eq!(ticks("0 3 1-7 * */7", "UTC", "2026-12-31T00:00:00Z", 1), ["01-01T03:00"]);
    }

    #[test]
    fn the_stored_identity_ignores_the_spelling() {
        for same in ["@weekly", "0  0 * * sun", "0 0 0 ? * 0 *", "TZ=europe/oslo 0 0 * * 0"] {
            assert_eq!(Schedule::cron(same, "Europe/Oslo").unwrap().identity(), "0 0 0 * * 0 Europe/Oslo");
        }
        assert_eq!(Schedule::cron("@every 1m", "UTC").unwrap().identity(), "@every 60000ms");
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
