//! `flota scheduled`: lists and cancels scheduled messages.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::time::Duration;

use anstyle::AnsiColor;
use flota_core::driver::{Error, ScheduledMessage, ScheduledSelection};
use flota_core::topic::MessageId;
use serde::Serialize;

use crate::args::{ScheduledArgs, ScheduledCancelArgs, ScheduledCommand, ScheduledListArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table, ago, wall_ms};
use crate::partial::PartialAdmin;
use crate::suggest;
use crate::timestamp;
use crate::unknown::warn_of_topic;

/// The most characters of a key or body that the table shows.
const PREVIEW: usize = 40;

pub(crate) async fn run(args: &ScheduledArgs) -> Outcome {
    if let ScheduledCommand::Cancel(args) = &args.command
        && !args.all
        && args.ids.is_empty()
    {
        return Err(Failure::usage(format!("no scheduled messages selected in topic {}", args.common.topic))
            .hint("pass message ids, or select all with --all"));
    }
    interruptible(async {
        let fleet = Fleet::connect(&args.command.common().fleet).await?;
        fleet.wait_for_all().await?;
        warn_of_topic(&fleet, &args.command.common().topic).await;
        let mut admin = PartialAdmin::new(&fleet);
        let outcome = match &args.command {
            ScheduledCommand::List(args) => list(&mut admin, args).await,
            ScheduledCommand::Cancel(args) => cancel(&mut admin, args).await,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

async fn list(admin: &mut PartialAdmin, args: &ScheduledListArgs) -> Result<(), Failure> {
    let (topic, json) = (&args.common.topic, args.common.json);
    let unreadable = |why| failed("read", topic, &why);
    let mut selection = admin.admin.earliest_scheduled(topic, args.limit as usize).await.map_err(unreadable)?;
    let mut table = Table::new(&["ID", "DUE", "WHEN", "BROKER", "PARTITION", "KEY", "TASK", "BODY"]);
    let (mut listed, mut overdue) = (0, 0);
    while let Some(page) = selection.next_page().await.map_err(unreadable)? {
        for message in &page {
            listed += 1;
            overdue += u64::from(message.overdue);
            if json { admin.json(&Line::new(message))? } else { table.row(row(message)) }
        }
    }
    let total = selection.total();
    if !json && listed == 0 {
        output::line(&format!("topic {topic} has no scheduled messages"))?;
    } else if !json {
        output::styled(&table.without_empty("TASK").render(Style::for_stream(io::stdout().is_terminal())))?;
        if overdue > 0 {
            let overdue = output::count(overdue, "listed message");
            output::line(&format!("{overdue} overdue: due messages wait until a consumer of topic {topic} runs"))?;
        }
    }
    if total > u64::from(args.limit) {
        tracing::warn!(
            code = "list_truncated",
            "listed the earliest {listed} of {total} scheduled messages; increase --limit to see more"
        );
    }
    admin.end_read(json)
}

fn row(message: &ScheduledMessage) -> Vec<Cell> {
    let span = |from: u64, to: u64| ago(Duration::from_millis(to.saturating_sub(from)));
    let when = if message.overdue {
        Cell::text(format!("{} overdue", span(message.due_ms, wall_ms()))).painted(AnsiColor::Yellow)
    } else {
        Cell::text(format!("in {}", span(wall_ms(), message.due_ms)))
    };
    vec![
        Cell::text(message.id),
        Cell::text(timestamp::utc(message.due_ms)),
        when,
        Cell::text(&message.broker),
        Cell::number(message.partition),
        Cell::text(message.key.as_deref().map_or_else(|| "-".to_string(), |key| preview(key, key.len() as u64))),
        Cell::task(message.task().as_deref()),
        Cell::text(preview(&message.body, message.body.len() as u64)),
    ]
}

/// The start of a text, with its whole `size` if it is cut off.
pub(super) fn preview(bytes: &[u8], size: u64) -> String {
    // A character has at most 4 bytes.
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * (PREVIEW + 1))]);
    match start.char_indices().nth(PREVIEW) {
        Some((end, _)) => format!("{}... ({size} bytes)", &start[..end]),
        None => start.into_owned(),
    }
}

async fn cancel(admin: &mut PartialAdmin, args: &ScheduledCancelArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Summary<'a> {
        cancelled: u64,
        gone: u64,
        unknown: &'a [&'a str],
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    }
    let (topic, json) = (&args.common.topic, args.common.json);
    let why = |why| failed("cancel", topic, &why).hint("messages cancelled before the error stay cancelled");
    let selection = if args.all {
        admin.admin.earliest_scheduled(topic, usize::MAX).await
    } else {
        admin.admin.find_scheduled(topic, &args.message_ids()).await
    };
    let selection = selection.map_err(why)?;
    let (selected, unknown) = (selection.ids().len() as u64, unknown_ids(&args.ids, &selection));
    let cancelled = if args.dry_run { selected } else { selection.cancel().await.map_err(why)? };
    let gone = selected.saturating_sub(cancelled);
    let messages = output::count(cancelled, "scheduled message");
    if json {
        admin.json(&Summary { cancelled, gone, unknown: &unknown, dry_run: args.dry_run })?;
    } else if args.dry_run {
        output::line(&format!("dry run: {messages} of topic {topic} would be cancelled"))?;
    } else {
        output::line(&format!("cancelled {messages}"))?;
    }
    if !args.dry_run && (args.all || !unknown.is_empty() || gone > 0) {
        admin.require_all()?;
    }
    admin.end_read(json)?;
    check_all_cancelled(args, &unknown, gone)
}

