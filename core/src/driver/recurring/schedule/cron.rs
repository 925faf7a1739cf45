//! Cron expressions, in the spellings of crontab, Kubernetes, robfig/cron, Quartz and Fugit.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::{Ambiguity, InvalidSetting, Kind, Schedule};

const EITHER_DAY: Ambiguity = Ambiguity {
    meaning: "ticks if the day or the weekday matches, but crontab requires both if one starts with `*`",
    remedy: "put `+` before the weekday to require both, or replace that `*` with a range to accept either",
};
const WEEKDAY_NUMBER: Ambiguity = Ambiguity {
    meaning: "reads the weekday 1 as Monday, as crontab does, but Quartz reads it as Sunday",
    remedy: "name the weekday, such as MON",
};
const STEPPED_TIME: Ambiguity = Ambiguity {
    meaning: "can lose or repeat a tick when the clocks change, but crontab runs a range with a step once",
    remedy: "list the times instead, such as `2,14`",
};

/// An expression with its zone.
#[derive(Clone, Debug)]
pub(super) struct Cron {
    rule: croner::Cron,
    zone: TimeZone,
    /// Whether the expression has the form of Quartz, and a weekday in digits.
    has_quartz_weekday: bool,
}

pub(super) fn parse(expression: &str, zone: &str) -> Result<Schedule, InvalidSetting> {
    let invalid = |why: &str| {
        let why = why.replace("CronPattern", "the expression").replace(char::is_control, "?");
        InvalidSetting(format!("invalid cron expression {expression:?}: {why}"))
    };
    let mut fields: Vec<&str> = expression
        .trim_start_matches('\u{feff}')
        .split_whitespace()
        .take_while(|field| !field.starts_with('#'))
        .collect();
    let given = find_zone(zone)?;
    let zone = match take_zone(&mut fields).map(find_zone).transpose()? {
        Some(own) if own.iana_name() != given.iana_name() && !zone.eq_ignore_ascii_case("UTC") => {
            return Err(invalid(&format!("its time zone differs from {zone}; name only one zone")));
        }
        own => own.unwrap_or(given),
    };
    match fields[..] {
        [name, ref period @ ..] if name.eq_ignore_ascii_case("@every") => {
            let period = crate::parse::duration(&period.join(" ")).map_err(|why| invalid(&format!("{why}")))?;
            return Schedule::every(period);
        }
        // Quartz has a seventh field for the year.
        [_, _, _, _, _, _, "*"] => fields.truncate(6),
        _ => {}
    }
    let is_number = |day: &str| day.starts_with(|first: char| first.is_ascii_digit());
    let has_quartz_weekday = matches!(fields[..], [_, _, _, "?", _, days] if days.split([',', '-']).any(is_number));
    let weekdays = fields.pop().unwrap_or_default().split(',').map(end_on_saturday).collect::<Vec<_>>().join(",");
    let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
    let rule =
        parser.sloppy_ranges(true).build().parse(&format!("{} {weekdays}", fields.join(" "))).map_err(|why| {
            invalid(&format!("{why} (the fields are an optional second, then minute, hour, day, month and weekday)"))
        })?;
    let schedule = Schedule(Kind::Cron(Cron { rule, zone, has_quartz_weekday }.into()));
    // Without a year, an expression that matches once matches again and again.
    schedule.next_ms(0).map(|_| schedule).ok_or_else(|| invalid("it matches no date"))
}

fn find_zone(name: &str) -> Result<TimeZone, InvalidSetting> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
        InvalidSetting(format!("unknown time zone {name:?}: use an IANA name such as Europe/Madrid, or UTC"))
    })
}

/// Removes the zone from the start or the end of an expression.
fn take_zone<'a>(fields: &mut Vec<&'a str>) -> Option<&'a str> {
    if let Some(("CRON_TZ" | "TZ", zone)) = fields.first()?.split_once('=') {
        fields.remove(0);
        return Some(zone.trim_matches(['"', '\'']));
    }
    // No step starts with a letter, so a misspelt zone gets the error of a zone.
    let has_city = |field: &str| field.split_once('/').is_some_and(|(_, city)| city.starts_with(char::is_alphabetic));
    fields.pop_if(|last| last.starts_with(char::is_alphabetic) && (has_city(last) || find_zone(last).is_ok()))
}

/// Turns `MON/2` into `MON-6/2`, as robfig/cron and Quartz read it. croner would go on to 7, which is Sunday.
fn end_on_saturday(weekdays: &str) -> String {
    match weekdays.split_once('/') {
        Some((start, step)) if !start.is_empty() && !start.contains(['*', '?', '-']) => format!("{start}-6/{step}"),
        _ => weekdays.into(),
    }
}

impl Cron {
    pub(super) fn next_ms(&self, after: u64) -> Option<u64> {
        let start = Timestamp::from_second(i64::try_from(after / 1_000).ok()?).ok()?;
        let tick = self.rule.find_next_occurrence(&start.to_zoned_datetime(self.zone.clone()), false).ok()?;
        u64::try_from(tick.timestamp().as_millisecond()).ok()
    }

    pub(super) fn ambiguities(&self) -> Vec<Ambiguity> {
        let (pattern, [_, minute, hour, day, _, weekday]) = (&self.rule.pattern, self.fields());
        let has_star = |fields: [&str; 2]| fields.iter().any(|field| field.starts_with('*'));
        let takes_either_day =
            !(pattern.is_dom_wildcard() || pattern.is_dow_wildcard() || pattern.matches_dom_and_dow());
        let has_stepped_time = !has_star([minute, hour]) && (minute.contains('/') || hour.contains('/'));
        let all = [
            (takes_either_day && has_star([day, weekday])).then_some(EITHER_DAY),
            self.has_quartz_weekday.then_some(WEEKDAY_NUMBER),
            (has_stepped_time && self.may_meet_clock_change()).then_some(STEPPED_TIME),
        ];
        all.into_iter().flatten().collect()
    }

    /// Whether the zone has summer time, and the expression matches an hour in which zones change their clocks.
    fn may_meet_clock_change(&self) -> bool {
        const JANUARY_AND_JULY_2030: [i64; 2] = [1_893_456_000, 1_909_094_400];
        let offset = |second| Timestamp::from_second(second).ok().map(|time| self.zone.to_offset(time));
        let [january, july] = JANUARY_AND_JULY_2030.map(offset);
        january != july && [23, 0, 1, 2, 3].into_iter().any(|hour| self.rule.pattern.hour_match(hour).unwrap_or(false))
    }

    /// The fields from the second to the weekday, with numbers in place of names.
    fn fields(&self) -> [&str; 6] {
        let mut fields = ["0"; 6];
        for (field, text) in fields.iter_mut().rev().zip(self.rule.pattern.as_str().split_whitespace().rev()) {
            *field = if text == "?" { "*" } else { text };
        }
        fields
    }
}

impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.fields().join(" "), self.zone.iana_name().unwrap_or_default())
    }
}
