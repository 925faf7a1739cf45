//! The options of groups, limits, pools and services.

use std::ops::RangeInclusive;
use std::time::Duration;

use flota_core::driver::TaskOptions;
use flota_tokio::{Group, Limit, Order, Pool, Retry, Service, Start};
use serde_json::Value;

use super::{Builder, Fields};
use crate::Failure;

const HANDLERS: RangeInclusive<u32> = 1..=1_000_000;
/// Less than a second is usually a mistaken unit, and would repeat jobs or forget them.
const SECOND_TO_YEAR: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(366 * 24 * 3_600);

pub(crate) fn group(fields: &mut Fields, group: Group, pool: Option<&Pool>) -> Result<Group, Failure> {
    let group = group
        .task_defaults(attempts(fields)?)
        .set(fields.choice("start", &[("oldest", Start::Oldest), ("now", Start::Now)])?, Group::start)
        .set(fields.period("dedupe")?, Group::dedupe);
    controls(fields, group, pool)
}

/// The options that each task can have for itself.
pub(crate) fn attempts(fields: &mut Fields) -> Result<TaskOptions, Failure> {
    let (retry_base, retry_cap) = fields.object("retry", backoff)?.unwrap_or_default();
    let (max_deliveries, handler_timeout) = (fields.count("max_deliveries")?, fields.period("handler_timeout")?);
    Ok(TaskOptions { max_deliveries, retry_base, retry_cap, handler_timeout })
}

/// The options of a group that a set of tasks has too, apart from its [`attempts`].
pub(crate) fn controls(fields: &mut Fields, group: Group, pool: Option<&Pool>) -> Result<Group, Failure> {
    let orders = [("none", Order::None), ("key", Order::Key), ("partition", Order::Partition)];
    fields.exclusive("fair_by_key", "fair_by_header")?;
    let (order, partitioned) = (fields.choice("order", &orders)?, fields.flag("partitioned")?);
    let is_ordered = order.is_some_and(|order| order != Order::None);
    let on_retry = fields.choice("on_retry", &[("requeue", Retry::Requeue), ("block", Retry::Block)])?;
    let mut group = group
        .set(fields.integer("concurrency", HANDLERS)?, Group::concurrency)
        .set(fields.integer("in_flight", HANDLERS)?, Group::in_flight)
        .set(fields.count("prefetch_bytes")?.map(u64::from), Group::prefetch_bytes)
        .set(fields.duration_in("claim_after", SECOND_TO_YEAR, "from 1 s to a year")?, Group::claim_after)
        .set(fields.period("claim_period")?, Group::claim_period)
        .enable(partitioned, Group::partitioned)
        .set(order, Group::order)
        .set(on_retry, Group::on_retry)
        .set(fields.count("per_key")?, Group::per_key)
        .set(fields.duration_in("track", SECOND_TO_YEAR, "from 1 s to a year")?, Group::track)
        .enable(fields.flag("fair_by_key")?, Group::fair_by_key)
        .try_set(fields.text("fair_by_header")?.as_deref(), Group::fair_by_header)?
        .try_set(fields.rate("rate")?, Group::rate)?;
    let limits = match fields.take("limit") {
        Some(Value::Array(limits)) => limits,
        limit => limit.into_iter().collect(),
    };
    for value in limits {
        group = group.limit(fields.nested("limit", value, limit)?).map_err(Failure::invalid)?;
    }
    match (pool, fields.of_host("pool").count("weight")?) {
        (None, Some(_)) => Err(fields.needs("weight", "pool")),
        _ if on_retry == Some(Retry::Block) && !is_ordered => Err(fields.needs("on_retry", "order")),
        _ if is_ordered && partitioned == Some(false) => Err(fields.needs("order", "partitioned")),
        (pool, weight) => group.try_set(pool, |group, pool| group.pool(pool, weight.unwrap_or(1))),
    }
}

/// A missing bound keeps its default, or gets the value of the other if that is beyond the default.
fn backoff(fields: &mut Fields) -> Result<(Option<Duration>, Option<Duration>), Failure> {
    match (fields.duration("base")?, fields.duration("cap")?) {
        (Some(base), Some(cap)) if cap < base => {
            Err(Failure::invalid("the option retry.cap must not be below retry.base"))
        }
        bounds => Ok(bounds),
    }
}

fn limit(fields: &mut Fields) -> Result<Limit, Failure> {
    fields.exclusive("per_key", "per_header")?;
    let name = fields.text("name")?;
    let limit = Limit::new(name.as_deref().unwrap_or_default())
        .set(fields.rate("rate")?, Limit::rate)
        .set(fields.count("concurrency")?, Limit::concurrency)
        .set(fields.count("concurrency_each")?, Limit::concurrency_each)
        .enable(fields.flag("per_key")?, Limit::per_key)
        .set(fields.text("per_header")?.as_deref(), Limit::per_header);
    name.map(|_| limit).ok_or_else(|| fields.missing("name"))
}

pub(crate) fn pool(fields: &mut Fields) -> Result<Pool, Failure> {
    let create = if fields.flag("strict")? == Some(true) { Pool::strict } else { Pool::weighted };
    fields.integer("slots", HANDLERS)?.map(create).ok_or_else(|| fields.missing("slots"))
}

pub(crate) fn service(fields: &mut Fields, service: Service) -> Result<Service, Failure> {
    Ok(service
        .set(fields.period("timeout")?, Service::timeout)
        .enable(fields.flag("compatible")?, Service::compatible)
        .set(fields.integer("concurrency", HANDLERS)?, Service::concurrency)
        .set(fields.integer("in_flight", HANDLERS)?, Service::in_flight)
        .set(fields.period("handler_timeout")?, Service::handler_timeout))
}