/// The requested ids that match no selected message, each once.
fn unknown_ids<'a>(ids: &'a [String], selection: &ScheduledSelection) -> Vec<&'a str> {
    if ids.is_empty() {
        return Vec::new();
    }
    let found: BTreeSet<MessageId> = selection.ids().collect();
    let unknown = ids.iter().filter(|id| MessageId::parse(id).is_none_or(|id| !found.contains(&id)));
    unknown.map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Fails if a requested id was not cancelled. `gone` counts the messages that left between selection and cancellation.
fn check_all_cancelled(args: &ScheduledCancelArgs, unknown: &[&str], gone: u64) -> Result<(), Failure> {
    let topic = &args.common.topic;
    let too_late = format!("{} became due or had just been cancelled", output::count(gone, "selected message"));
    if !unknown.is_empty() {
        let ids = output::one_line(&unknown.join(", "));
        let list = suggest::command("scheduled list", &[topic]);
        let hint = format!("a message that was due is no longer scheduled; {list} shows the others");
        let failure = Failure::new("not_found", format!("scheduled message not found in topic {topic}: {ids}"));
        return Err(if gone > 0 { failure.detail(too_late) } else { failure }.hint(hint));
    }
    if gone > 0 && !args.all {
        return Err(Failure::new("not_found", too_late));
    }
    if gone > 0 {
        tracing::warn!("{too_late}");
    }
    Ok(())
}

fn failed(action: &str, topic: &str, why: &Error) -> Failure {
    Failure::new("scheduled", format!("cannot {action} the scheduled messages of topic {topic}: {why}"))
}

/// A scheduled message, as `--json` writes it.
#[derive(Serialize)]
struct Line<'a> {
    id: String,
    task: Option<Cow<'a, str>>,
    broker: String,
    partition: u32,
    due_ms: u64,
    overdue: bool,
    body: output::Bytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<output::Bytes<'a>>,
    headers: BTreeMap<&'a str, output::Bytes<'a>>,
}

impl<'a> Line<'a> {
    fn new(message: &'a ScheduledMessage) -> Self {
        Self {
            id: message.id.to_string(),
            task: message.task(),
            broker: message.broker.to_string(),
            partition: message.partition,
            due_ms: message.due_ms,
            overdue: message.overdue,
            body: output::Bytes(&message.body),
            key: message.key.as_deref().map(output::Bytes),
            headers: output::headers(message.headers.iter().map(|(name, value)| (name.as_str(), &**value))),
        }
    }
}
