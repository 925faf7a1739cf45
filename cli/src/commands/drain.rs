//! `flota drain`: retires a broker without losing messages.

mod check;

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use flota_core::driver::on_stop::explain;
use flota_core::driver::{Admin, Coverage, Drain, DrainPreview, Drained, Error, Left, LeftKind};
use flota_core::key::adopted_stream;
use flota_tokio::Endpoint;
use serde::Serialize;

use crate::args::DrainArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::loss::Loss;
use crate::output::{self, Cell, Style, Table, total, wall_ms};
use crate::partial::at_least;

/// The interval between progress checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks while the broker is empty and the drain only waits for producers to notice it.
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The most unrecognized keys that the output names.
const NAMED: usize = 10;
/// The drain is reported as stuck after this many consecutive checks without progress.
const STUCK_CHECKS: u32 = 3;
/// How long the drain waits for an unavailable broker. A failover ends within this time.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) async fn run(args: &DrainArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.wait_for_all().await?;
        let admin = fleet.client.admin();
        let address = &args.address;
        let fail = |why| match why {
            // Its text has the prefix already.
            Error::LastBroker(_) => Failure::new("drain", why.to_string()),
            _ => Failure::new("drain", format!("cannot drain {address}: {why}")),
        };
        if args.cancel {
            let was = admin.cancel_drain(address).await.map_err(fail)?;
            fleet.client.close(CLOSE).await?;
            let text = if was { "is no longer draining" } else { "was not draining" };
            if args.json {
                output::json(&Cancelled { address: address.to_string(), was_draining: was })?;
            } else {
                output::line(&format!("{address} {text}"))?;
            }
            return Ok(End::Done);
        }
        if args.check {
            let outcome = check::run(args, &admin).await;
            fleet.client.close(CLOSE).await?;
            return outcome;
        }
        if args.dry_run {
            let preview = admin.preview_drain(address, &args.prefixes).await.map_err(fail)?;
            fleet.client.close(CLOSE).await?;
            return print_preview(args, &preview, &admin.take_coverage()).map(|()| End::Done);
        }
        let drain =
            if args.moves { admin.drain_to_move(address).await } else { admin.drain(address).await }.map_err(fail)?;
        let drain = args.prefixes.iter().fold(drain, Drain::with_prefix);
        let outcome = wait(args, &admin, &drain, fleet.client.namespace()).await;
        fleet.client.close(CLOSE).await?;
        outcome
    })
    .await
}

#[derive(Serialize)]
struct Cancelled {
    address: String,
    was_draining: bool,
}

/// One progress check, as `--json` writes it.
#[derive(Serialize)]
struct ProgressLine<'a> {
    at_ms: u64,
    /// `draining` until the last check, which is `empty` or `stuck`. A dry run has the single event `dry_run`.
    event: &'static str,
    address: String,
    messages: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    messages_is_lower_bound: bool,
    moved: u64,
    unheard_ms: u64,
    kept: u64,
    left: Vec<Row<'a>>,
    /// The number of lists that are not recognized as queues.
    unrecognized: usize,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

#[derive(Serialize)]
struct Row<'a> {
    topic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    kind: String,
    messages: u64,
    consumed: bool,
}

async fn wait(args: &DrainArgs, admin: &Admin, drain: &Drain, namespace: Option<&str>) -> Outcome {
    let fail = |why| {
        let address = drain.address();
        Failure::new("drain", format!("cannot continue draining {address}: {}", explain(&why, &address)))
    };
    let (mut moved, mut idle, mut before, mut last_line) = (0, 0, 0, String::new());
    loop {
        let begun = Instant::now();
        let now = patiently(drain, || drain.look_and_finish()).await.map_err(fail)?;
        let (took, coverage, unrecognized) = (begun.elapsed(), admin.take_coverage(), drain.unrecognized_keys());
        let is_capped = is_capped(&now, &coverage);
        let moves = args.moves && !now.left.is_empty();
        let step = if moves { patiently(drain, || drain.move_idle()).await.map_err(fail)? } else { 0 };
        // The count of messages that are left is from before this step.
        let line = progress(&now, moved, is_capped);
        moved = total([moved, step]);
        // Without CLIENT LIST, a falling count may be the only sign of a consumer.
        let is_falling = messages(&now) < std::mem::replace(&mut before, messages(&now));
        idle = if step == 0 && !is_falling && !now.is_moving() { idle + 1 } else { 0 };
        let event = match () {
            () if now.is_empty() => "empty",
            () if idle >= STUCK_CHECKS => "stuck",
            () => "draining",
        };
        if args.json {
            output::json(&progress_line(args, event, &now, moved, is_capped, unrecognized.len()))?;
        } else if line != last_line && event == "draining" {
            output::line(&line)?;
            last_line = line;
        }
        if event != "draining" {
            warn_unrecognized(args, &unrecognized);
        }
        match event {
            "empty" => return finished(args, drain, &now, moved, namespace),
            "stuck" => return Err(stuck(args, &drain.address(), &now, is_capped)),
            _ if step == 0 => drain.pause(pause(&now, took)).await,
            _ => {}
        }
    }
}

