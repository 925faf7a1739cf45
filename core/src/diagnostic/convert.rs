//! Conversions from the engine's events to diagnostics.

use alloc::format;
use alloc::string::ToString;

use super::{Diagnostic, command, remedy};
use crate::output::{BrokerChange, BrokerEvent, Event, Gap, KeysMoved, PartitionChange, PartitionEvent, Warning};

impl Diagnostic {
    /// Converts an event that concerns an operator. Returns `None` for deliveries, results and other application events.
    #[must_use]
    pub fn from_event(event: &Event) -> Option<Self> {
        match event {
            Event::Broker(event) => Some(event.as_ref().into()),
            Event::Partition(event) => Some(event.as_ref().into()),
            Event::Gap(gap) => Some(gap.as_ref().into()),
            Event::Warning(warning) => Some(warning.as_ref().into()),
            _ => None,
        }
    }
}

impl From<&BrokerEvent> for Diagnostic {
    fn from(event: &BrokerEvent) -> Self {
        match &event.change {
            BrokerChange::Announced => Self::info("broker_announced", "joined the fleet"),
            BrokerChange::Ready => Self::info("broker_ready", "ready"),
            BrokerChange::Unready(why) => {
                Self::info("broker_unready", format!("unready: {}: {}", why.reason, why.detail))
            }
            BrokerChange::Withdrawn => Self::info("broker_withdrawn", "withdrew from the fleet"),
            BrokerChange::Expired { silent_ms } => {
                Self::info("broker_expired", format!("expired after {silent_ms} ms without an announcement"))
            }
            BrokerChange::Restarted => Self::info("broker_restarted", "restarted"),
            BrokerChange::Forgotten => Self::info("broker_forgotten", "removed from the fleet"),
        }
        .with_broker(event.address.clone())
    }
}

impl From<&PartitionEvent> for Diagnostic {
    fn from(event: &PartitionEvent) -> Self {
        let partition = format!("partition {} of {} for group {}", event.partition, event.topic, event.group);
        match event.change {
            PartitionChange::Acquired(token) => {
                Self::info("partition_acquired", format!("acquired {partition}, token {token}"))
            }
            PartitionChange::Lost(_) => Self::info("partition_lost", format!("no longer owns {partition}")),
        }
        .with_broker(event.broker.clone())
    }
}

impl From<&Gap> for Diagnostic {
    fn from(gap: &Gap) -> Self {
        Self::warning("broadcast_gap", gap.to_string()).with_broker(gap.broker.clone())
    }
}

impl From<&Warning> for Diagnostic {
    fn from(warning: &Warning) -> Self {
        match warning {
            // Any host can send datagrams, so these must not fill a log at the default level.
            Warning::NotAdmitted { why, count, example } => {
                Self::info("datagrams_rejected", format!("rejected {count} datagrams ({why}), such as {example}"))
            }
            Warning::Risky { broker, what } => Self::warning("risky_setting", what).with_broker(broker.clone()),
            Warning::Partitions(differ) => {
                Self::warning("partitions_differ", differ.to_string()).with_broker(differ.broker.clone())
            }
            Warning::Grown { topic, broker, from, to } => {
                let text =
                    format!("topic {topic} has grown from {from} to {to} partitions: most keys change partition");
                Self::warning("topic_grown", text).with_broker(broker.clone())
            }
            Warning::Paused { topic, group, .. } => {
                Self::warning("group_paused", format!("{topic}: group {group} is paused"))
                    .with_remedy(format!("resume it with {}", command("groups resume", &[topic, group])))
            }
            Warning::Resumed { topic, group, .. } => {
                Self::warning("group_resumed", format!("{topic}: group {group} has resumed"))
            }
            // No waiting message can be overtaken.
            Warning::KeysMoved { broker, moved: KeysMoved::Away, keys: 0, .. } => {
                Self::info("keys_moved", "no longer receives messages with keys").with_broker(broker.clone())
            }
            Warning::KeysMoved { broker, moved: KeysMoved::Away, keys, messages } => {
                let text =
                    format!("its keys moved to other brokers ({messages} message(s) of {keys} key(s) were waiting)");
                Self::warning("keys_moved", text).with_broker(broker.clone())
            }
            Warning::KeysMoved { broker, moved: KeysMoved::There, .. } => {
                Self::info("keys_assigned", "now receives the messages of its keys").with_broker(broker.clone())
            }
            Warning::Refused { broker, what, error } => {
                Self::warning("command_refused", format!("the broker refused {what}: {error}"))
                    .with_broker(broker.clone())
                    .with_remedy(remedy::for_error(error))
            }
            Warning::Dead { topic, group, count } => {
                let text = format!("{count} messages of {topic} became dead letters of group {group}");
                Self::warning("dead_lettered", text).with_remedy(format!("see {}", command("dlq list", &[topic])))
            }
            Warning::Expired { topic, group, count } => {
                let text = format!("{count} messages of {topic} had expired before group {group} could handle them");
                Self::info("messages_expired", text)
            }
            Warning::Dropped { topic, broker, group, count } => {
                let text = format!("the retention limit of {topic} deleted {count} messages unread by group {group}");
                let retain = command("topic retain", &[topic]);
                Self::warning("messages_dropped", text)
                    .with_broker(broker.clone())
                    .with_remedy(format!("add consumers, or raise the limit with {retain}"))
            }
            Warning::Request { service, what } => Self::warning("bad_request", format!("service {service}: {what}")),
            Warning::BodiesLost { topic, group, count } => {
                let text = format!("{count} messages of {topic} were trimmed before group {group} had finished them");
                Self::error("messages_lost", text)
            }
            Warning::SharedGuid { guid, addresses: [one, other] } => {
                let text = format!("{one} and {other} announce the same GUID {guid} but are different servers");
                Self::warning("shared_guid", text).with_remedy("give each server its own announcer")
            }
        }
    }
}
