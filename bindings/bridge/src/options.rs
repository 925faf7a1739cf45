//! Reads the host's options. Every wrong value and every unknown name is an error that names the option as the host spells it.

pub(crate) mod connection;
pub(crate) mod consuming;
pub(crate) mod sending;

use std::ops::RangeInclusive;
use std::time::Duration;

use flota_core::parse;
use flota_core::time::Wall;
use serde_json::Value;

use crate::{Dialect, Failure};

/// A longer duration is usually a timestamp in the wrong option.
const LONGEST: Duration = Duration::from_secs(10 * 366 * 24 * 3_600);

pub(crate) type Field<T> = Result<Option<T>, Failure>;

/// The options of one object that have not been read yet. A point in time is `{"$date": Unix milliseconds}`, a duration
/// object is `{"$duration": a number}`, and any other value that JSON lacks is `{"$other": [a description]}`.
pub(crate) struct Fields {
    dialect: Dialect,
    /// The names of the enclosing options, each with a dot.
    path: String,
    unread: Vec<(String, Value)>,
    known: Vec<&'static str>,
}

impl Dialect {
    /// Reads the option `after` of a retry or a snooze.
    pub fn delay(self, options: &str) -> Result<Option<Duration>, Failure> {
        Fields::read(self, options, |fields| fields.of_host("cause").duration("after"))
    }
}

impl Fields {
    /// Applies `read` to a JSON object, and fails if it leaves an option. An empty text has no options.
    pub(crate) fn read<T>(
        dialect: Dialect,
        json: &str,
        read: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let value = serde_json::from_str(if json.is_empty() { "{}" } else { json })
            .map_err(|_| Failure::invalid("an option is not well-formed Unicode, or is nested too deeply"))?;
        let Value::Object(object) = value else { return Err(Failure::invalid("the options must be an object")) };
        Self { dialect, path: String::new(), unread: object.into_iter().collect(), known: Vec::new() }.apply(read)
    }

    /// Like [`read`](Self::read), for the value of the option `name`.
    pub(crate) fn nested<T>(
        &self,
        name: &str,
        value: Value,
        read: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let object = match value {
            Value::Object(object) if !object.keys().any(|key| key.starts_with('$')) => object,
            other => return Err(self.wrong(name, "an object", &other)),
        };
        let (dialect, path) = (self.dialect, self.name(name) + ".");
        Self { dialect, path, unread: object.into_iter().collect(), known: Vec::new() }.apply(read)
    }

    pub(crate) fn object<T>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Field<T> {
        self.take(name).map(|value| self.nested(name, value, read)).transpose()
    }

    /// Declares an option that the host reads itself, so that a misspelling of it gets a suggestion.
    pub(crate) fn of_host(&mut self, name: &'static str) -> &mut Self {
        self.known.extend(self.dialect.has_option(name).then_some(name));
        self
    }

    pub(crate) fn take(&mut self, name: &'static str) -> Option<Value> {
        self.known.push(name);
        let at = self.unread.iter().position(|(given, _)| given.chars().eq(self.dialect.letters(name)))?;
        Some(self.unread.remove(at).1)
    }

