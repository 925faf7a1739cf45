//! `flota recur`: sends a message at every tick of a schedule.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::{Diagnostics, Message, Schedule};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::schedules;
use crate::args::RecurArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::signal::Signals;
use crate::{logs, output};

/// How long a tick that is being sent may take after a signal.
const LAST_TICK: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &RecurArgs) -> Outcome {
    // The parser requires both, unless --list is given.
    let (Some(topic), Some(name)) = (&args.topic, &args.name) else {
        return interruptible(schedules::list(args)).await;
    };
    let schedule = match (&args.cron, args.every) {
        (Some(expression), _) => Schedule::cron(expression.trim(), args.zone.trim()),
        (None, Some(period)) => Schedule::every(period),
        (None, None) => return interruptible(forget(args, topic, name)).await,
    };
    let schedule = schedule.map_err(|why| Failure::usage(why.to_string()))?;
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.fleet).await?;
    tokio::spawn(show_next_ticks(fleet.client.diagnostics(), args.json));
    let job = fleet.client.topic(topic).recur(name, schedule).map_err(|why| Failure::usage(why.to_string()))?;
    let job = if args.no_overlap { job.no_overlap() } else { job }.catch_up(args.catch_up);
    let (stop, stopped) = oneshot::channel::<()>();
    let message = |tick| {
        tracing::info!("sending the tick {}", humantime::format_rfc3339_seconds(tick));
        message(args)
    };
    let failed = |why| Failure::new("recur", format!("cannot run the schedule {name} of topic {topic}: {why}"));
    let running = job.run_until(stopped, message);
    tokio::pin!(running);
    let end = tokio::select! {
        result = &mut running => return result.map(|()| End::Done).map_err(failed),
        end = signals.next() => end,
    };
    drop(stop);
    match timeout(LAST_TICK, running).await {
        Ok(result) => result.map_err(failed)?,
        Err(_) => tracing::warn!("no broker has confirmed the last tick; the next scheduler sends it"),
    }
    fleet.client.clone().close(CLOSE).await?;
    Ok(end)
}

fn message(args: &RecurArgs) -> Message {
    let mut message = Message::new(Bytes::copy_from_slice(args.body.as_deref().unwrap_or_default().as_bytes()));
    if let Some(key) = &args.key {
        message = message.key_str(key);
    }
    if let Some(after) = args.expires {
        message = message.expires(after);
    }
    args.headers.iter().fold(message, |message, (name, value)| message.header_str(name, value))
}

/// Shows the scheduler's report of its next ticks, which the driver logs only with `--verbose`.
async fn show_next_ticks(mut diagnostics: Diagnostics, json: bool) {
    while let Some(diagnostic) = diagnostics.next().await {
        if diagnostic.code() == "schedule_started" && !tracing::enabled!(tracing::Level::INFO) {
            return logs::notice(diagnostic.message(), json);
        }
    }
}

async fn forget(args: &RecurArgs, topic: &str, name: &str) -> Outcome {
    let fleet = Fleet::connect(&args.fleet).await?;
    fleet.wait_for_all().await?;
    let forgotten = fleet.client.admin().forget_schedule(topic, name).await;
    fleet.client.close(CLOSE).await?;
    match forgotten {
        Ok(true) if args.json => output::json(&json!({ "topic": topic, "forgotten": name }))?,
        Ok(true) => output::line(&format!("forgot the schedule {name} of topic {topic}"))?,
        Ok(false) => return Err(Failure::new("not_found", format!("topic {topic} has no schedule {name}"))),
        Err(why) => {
            return Err(Failure::new("recur", format!("cannot forget the schedule {name} of topic {topic}: {why}")));
        }
    }
    Ok(End::Done)
}
