//! What goes to standard error besides errors.

use std::fmt;
use std::io::IsTerminal;
use std::time::Duration;

use flota_core::output::{BrokerChange, KeysMoved, PartitionChange, Warning};
use flota_tokio::{FleetEvent, FleetEvents};
use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::LogArgs;
use crate::error::Failure;
use crate::output::{self, Style, one_line};
use crate::sink::STDERR;

/// Warnings unless the flags or `RUST_LOG` say otherwise; flags come first.
pub(crate) fn start(args: &LogArgs, json: bool) -> Result<(), Failure> {
    let level = match (args.quiet, args.verbose) {
        (true, _) => Some(LevelFilter::ERROR),
        (false, 0) => None,
        (false, 1) => Some(LevelFilter::INFO),
        (false, 2) => Some(LevelFilter::DEBUG),
        (false, _) => Some(LevelFilter::TRACE),
    };
    let filter = match (level, std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty())) {
        (Some(level), _) => Targets::new().with_default(level),
        (None, None) => Targets::new().with_default(LevelFilter::WARN),
        (None, Some(text)) => text.parse().map_err(|error| {
            Failure::usage(format!("RUST_LOG={text:?}: {error}")).hint("write it like `info` or `flota=debug`")
        })?,
    };
    let style = Style::for_stream(std::io::stderr().is_terminal());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| &*STDERR)
        .with_ansi(style.colours())
        .with_target(false)
        .without_time();
    let (lines, objects) = if json { (None, Some(Objects)) } else { (Some(lines), None) };
    tracing_subscriber::registry().with(filter).with(lines).with(objects).init();
    Ok(())
}

/// Writes an object for each event, as programs read it.
struct Objects;

impl<S: Subscriber> Layer<S> for Objects {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = Message(String::new());
        event.record(&mut message);
        output::show(format_args!("{}", object(event.metadata().level().as_str(), &message.0)));
    }
}

/// A line for programs, beside errors.
pub(crate) fn object(level: &str, message: &str) -> String {
    #[derive(Serialize)]
    struct Object<'a> {
        log: Log<'a>,
    }
    #[derive(Serialize)]
    struct Log<'a> {
        level: String,
        message: &'a str,
    }
    output::to_json(&Object { log: Log { level: level.to_lowercase(), message } })
}

/// What an event says, and its fields after that.
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.0.insert_str(0, &format!("{value:?}")),
            name => self.0.push_str(&format!(" {name}={value:?}")),
        }
    }
}

/// What is wrong with a broker's settings is said by whoever lasts longer than this.
const MOMENT: Duration = Duration::from_secs(3);

/// Logs what happens to the fleet, for as long as there is one. Settings that endanger messages are not told by commands
/// that last a moment: each of them would, for each broker.
pub(crate) fn follow(mut events: FleetEvents) {
    drop(tokio::spawn(async move {
        let mut held = Vec::new();
        let over = tokio::time::sleep(MOMENT);
        tokio::pin!(over);
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(FleetEvent::Warning(warning))
                        if matches!(*warning, Warning::Risky { .. }) && !over.is_elapsed() =>
                    {
                        held.push(warning);
                    }
                    Some(event) => log(&event),
                    None => return,
                },
                () = &mut over, if !over.is_elapsed() => held.drain(..).for_each(|warning| warn(&warning)),
            }
        }
    }));
}

fn log(event: &FleetEvent) {
    match event {
        FleetEvent::Broker(event) => {
            let address = &event.address;
            match &event.change {
                BrokerChange::Unready(why) => {
                    tracing::info!("{address}: unready: {}: {}", why.reason, one_line(&why.detail));
                }
                BrokerChange::Expired { silent_ms } => tracing::info!("{address}: expired, silent for {silent_ms} ms"),
                change => tracing::info!("{address}: {change:?}"),
            }
        }
        FleetEvent::Warning(warning) => {
            if tracing::enabled!(Level::WARN) {
                warn(warning);
            }
        }
        FleetEvent::Partition(event) => {
            let (topic, partition, broker) = (&event.topic, event.partition, &event.broker);
            match event.change {
                PartitionChange::Acquired(token) => {
                    tracing::info!("partition {partition} of {topic} on {broker} is this consumer's, token {token}");
                }
                PartitionChange::Lost(_) => {
                    tracing::info!("partition {partition} of {topic} on {broker} is not this consumer's any more");
                }
            }
        }
        FleetEvent::Gap(gap) => tracing::warn!("{gap}"),
        FleetEvent::Skipped(count) => tracing::info!("{count} events were skipped"),
    }
}

/// One line for an operator.
pub(crate) fn warn(warning: &Warning) {
    match warning {
        // Anybody can send these: they are shown by `watch` and counted in errors.
        Warning::NotAdmitted { why, count, example } => {
            tracing::info!("{count} datagrams were not admitted: {why}, such as {}", one_line(example));
        }
        Warning::Risky { broker, what } => tracing::warn!("{broker}: {}", one_line(what)),
        Warning::Partitions(differ) => tracing::warn!("{differ}"),
        Warning::Grown { topic, broker, from, to } => {
            tracing::warn!("topic {topic} has grown from {from} to {to} partitions on {broker}: most keys move");
        }
        Warning::Paused { topic, group, .. } => {
            tracing::warn!("{topic}: group {group} is paused, until `flota groups resume {topic} {group}`");
        }
        Warning::Resumed { topic, group, .. } => tracing::warn!("{topic}: group {group} goes on"),
        Warning::KeysMoved { broker, moved: KeysMoved::Away, keys, messages } => tracing::warn!(
            "{broker} has been away for too long: its keys go to others ({messages} messages of {keys} keys waited)"
        ),
        Warning::KeysMoved { broker, moved: KeysMoved::There, .. } => {
            tracing::info!("{broker} takes the messages of its keys from now on");
        }
        Warning::Refused { broker, what, error } => tracing::warn!("{broker} refused {what}: {}", one_line(error)),
        Warning::Dead { topic, group, count } => tracing::warn!(
            "{count} messages of {topic} became dead letters of group {group}: see `flota dlq list {topic}`"
        ),
        Warning::Expired { topic, group, count } => {
            tracing::info!("{count} messages of {topic} had expired before group {group} could handle them");
        }
        Warning::Dropped { topic, broker, group, count } => tracing::warn!(
            "{count} messages of {topic} on {broker} were removed by the topic's cap before group {group} had handled them: \
             add consumers, or widen it (`flota topic retain {topic}`)"
        ),
        Warning::Request { service, what } => tracing::warn!("service {service}: {what}"),
        Warning::BodiesLost { topic, group, count } => tracing::warn!(
            "{count} messages of {topic} that group {group} had not finished are gone: they were trimmed away"
        ),
        Warning::SharedGuid { guid, addresses: [one, other] } => tracing::warn!(
            "{one} and {other} announce the same GUID {guid} but are different servers: give each its own announcer"
        ),
    }
}
