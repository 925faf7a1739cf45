//! `flota recur --list`: lists the schedules of recurring jobs.

use std::io::{self, IsTerminal};
use std::time::Duration;

use anstyle::AnsiColor;
use flota_core::driver::ListedSchedule;
use serde::Serialize;

use crate::args::RecurArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::output::{self, Cell, Style, Table, ago, wall_ms};
use crate::partial::PartialAdmin;
use crate::timestamp::utc;
use crate::unknown::warn_of_topic;

pub(super) async fn list(args: &RecurArgs) -> Outcome {
    let fleet = Fleet::connect(&args.fleet).await?;
    fleet.wait_for_all().await?;
    let outcome = print(&fleet, args.topic.as_deref(), args.json).await;
    fleet.client.close(CLOSE).await?;
    outcome.map(|()| End::Done)
}

async fn print(fleet: &Fleet, topic: Option<&str>, json: bool) -> Result<(), Failure> {
    let mut admin = PartialAdmin::new(fleet);
    let schedules = admin.admin.schedules(topic).await;
    let schedules = schedules.map_err(|why| Failure::new("recur", format!("cannot read the schedules: {why}")))?;
    if let Some(topic) = topic.filter(|_| schedules.is_empty()) {
        warn_of_topic(fleet, topic).await;
    }
    if json {
        schedules.iter().try_for_each(|schedule| admin.json(&Line::new(schedule)))?;
    } else if schedules.is_empty() {
        let owner = topic.map_or_else(|| "the fleet".into(), |topic| format!("topic {topic}"));
        output::line(&format!("{owner} has no schedules"))?;
    } else {
        let mut table = Table::new(&["TOPIC", "NAME", "STATE", "NEXT TICK", "WHEN", "LAST TICK", "SCHEDULE"]);
        schedules.iter().for_each(|schedule| table.row(row(schedule)));
        output::styled(&table.render(Style::for_stream(io::stdout().is_terminal())))?;
    }
    admin.end_read(json)
}

fn row(schedule: &ListedSchedule) -> Vec<Cell> {
    let (now_ms, state) = (wall_ms(), Cell::text(schedule.state));
    let relative = |ms: u64| {
        let span = ago(Duration::from_millis(ms.abs_diff(now_ms)));
        if ms > now_ms { format!("in {span}") } else { format!("{span} ago") }
    };
    vec![
        Cell::text(&schedule.topic),
        Cell::text(&schedule.name),
        if schedule.state == "running" { state } else { state.painted(AnsiColor::Yellow) },
        Cell::optional(schedule.next_ms.map(utc)),
        Cell::optional(schedule.next_ms.map(relative)),
        Cell::optional(schedule.last_ms.map(relative)),
        Cell::optional(schedule.schedule.as_ref()),
    ]
}

/// A schedule, as `--json` writes it.
#[derive(Serialize)]
struct Line<'a> {
    topic: &'a str,
    name: &'a str,
    schedule: Option<&'a str>,
    state: &'a str,
    next_ms: Option<u64>,
    last_ms: Option<u64>,
}

impl<'a> Line<'a> {
    fn new(listed: &'a ListedSchedule) -> Self {
        let &ListedSchedule { state, next_ms, last_ms, .. } = listed;
        Self { topic: &listed.topic, name: &listed.name, schedule: listed.schedule.as_deref(), state, next_ms, last_ms }
    }
}
