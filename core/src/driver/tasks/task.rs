//! The declaration of a task, and the conversion of its arguments.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;
use core::time::Duration;

use serde::de::{self, DeserializeOwned, IgnoredAny, Visitor};
use serde::{Deserializer, Serialize};

use crate::driver::Error;
use crate::driver::settings::tasks::TaskOptions;
use crate::name::is_name;

/// A named function from the arguments `A` to the result `R`. Declare it in a crate that senders and workers share.
///
/// ```
/// # use flota_core::driver::Task;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Charge { order: String, cents: u64 }
///
/// const CHARGE: Task<Charge, u64> = Task::new("charge").max_deliveries(9);
/// const REPORT: Task = Task::new("report");
/// ```
///
/// `A` is `()` or serializes as a JSON object. A worker postpones a message with a key that is not a field of `A`, because
/// a newer release has sent it. That check needs the list of the fields, which serde lacks for a map and for a struct with
/// `#[serde(flatten)]`. The options apply in the worker, and default to those of its [set](super::Tasks).
#[must_use]
pub struct Task<A = (), R = ()> {
    name: &'static str,
    pub(super) options: TaskOptions,
    pub(super) catch_up: Option<Duration>,
    pub(super) no_overlap: bool,
    types: PhantomData<fn(A) -> R>,
}

impl<A, R> Task<A, R> {
    /// Declares the task `name`.
    ///
    /// # Panics
    ///
    /// Unless `name` has 1 to 100 characters from `A-Z a-z 0-9 . _ -`. In a constant, that is a compile error.
    pub const fn new(name: &'static str) -> Self {
        assert!(is_name(name), "invalid task name: use 1 to 100 characters from A-Z a-z 0-9 . _ -");
        let options = TaskOptions { max_deliveries: None, retry_base: None, retry_cap: None, handler_timeout: None };
        Self { name, options, catch_up: None, no_overlap: false, types: PhantomData }
    }

    /// Returns the task's name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Sets how many attempts the task gets before it becomes a dead letter.
    pub const fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.options.max_deliveries = Some(deliveries);
        self
    }

    /// Sets the [backoff](crate::driver::Group::retry): `base` before the first retry, doubling up to `cap`.
    pub const fn retry(mut self, base: Duration, cap: Duration) -> Self {
        (self.options.retry_base, self.options.retry_cap) = (Some(base), Some(cap));
        self
    }

    /// Sets how long the handler may run before it is dropped and the attempt fails.
    pub const fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.options.handler_timeout = Some(timeout);
        self
    }

    /// Sets [`Recurring::catch_up`](crate::driver::Recurring::catch_up) for the task's [schedule](super::Tasks::recur).
    pub const fn catch_up(mut self, age: Duration) -> Self {
        self.catch_up = Some(age);
        self
    }

    /// Sets [`Recurring::no_overlap`](crate::driver::Recurring::no_overlap) for the task's [schedule](super::Tasks::recur).
    pub const fn no_overlap(mut self) -> Self {
        self.no_overlap = true;
        self
    }
}

impl<A, R> Clone for Task<A, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<A, R> Copy for Task<A, R> {}

impl<A, R> fmt::Debug for Task<A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Task").field(&self.name).finish()
    }
}

/// The body of a task's message.
pub(super) fn encode<A: Serialize>(args: &A) -> Result<Vec<u8>, Error> {
    match serde_json::to_vec(args).map_err(|error| Error::Encode(error.to_string()))? {
        json if json.starts_with(b"{") => Ok(json),
        json if json == b"null" => Ok(b"{}".into()),
        _ => Err(Error::Encode("the arguments of a task must be a struct, a map or ()".into())),
    }
}

/// What serde tells about the keys of an argument type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Unit,
    /// The names of a struct's fields, with their aliases.
    Fields(&'static [&'static str]),
    Other,
}

impl Shape {
    pub(super) fn of<A: DeserializeOwned>() -> Self {
        let mut shape = Self::Other;
        drop(A::deserialize(Probe(&mut shape)));
        shape
    }

    /// The arguments in `body`, or why this worker cannot read them.
    pub(super) fn decode<A: DeserializeOwned>(self, body: &[u8]) -> Result<A, String> {
        let (known, json): (&[&str], &[u8]) = match self {
            Self::Unit => (&[], b"null"),
            Self::Fields(fields) => (fields, body),
            Self::Other => return parse(body),
        };
        match parse::<BTreeMap<String, IgnoredAny>>(body)?.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(format!("unknown argument {:?}", format!("{key:.100}"))),
            None => parse(json),
        }
    }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    // The decoder's message can quote a value of any size.
    serde_json::from_slice(json).map_err(|error| format!("{:.500}", error.to_string()))
}

/// A deserializer that notes what a type asks for, and then fails.
struct Probe<'a>(&'a mut Shape);

impl Probe<'_> {
    fn found<T>(self, shape: Shape) -> Result<T, de::value::Error> {
        *self.0 = shape;
        Err(de::Error::custom("only a probe"))
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        self.found(Shape::Other)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        self.found(Shape::Unit)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, _: V) -> Result<V::Value, Self::Error> {
        self.found(Shape::Unit)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Self::Error> {
        self.found(Shape::Fields(fields))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option seq tuple tuple_struct
        map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Mail {
        #[serde(alias = "address")]
        to: String,
        #[serde(default)]
        is_loud: bool,
    }

    fn decode<A: DeserializeOwned>(body: &str) -> Result<A, String> {
        Shape::of::<A>().decode(body.as_bytes())
    }

    #[test]
    fn an_unknown_missing_or_mistyped_argument_is_unreadable() {
        assert_eq!(decode(r#"{"address": "a"}"#), Ok(Mail { to: "a".into(), is_loud: false }));
        assert_eq!(decode::<Mail>(r#"{"to": "a", "locale": "de"}"#), Err(r#"unknown argument "locale""#.into()));
        assert!(decode::<Mail>("{}").unwrap_err().contains("missing field `to`"));
        assert!(decode::<Mail>(r#"{"to": 7}"#).unwrap_err().contains("invalid type"));
        assert_eq!(decode::<BTreeMap<String, u8>>(r#"{"any": 7}"#).map(|map| map.len()), Ok(1));
    }

    #[test]
    fn no_arguments_are_an_empty_object() {
        assert_eq!(encode(&()), Ok(b"{}".into()));
        assert_eq!(decode("{ }"), Ok(()));
        assert_eq!(decode::<()>(r#"{"day": 1}"#), Err(r#"unknown argument "day""#.into()));
        assert!(matches!(encode(&7), Err(Error::Encode(_))));
    }
}