    pub(crate) fn parse<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl FnOnce(&Value) -> Option<T>,
    ) -> Field<T> {
        self.take(name).map(|value| parse(&value).ok_or_else(|| self.wrong(name, expected, &value))).transpose()
    }

    pub(crate) fn flag(&mut self, name: &'static str) -> Field<bool> {
        self.parse(name, "true or false", Value::as_bool)
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Field<String> {
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(String::from);
        self.parse(name, "a string that is not empty", text)
    }

    pub(crate) fn rate(&mut self, name: &'static str) -> Field<f64> {
        let rate = |value: &Value| value.as_f64().filter(|rate| (1e-6..=1e6).contains(rate));
        self.parse(name, "messages per second, from 0.000001 to 1000000", rate)
    }

    pub(crate) fn count(&mut self, name: &'static str) -> Field<u32> {
        self.integer(name, 1..=u32::MAX)
    }

    pub(crate) fn integer(&mut self, name: &'static str, range: RangeInclusive<u32>) -> Field<u32> {
        let Some(value) = self.take(name) else { return Ok(None) };
        match value.as_u64().and_then(|number| u32::try_from(number).ok()) {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(self.wrong(name, &format!("a whole number from {} to {}", range.start(), range.end()), &value)),
        }
    }

    pub(crate) fn choice<T: Copy>(&mut self, name: &'static str, choices: &[(&str, T)]) -> Field<T> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let found = choices.iter().find(|(word, _)| value == *word).map(|(_, choice)| Some(*choice));
        let words = || choices.iter().map(|(word, _)| format!("{word:?}")).collect::<Vec<_>>().join(" or ");
        found.ok_or_else(|| self.wrong(name, &words(), &value))
    }

    pub(crate) fn duration(&mut self, name: &'static str) -> Field<Duration> {
        self.duration_in(name, Duration::ZERO..=LONGEST, "of up to 10 years")
    }

    /// A duration that cannot be zero.
    pub(crate) fn period(&mut self, name: &'static str) -> Field<Duration> {
        self.duration_in(name, Duration::from_millis(1)..=LONGEST, "from 1 ms to 10 years")
    }

    pub(crate) fn duration_in(
        &mut self,
        name: &'static str,
        range: RangeInclusive<Duration>,
        bounds: &str,
    ) -> Field<Duration> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let (unit, per_second) = self.dialect.time_unit();
        let duration = match &value {
            // The command reads a bare number as seconds, so a text without a unit is ambiguous.
            Value::String(text) if text.trim_end().ends_with(char::is_alphabetic) => parse::duration(text).ok(),
            other => {
                let number = other.get("$duration").unwrap_or(other).as_f64();
                number.and_then(|number| Duration::try_from_secs_f64(number / per_second).ok())
            }
        };
        let wrong =
            || self.wrong(name, &format!("a duration {bounds}, as a number of {unit} or a text like \"30s\""), &value);
        duration.filter(|duration| range.contains(duration)).map(Some).ok_or_else(wrong)
    }

    pub(crate) fn time(&mut self, name: &'static str) -> Field<Wall> {
        self.parse(name, "a date object for a time after 1970", |value| {
            value.get("$date")?.as_i64().filter(|ms| *ms >= 0).map(Wall)
        })
    }

    pub(crate) fn is_time(&self, name: &str) -> bool {
        self.unread.iter().any(|(given, value)| given == name && value.get("$date").is_some())
    }

    /// Fails if both options are given. Call it before reading them.
    pub(crate) fn exclusive(&self, first: &str, second: &str) -> Result<(), Failure> {
        if self.has(first) && self.has(second) {
            let (first, second) = (self.name(first), self.name(second));
            return Err(Failure::invalid(format!("the options {first} and {second} cannot be combined")));
        }
        Ok(())
    }

    /// The error for a missing option. Call it after reading all others, because a misspelt name is the better explanation.
    pub(crate) fn missing(&self, name: &str) -> Failure {
        self.unknown().unwrap_or_else(|| Failure::invalid(format!("the option {} is required", self.name(name))))
    }

    /// Like [`missing`](Self::missing), for an option that another one needs.
    pub(crate) fn needs(&self, name: &str, other: &str) -> Failure {
        let (name, other) = (self.name(name), self.name(other));
        self.unknown().unwrap_or_else(|| Failure::invalid(format!("the option {name} needs the option {other}")))
    }

    pub(crate) fn name(&self, name: &str) -> String {
        format!("{}{}", self.path, self.dialect.spell(name))
    }

    fn has(&self, name: &str) -> bool {
        self.unread.iter().any(|(given, _)| given.chars().eq(self.dialect.letters(name)))
    }

    fn wrong(&self, name: &str, expected: &str, value: &Value) -> Failure {
        // An object or a list may hold a password.
        let given = match value {
            Value::Object(object) if object.contains_key("$date") => "this date".into(),
            Value::Object(object) if object.contains_key("$duration") => "this duration".into(),
            Value::Object(_) => self.dialect.name_types(value["$other"][0].as_str().unwrap_or("this object")),
            Value::Bool(flag) => self.dialect.name_types(&flag.to_string()),
            Value::Array(_) => "this list".into(),
            other => format!("{:.80}", other.to_string()),
        };
        let expected = self.dialect.name_types(expected);
        Failure::invalid(format!("the option {} must be {expected}, not {given}", self.name(name)))
    }

    fn apply<T>(mut self, read: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let value = read(&mut self)?;
        self.unknown().map_or(Ok(value), Err)
    }

    fn unknown(&self) -> Option<Failure> {
        let (given, _) = self.unread.first()?;
        let mut known: Vec<_> = self.known.iter().map(|name| self.dialect.spell(name)).collect();
        known.sort();
        let distance = |name: &&String| strsim::osa_distance(&name.to_lowercase(), &given.to_lowercase());
        let hint = match known.iter().min_by_key(distance).filter(|name| distance(name) <= name.len() / 3) {
            Some(name) => format!("did you mean {name}?"),
            None => format!("the options are {}", known.join(", ")),
        };
        Some(Failure::invalid(format!("unknown option {:?}; {hint}", format!("{}{given}", self.path))))
    }
}

/// Applies the options that were given to a builder.
pub(crate) trait Builder: Sized {
    fn set<T>(self, value: Option<T>, setter: impl FnOnce(Self, T) -> Self) -> Self {
        if let Some(value) = value { setter(self, value) } else { self }
    }

    fn try_set<T, E: std::fmt::Display>(
        self,
        value: Option<T>,
        setter: impl FnOnce(Self, T) -> Result<Self, E>,
    ) -> Result<Self, Failure> {
        if let Some(value) = value { setter(self, value).map_err(Failure::invalid) } else { Ok(self) }
    }

    fn enable(self, flag: Option<bool>, setter: impl FnOnce(Self) -> Self) -> Self {
        if flag == Some(true) { setter(self) } else { self }
    }
}

impl<T> Builder for T {}
