//! The options of topics, channels, messages and schedules.

use flota_tokio::topic::{BadName, MAX_PARTITIONS, is_name};
use flota_tokio::{Broadcast, ErrorKind, Message, Overflow, Policy, Recurring, Retention, Schedule, Topic, Trace};
use serde_json::Value;

use super::{Builder, Field, Fields};
use crate::Failure;

pub(crate) fn name(name: &str) -> Result<&str, Failure> {
    if is_name(name) { Ok(name) } else { Err(Failure::new(ErrorKind::InvalidName, BadName(name.into()))) }
}

/// Checks the options with which the host encodes bodies, and returns their media type.
pub(crate) fn content_type(fields: &mut Fields) -> Result<&'static str, Failure> {
    const JSON: &str = "application/json";
    let formats = [("json", JSON), ("text", "text/plain; charset=utf-8"), ("bytes", "application/octet-stream")];
    Ok(fields.of_host("parse").choice("format", &formats)?.unwrap_or(JSON))
}

pub(crate) fn topic(fields: &mut Fields, topic: Topic) -> Result<Topic, Failure> {
    Ok(storage(fields, topic)?
        .set(fields.period("debounce")?, Topic::debounce)
        .set(fields.text("body_field")?.as_deref(), Topic::body_field))
}

/// The options of a topic that a set of tasks has too.
pub(crate) fn storage(fields: &mut Fields, topic: Topic) -> Result<Topic, Failure> {
    let policies = [("at-least-once", Policy::AtLeastOnce), ("at-most-once", Policy::AtMostOnce)];
    Ok(topic
        .set(fields.integer("partitions", 1..=MAX_PARTITIONS)?, Topic::partitions)
        .set(fields.integer("replicas", 0..=100)?, Topic::replicas)
        .set(fields.choice("policy", &policies)?, Topic::policy)
        .set(fields.duration("wait")?, Topic::wait)
        .set(fields.object("retention", retention)?, Topic::retention))
}

pub(crate) fn stream(fields: &mut Fields, topic: Topic) -> Result<Topic, Failure> {
    Ok(topic
        .set(fields.text("body_field")?.as_deref(), Topic::body_field)
        .set(fields.object("retention", retention)?, Topic::retention))
}

fn retention(fields: &mut Fields) -> Result<Retention, Failure> {
    let base = if fields.flag("acked")? == Some(false) { Retention::forever() } else { Retention::acked() };
    Ok(base
        .set(fields.count("max_len")?.map(u64::from), Retention::and_max_len)
        .set(fields.period("max_age")?, Retention::and_max_age))
}

pub(crate) fn channel(fields: &mut Fields, channel: Broadcast) -> Result<Broadcast, Failure> {
    let overflows = [("block", Overflow::Block), ("drop-oldest", Overflow::DropOldest)];
    Ok(channel
        .set(fields.integer("keep", 100..=u32::MAX)?, Broadcast::keep)
        .set(fields.count("buffer")?, Broadcast::buffer)
        .set(fields.choice("overflow", &overflows)?, Broadcast::overflow))
}

/// The unique name of a `task` is its own.
pub(crate) fn message(fields: &mut Fields, message: Message, task: Option<&str>) -> Result<Message, Failure> {
    fields.exclusive("delay", "at")?;
    fields.exclusive("expires", "expires_at")?;
    fields.exclusive("id", "unique")?;
    Ok(labels(fields, message)?
        .set(fields.duration("delay")?, Message::delay)
        .set(fields.time("at")?, Message::at)
        .set(fields.period("expires")?, Message::expires)
        .set(fields.time("expires_at")?, Message::expires_at)
        .set(fields.parse("id", "a UUID", |id| id.as_str()?.parse().ok())?, Message::id)
        .set(fields.text("unique")?, |message, name| match task {
            Some(task) => message.unique_in_task(task, &name),
            None => message.unique(name),
        }))
}

/// The key and the headers, which every kind of message can have.
pub(crate) fn labels(fields: &mut Fields, message: Message) -> Result<Message, Failure> {
    let message = message.set(fields.text("key")?, Message::key);
    Ok(headers(fields)?.into_iter().fold(message, |message, (name, value)| message.header(name, value)))
}

pub(crate) fn headers(fields: &mut Fields) -> Result<Vec<(String, String)>, Failure> {
    const EXPECTED: &str = "an object of strings, whose names are not empty";
    let pairs = |object: &Value| -> Option<Vec<_>> {
        let pair = |(name, value): (&String, &Value)| Some((name.clone(), value.as_str()?.to_string()));
        object.as_object().filter(|object| !object.contains_key(""))?.iter().map(pair).collect()
    };
    let mut headers = fields.parse("headers", EXPECTED, pairs)?.unwrap_or_default();
    // A propagator of OpenTelemetry may add nothing, or further fields such as `baggage`.
    let is_valid = |(name, value): &(String, String)| name != "traceparent" || value.parse::<Trace>().is_ok();
    let trace = |object: &Value| pairs(object).filter(|pairs| pairs.iter().all(is_valid));
    let trace = fields.parse("trace", "an object of strings with a valid W3C traceparent", trace)?.unwrap_or_default();
    headers.retain(|(name, _)| trace.iter().all(|(traced, _)| traced != name));
    headers.extend(trace);
    Ok(headers)
}

pub(crate) fn recurring(fields: &mut Fields, topic: &Topic, schedule_name: &str) -> Result<Recurring, Failure> {
    schedule(fields, topic, schedule_name)?.ok_or_else(|| fields.missing("every or cron"))
}

/// `None` without any option of a schedule.
pub(crate) fn schedule(fields: &mut Fields, topic: &Topic, schedule_name: &str) -> Field<Recurring> {
    fields.exclusive("every", "cron")?;
    fields.exclusive("every", "zone")?;
    let (catch_up, no_overlap) = (fields.duration("catch_up")?, fields.flag("no_overlap")?);
    let schedule = match (fields.period("every")?, fields.text("cron")?, fields.text("zone")?) {
        (Some(period), ..) => Schedule::every(period),
        (_, Some(expression), zone) => Schedule::cron(&expression, zone.as_deref().unwrap_or("UTC")),
        (.., None) if catch_up.is_none() && no_overlap != Some(true) => return Ok(None),
        _ => return Err(fields.missing("every or cron")),
    };
    let recurring = topic.recur(name(schedule_name)?, schedule.map_err(Failure::invalid)?).map_err(Failure::invalid)?;
    Ok(Some(recurring.set(catch_up, Recurring::catch_up).enable(no_overlap, Recurring::no_overlap)))
}
