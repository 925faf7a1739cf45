//! `flota jobs`: lists waiting, running and retrying jobs, and ends the delay of retries and scheduled messages.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::driver::{Error, ListedJob};
use flota_core::topic::MessageId;
use serde::Serialize;

use super::scheduled::preview;
use crate::args::{JobsArgs, JobsCommand, JobsListArgs, JobsRunArgs, State};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table, ago, wall_ms};
use crate::partial::PartialAdmin;
use crate::unknown::{self, Unknown};

/// The most characters of a worker's name or an error that the table shows.
const TEXT: usize = 64;

pub(crate) async fn run(args: &JobsArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.common().fleet).await?;
        fleet.wait_for_all().await?;
        let mut admin = PartialAdmin::new(&fleet);
        let outcome = match &args.command {
            None => list(&fleet, &mut admin, &args.list).await,
            Some(JobsCommand::List(args)) => list(&fleet, &mut admin, args).await,
            Some(JobsCommand::Run(args)) => run_now(&fleet, &mut admin, args).await,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

async fn list(fleet: &Fleet, admin: &mut PartialAdmin, args: &JobsListArgs) -> Result<(), Failure> {
    let (topic, group, json) = (args.common.topic(), args.common.group.as_deref(), args.common.json);
    let (task, limit) = (args.task.as_deref(), args.limit as usize);
    let (mut jobs, mut unlisted) = (Vec::new(), Vec::new());
    // Waiting jobs come last, because a backlog would use up the limit.
    let states = [State::Running, State::Retrying, State::Waiting];
    for state in states.into_iter().filter(|state| args.state.is_none_or(|only| only == *state)) {
        let list = admin.admin.jobs_of_task(topic, group, task, state.into(), limit - jobs.len()).await;
        let list = list.map_err(|why| failed("read", topic, &why))?;
        jobs.extend(list.jobs.into_iter().map(|job| (state, job)));
        unlisted.extend(list.has_more.then(|| name(state)));
    }
    if json {
        jobs.iter().try_for_each(|(state, job)| admin.json(&Line::new(*state, job)))?;
    } else if !jobs.is_empty() {
        // Scripts may read the columns before AGE by position.
        let mut table =
            Table::new(&["ID", "STATE", "GROUP", "ATTEMPT", "TASK", "AGE", "WHEN", "WORKER", "LAST ERROR", "BODY"]);
        jobs.iter().for_each(|(state, job)| table.row(row(*state, job)));
        output::styled(&table.without_empty("TASK").render(Style::for_stream(io::stdout().is_terminal())))?;
    }
    if !unlisted.is_empty() {
        let (listed, states) = (output::count(jobs.len() as u64, "job"), unlisted.join(" and "));
        let advice = match task {
            Some(task) if jobs.len() < limit => format!(
                "the search for task {task} stopped before the end of the {states} jobs; increase --limit to search further"
            ),
            _ => format!("increase --limit to see more {states} jobs"),
        };
        tracing::warn!(code = "list_truncated", "listed {listed}; {advice}");
    } else if jobs.is_empty() && unknown::find(fleet, topic, group).await.inspect(Unknown::warn).is_none() && !json {
        let of = group.map(|group| format!("group {group} of ")).unwrap_or_default();
        let task = task.map(|task| format!(" of task {task}")).unwrap_or_default();
        output::line(&format!("{of}topic {topic} has no {} jobs{task}", args.state.map_or("unfinished", name)))?;
    }
    admin.end_read(json)
}

fn row(state: State, job: &ListedJob) -> Vec<Cell> {
    let (now_ms, span) = (wall_ms(), |from: u64, to: u64| ago(Duration::from_millis(to.saturating_sub(from))));
    let when = match (job.active_ms, job.due_ms) {
        (Some(active_ms), _) => format!("{} ago", span(active_ms, now_ms)),
        (_, Some(due_ms)) if due_ms > now_ms => format!("in {}", span(now_ms, due_ms)),
        (_, Some(due_ms)) => format!("{} overdue", span(due_ms, now_ms)),
        _ => "-".into(),
    };
    let text = |text: Option<&str>| Cell::optional(text.map(|text| output::shorten(text, TEXT)));
    vec![
        text(Some(&job.id)),
        Cell::text(name(state)),
        text(job.group.as_deref()),
        Cell::number(job.attempt),
        Cell::task(job.task()),
        Cell::number(span(job.stored_ms, now_ms)),
        Cell::text(when),
        text(job.worker.as_deref()),
        text(job.last_error.as_deref().map(output::first_line)),
        Cell::text(preview(&job.body, job.body_size)),
    ]
}

fn name(state: State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Running => "running",
        State::Retrying => "retrying",
    }
}

