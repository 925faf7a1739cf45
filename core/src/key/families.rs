//! Every family of keys that Flota stores. The deletion of topics and groups is derived from this table.
//!
//! For a new family, add a row here and in `docs/wire.md`. `runtime-tokio/tests/live/key_families.rs` checks the rows against
//! real servers. It includes this file, which must therefore import nothing.

/// Whose deletion removes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Topic,
    /// The group, and therefore also its topic.
    Group,
    /// No topic: a list queue, a channel, a service, a limit, or all clients together.
    Fleet,
    /// Each broker has its own.
    Broker,
}

/// What a drain does with a key's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Moved,
    Copied,
    /// They are lost with the broker, unless running services write them elsewhere.
    Left,
}

/// The patterns are those of `docs/wire.md`: `T` is a topic, `G` a group, `i` a partition, another part in capitals a name or
/// an id, and `…` the rest of the key.
pub(super) const FAMILIES: &[(&str, Owner, Fate)] = &[
    ("stream:topic:T:p:i", Owner::Topic, Fate::Moved),
    ("stream:topic:T:p:i:retry:G", Owner::Group, Fate::Moved),
    ("stream:topic:T:dlq", Owner::Topic, Fate::Moved),
    ("streaming:mq:topic:T:meta", Owner::Topic, Fate::Copied),
    ("streaming:mq:topic:T:groups", Owner::Topic, Fate::Copied),
    ("streaming:mq:delay:T", Owner::Topic, Fate::Moved),
    ("streaming:mq:delay:T:i", Owner::Topic, Fate::Moved),
    ("streaming:mq:delay:T:i:body", Owner::Topic, Fate::Moved),
    ("streaming:mq:delay:T:key:DIGEST", Owner::Topic, Fate::Left),
    ("streaming:mq:retry:T:G", Owner::Group, Fate::Moved),
    ("streaming:mq:retry:T:G:i", Owner::Group, Fate::Moved),
    ("streaming:mq:retry:T:G:i:body", Owner::Group, Fate::Moved),
    ("streaming:mq:lease:T:G", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:members", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:rank", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:own", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:turn", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:wake", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:left", Owner::Group, Fate::Left),
    ("streaming:mq:lease:T:G:success", Owner::Group, Fate::Left),
    ("streaming:mq:once:T:G:ID", Owner::Group, Fate::Copied),
    // Job controls.
    ("streaming:mq:job:T:ID", Owner::Topic, Fate::Copied),
    ("streaming:mq:job:T:cancelled", Owner::Topic, Fate::Copied),
    ("streaming:mq:job:T:ended", Owner::Topic, Fate::Copied),
    ("streaming:mq:topic:T:index:G:i", Owner::Group, Fate::Left),
    ("streaming:mq:topic:T:index:G:i:retry", Owner::Group, Fate::Left),
    ("streaming:mq:topic:T:index:G:i:unnamed", Owner::Group, Fate::Left),
    ("streaming:mq:topic:T:tracking:G", Owner::Group, Fate::Copied),
    ("streaming:mq:topic:T:tenants:G:…", Owner::Group, Fate::Left),
    ("streaming:mq:recur:T:N", Owner::Topic, Fate::Left),
    ("streaming:mq:schedules", Owner::Fleet, Fate::Left),
    ("streaming:mq:controls", Owner::Fleet, Fate::Left),
    ("streaming:mq:views", Owner::Fleet, Fate::Left),
    ("streaming:mq:throttled", Owner::Fleet, Fate::Left),
    ("streaming:mq:limit:L:permits", Owner::Fleet, Fate::Left),
    ("streaming:mq:limit:L:permits:DIGEST", Owner::Fleet, Fate::Left),
    ("streaming:mq:limit:L:tokens", Owner::Fleet, Fate::Left),
    ("streaming:mq:limit:L:tokens:DIGEST", Owner::Fleet, Fate::Left),
    // List queues.
    ("P:Q", Owner::Fleet, Fate::Moved),
    ("P:Q:delayed", Owner::Fleet, Fate::Moved),
    ("P:Q:ID:ttl", Owner::Fleet, Fate::Left),
    ("P:Q:worker:UUID:OWNER:DEADLINE", Owner::Fleet, Fate::Moved),
    ("streaming:mq:list:P:Q:worker:…", Owner::Fleet, Fate::Moved),
    ("streaming:mq:list:P:Q:rejected", Owner::Fleet, Fate::Moved),
    ("streaming:mq:list:P:Q:consumers", Owner::Fleet, Fate::Left),
    ("streaming:mq:list:P:Q:consumers:left", Owner::Fleet, Fate::Left),
    ("streaming:mq:list:P:Q:sweep", Owner::Fleet, Fate::Left),
    ("streaming:mq:list:P:Q:success", Owner::Fleet, Fate::Left),
    // Broadcasts and calls.
    ("stream:broadcast:C", Owner::Fleet, Fate::Left),
    ("req:SERVICE:MINUTE", Owner::Fleet, Fate::Left),
    ("req:SERVICE:hold:SERVER", Owner::Fleet, Fate::Left),
    ("req:SERVICE:holders", Owner::Fleet, Fate::Left),
    ("streaming:mq:service:SERVICE:success", Owner::Fleet, Fate::Left),
    ("chan:UUID", Owner::Fleet, Fate::Left),
    // Each broker's own state.
    ("streaming:mq:store", Owner::Broker, Fate::Left),
    ("streaming:mq:draining", Owner::Broker, Fate::Left),
    ("streaming:mq:drain-notes", Owner::Broker, Fate::Left),
    ("streaming:mq:moved", Owner::Broker, Fate::Left),
    ("streaming:mq:roster", Owner::Broker, Fate::Left),
    ("streaming:mq:counted", Owner::Broker, Fate::Left),
    ("streaming:mq:overdraft", Owner::Broker, Fate::Left),
    ("streaming:mq:probe:CLIENT:SERIAL", Owner::Broker, Fate::Left),
    ("streaming:mq:reordering:STREAM", Owner::Broker, Fate::Left),
];