/// Repeats a step of the drain while a broker that it needs is unavailable, as during a failover.
async fn patiently<T, F: Future<Output = Result<T, Error>>>(drain: &Drain, step: impl Fn() -> F) -> Result<T, Error> {
    let mut failing_since = None;
    loop {
        match step().await {
            Err(error)
                if error.kind().is_outage()
                    && failing_since.is_none_or(|since: Instant| since.elapsed() < PATIENCE) =>
            {
                failing_since.get_or_insert_with(|| {
                    let error = explain(&error, &drain.address());
                    tracing::warn!(code = "drain_retrying", "{error}; waiting for up to {PATIENCE:?}");
                    Instant::now()
                });
                drain.pause(CHECK_INTERVAL).await;
            }
            result => return result,
        }
    }
}

fn is_capped(now: &Drained, coverage: &Coverage) -> bool {
    now.left.iter().any(|left| coverage.lag_is_lower_bound(&left.topic, left.group.as_deref()))
}

fn print_preview(args: &DrainArgs, preview: &DrainPreview, coverage: &Coverage) -> Result<(), Failure> {
    let (now, is_capped) = (&preview.contents, is_capped(&preview.contents, coverage));
    warn_unrecognized(args, &preview.unrecognized_keys);
    if args.json {
        return output::json(&progress_line(args, "dry_run", now, 0, is_capped, preview.unrecognized_keys.len()));
    }
    if !now.left.is_empty() {
        print_left(now)?;
    }
    let left = Loss::exactly(messages(now), true).lower_bound_if(is_capped).text();
    let action = if args.moves { "moved or consumed" } else { "consumed" };
    output::line(&format!("dry run: {left} on {} must be {action}; a drain deletes none of them", args.address))?;
    if now.kept > 0 {
        let kept = output::count(now.kept, "processed message");
        output::line(&format!("{kept} kept by retention would be lost with the server"))?;
    }
    Ok(())
}

/// The time until the next check. On a broker with many topics, checks take at most a fifth of the time.
fn pause(now: &Drained, took: Duration) -> Duration {
    if now.left.is_empty() { now.unheard.min(EMPTY_CHECK_INTERVAL) } else { CHECK_INTERVAL.max(4 * took) }
}

fn warn_unrecognized(args: &DrainArgs, keys: &[String]) {
    let Some(named) = keys.chunks(NAMED).next() else { return };
    let (address, count) = (&args.address, output::count(keys.len() as u64, "key"));
    let named = output::one_line(&named.join(", ")) + if keys.len() > NAMED { ", ..." } else { "" };
    tracing::warn!(
        "left {count} on {address}, not recognized as list queues: {named}; use --prefix to include a queue"
    );
}

fn progress_line<'a>(
    args: &DrainArgs,
    event: &'static str,
    now: &'a Drained,
    moved: u64,
    is_capped: bool,
    unrecognized: usize,
) -> ProgressLine<'a> {
    let row = |left: &'a Left| {
        let &Left { messages, consumed, kind, .. } = left;
        Row { topic: &left.topic, group: left.group.as_deref(), kind: kind.to_string(), messages, consumed }
    };
    ProgressLine {
        at_ms: wall_ms(),
        event,
        address: args.address.to_string(),
        messages: messages(now),
        messages_is_lower_bound: is_capped,
        unrecognized,
        dry_run: args.dry_run,
        moved,
        unheard_ms: u64::try_from(now.unheard.as_millis()).unwrap_or(u64::MAX),
        kept: now.kept,
        left: now.left.iter().map(row).collect(),
    }
}