async fn run_now(fleet: &Fleet, admin: &mut PartialAdmin, args: &JobsRunArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Summary<'a> {
        retries: u64,
        scheduled: u64,
        gone: u64,
        unknown: &'a [String],
    }
    let (topic, group, json) = (args.common.topic(), args.common.group.as_deref(), args.common.json);
    let why = |why| failed("run", topic, &why);
    let ids: BTreeSet<&String> = args.ids.iter().collect();
    let messages: Vec<MessageId> =
        ids.iter().filter(|_| group.is_none()).filter_map(|id| MessageId::parse(id)).collect();
    let selection = admin.admin.find_scheduled(topic, &messages).await.map_err(why)?;
    let (mut selected, found) = (selection.ids().len() as u64, selection.ids().collect::<BTreeSet<_>>());
    let mut unknown: Vec<String> = ids.into_iter().cloned().collect();
    unknown.retain(|id| MessageId::parse(id).is_none_or(|id| !found.contains(&id)));
    let scheduled = selection.run_now().await.map_err(why)?;
    let jobs = admin.admin.find_retries(topic, group, &unknown).await.map_err(why)?;
    unknown.retain(|id| jobs.iter().all(|job| job.id != *id));
    selected += jobs.len() as u64;
    let retries = admin.admin.retry_now(topic, &jobs).await.map_err(why)?;
    let gone = selected.saturating_sub(retries + scheduled);
    if json {
        admin.json(&Summary { retries, scheduled, gone, unknown: &unknown })?;
    } else if selected > 0 {
        let (retries, scheduled) =
            (output::count(retries, "retrying job"), output::count(scheduled, "scheduled message"));
        let gone = if gone > 0 { format!("; {gone} had just been delivered or removed") } else { String::new() };
        output::line(&format!("ended the delay of {retries} and {scheduled}{gone}"))?;
    }
    admin.end_read(json)?;
    if unknown.is_empty() {
        return if gone > 0 { admin.require_all() } else { Ok(()) };
    }
    unknown::find(fleet, topic, group).await.inspect(Unknown::warn);
    let ids = output::one_line(&unknown.join(", "));
    let what = group.map_or_else(|| "retry or scheduled message".into(), |group| format!("retry of group {group}"));
    let missing = format!("no {what} in topic {topic} has the id {ids}");
    admin.require_all().map_err(|partial| partial.detail(format!("on the other brokers, {missing}")))?;
    Err(Failure::new("not_found", missing).hint(format!(
        "{} shows whether it is waiting or running; a blocking retry counts as running",
        crate::suggest::command("jobs", &[topic])
    )))
}

fn failed(action: &str, topic: &str, why: &Error) -> Failure {
    Failure::new("jobs", format!("cannot {action} the jobs of topic {topic}: {why}"))
}

/// A job, as `--json` writes it.
#[derive(Serialize)]
struct Line<'a> {
    id: &'a str,
    task: Option<&'a str>,
    state: State,
    group: Option<&'a str>,
    broker: String,
    partition: u32,
    attempt: u32,
    worker: Option<&'a str>,
    last_error: Option<&'a str>,
    stored_ms: u64,
    active_ms: Option<u64>,
    due_ms: Option<u64>,
    key: Option<output::Bytes<'a>>,
    body: output::Bytes<'a>,
    body_size: u64,
    truncated: bool,
}

impl<'a> Line<'a> {
    fn new(state: State, job: &'a ListedJob) -> Self {
        Self {
            id: &job.id,
            task: job.task(),
            state,
            group: job.group.as_deref(),
            broker: job.broker.to_string(),
            partition: job.partition,
            attempt: job.attempt,
            worker: job.worker.as_deref(),
            last_error: job.last_error.as_deref(),
            stored_ms: job.stored_ms,
            active_ms: job.active_ms,
            due_ms: job.due_ms,
            key: job.key.as_deref().map(output::Bytes),
            body: output::Bytes(&job.body),
            body_size: job.body_size,
            truncated: job.body_size > job.body.len() as u64,
        }
    }
}