fn messages(now: &Drained) -> u64 {
    total(now.left.iter().map(|left| left.messages))
}

/// `1 message`, `2 messages`, or `2000+ messages` for a lower bound.
fn message_count(number: u64, is_capped: bool) -> String {
    if is_capped { format!("{} messages", at_least(number, true)) } else { output::count(number, "message") }
}

fn progress(now: &Drained, moved: u64, is_capped: bool) -> String {
    let moved = if moved > 0 { format!(", {moved} moved") } else { String::new() };
    match (messages(now), now.unheard.as_secs()) {
        (0, 1..) => format!("no messages left{moved}; waiting for all producers to notice the drain"),
        (left, _) => format!("{} left{moved}", message_count(left, is_capped)),
    }
}

fn finished(args: &DrainArgs, drain: &Drain, now: &Drained, moved: u64, namespace: Option<&str>) -> Outcome {
    if !args.json {
        if now.kept > 0 {
            output::line(&format!(
                "{} kept by retention will be lost with the server",
                output::count(now.kept, "processed message")
            ))?;
        }
        let moved = if moved > 0 { format!(" ({} moved)", output::count(moved, "message")) } else { String::new() };
        let (scope, next) = match namespace {
            Some(name) => {
                (format!(" in the namespace {name}"), "drain its other namespaces before you stop the server")
            }
            None if drain.other_namespaces().is_empty() => {
                (String::new(), "you can now stop its announcer and the server")
            }
            None => (" outside its namespaces".into(), "drain each with --namespace before you stop the server"),
        };
        output::line(&format!("{} is empty{scope}{moved}: {next}", drain.address()))?;
    }
    Ok(End::Done)
}

fn stuck(args: &DrainArgs, address: &Endpoint, now: &Drained, is_capped: bool) -> Failure {
    if !args.json {
        // The failure is reported on standard error even if the table cannot be printed.
        let _ = print_left(now);
    }
    let failure = Failure::new(
        "not_empty",
        format!("the drain is stuck: {} left on {address}", message_count(messages(now), is_capped)),
    );
    if now.left.iter().all(is_adopted) {
        return failure.hint(
            "start workers for these groups, or remove unused ones with XGROUP DESTROY; --cancel returns the broker to service",
        );
    }
    let or_move = if args.moves { "" } else { ", or run the command again with --move" };
    failure.hint(format!("start consumers for these messages{or_move}; --cancel returns the broker to service"))
}

fn print_left(now: &Drained) -> Result<(), Failure> {
    let style = Style::for_stream(io::stdout().is_terminal());
    let mut table = Table::new(&["TOPIC", "GROUP", "KIND", "MESSAGES", "STATUS"]);
    for left in &now.left {
        table.row(vec![
            Cell::text(&left.topic),
            Cell::text(left.group.as_deref().unwrap_or("-")),
            Cell::text(left.kind),
            Cell::number(left.messages),
            Cell::text(why(left)),
        ]);
    }
    output::styled(&table.render(style))
}

/// Whether the messages are entries of an adopted stream, which a drain does not move.
fn is_adopted(left: &Left) -> bool {
    matches!(left.kind, LeftKind::Backlog | LeftKind::Unclaimed) && adopted_stream(&left.topic).is_some()
}

fn why(left: &Left) -> &'static str {
    match left.kind {
        _ if left.consumed => "being consumed",
        _ if is_adopted(left) => "no active consumer, and an adopted stream is not moved",
        LeftKind::Backlog => "the group is paused or has no active consumer",
        LeftKind::Unclaimed => "the topic has no group",
        LeftKind::Retries if left.group.is_none() => {
            "retries of Java's redis-streaming, which only its consumers deliver"
        }
        LeftKind::Retries | LeftKind::Scheduled => "not due soon, or no active consumer",
        LeftKind::Queue => "the queue has no active consumer",
        LeftKind::Dead => "dead letters stay until they are replayed, dropped or moved",
    }
}
