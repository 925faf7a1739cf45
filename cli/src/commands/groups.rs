//! `flota groups`: lists and changes the consumer groups of a topic.

use std::io::{self, IsTerminal};
use std::time::Duration;

use anstyle::AnsiColor;
use flota_core::driver::{ConsumerStatus, Error, GroupChange, GroupSnapshot, GroupState, Position, TenantSnapshot};
use flota_core::reply::StreamId;
use flota_core::script::FREE;
use serde::Serialize;

use crate::args::{GroupArgs, GroupsArgs, GroupsCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::loss::{Loss, check_groups, counted};
use crate::output::{self, Cell, Style, Table, ago};
use crate::partial::{PartialAdmin, lag_cell};
use crate::suggest;
use crate::timestamp::utc;
use crate::unknown;

/// The name that the table shows for [`FREE`]. JSON output keeps the stored name.
const RELEASED: &str = "(released)";

pub(crate) async fn run(args: &GroupsArgs) -> Outcome {
    interruptible(async {
        let (topic, json, fleet) = args.common();
        let fleet = Fleet::connect(fleet).await?;
        fleet.wait_for_all().await?;
        let unknown = unknown::find(&fleet, topic, args.change().map(|command| &*command.group().group)).await;
        let mut marked = PartialAdmin::new(&fleet);
        let outcome = match args.change() {
            Some(GroupsCommand::Reset(reset)) if reset.dry_run => {
                dry_run(&mut marked, &reset.of, Some(reset.to), reset.force).await
            }
            Some(GroupsCommand::Delete(delete)) if delete.dry_run => {
                dry_run(&mut marked, &delete.of, None, delete.force).await
            }
            Some(command) => change(&mut marked, command).await.and_then(|()| marked.end_propagated(json)),
            None => show(&mut marked, topic, json).await.and_then(|()| marked.end_read(json)),
        };
        let outcome = match unknown {
            Some(unknown) => outcome.inspect(|()| unknown.warn()).map_err(|failure| failure.hint(unknown.advice)),
            None => outcome,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

/// Converts the error of an admin operation into a failure with a remedy.
pub(crate) fn refused(what: &str, why: &Error) -> Failure {
    let message = format!("cannot {what}: {why}");
    match why {
        Error::InUse(_) => Failure::new("in_use", message)
            .hint("stop the consumers first, or add --force to proceed while they are connected"),
        Error::NoGroup { topic, .. } => Failure::new("not_found", message)
            .hint(format!("{} lists the groups on the available brokers", suggest::command("groups", &[topic]))),
        _ => Failure::new("admin", message)
            .hint("any changes made before the error remain; it is safe to run the command again"),
    }
}

// ---- listing ----

async fn show(marked: &mut PartialAdmin, topic: &str, json: bool) -> Result<(), Failure> {
    let found = marked.admin.topic_snapshots(Some(topic)).await;
    let found = found.map_err(|why| refused(&format!("list the groups of topic {topic}"), &why))?;
    let (overdue, groups) = found.into_iter().next().map(|it| (it.counts.overdue, it.groups)).unwrap_or_default();
    if json {
        return groups.iter().try_for_each(|group| marked.json(&Group::of(topic, group, overdue)));
    }
    if groups.is_empty() {
        return output::line(&format!("topic {topic} has no groups"));
    }
    let style = Style::for_stream(io::stdout().is_terminal());
    let mut text = table_of(&groups, overdue).render(style);
    if groups.iter().flat_map(listed_consumers).next().is_some() {
        text = format!("{text}\n{}", consumers_of(&groups).render(style));
    }
    if groups.iter().flat_map(listed_consumers).any(|consumer| consumer.name == FREE) {
        text.push_str(&format!("\n{RELEASED}: returned unprocessed by a consumer and waiting for redelivery\n"));
    }
    if groups.iter().any(|group| !group.tenants.is_empty()) {
        text = format!("{text}\n{}", tenants_of(&groups).render(style));
    }
    for group in groups.iter().filter(|group| group.throttled > 0) {
        let (name, messages) = (output::one_line(&group.name), output::count(group.throttled, "message"));
        text.push_str(&format!("\ngroup {name} has {messages} waiting for a limit\n"));
    }
    if let Some(paused) = groups.iter().find(|group| group.state == GroupState::Paused) {
        let resume = suggest::command("groups resume", &[topic, &paused.name]);
        text.push_str(&format!("\nto resume a paused group, run {resume}\n"));
    }
    output::styled(&text)
}

fn table_of(groups: &[GroupSnapshot], overdue: u64) -> Table {
    let mut table = Table::new(&[
        "GROUP",
        "STATE",
        "FROM",
        "PENDING",
        "LAG",
        "RETRYING",
        "OLDEST",
        "CONSUMERS",
        "OVERDUE",
        "BACKLOG",
    ]);
    for group in groups {
        let there = group.consumers.iter().filter(|consumer| consumer.connected > 0).count();
        let state = Cell::text(state(group.state));
        table.row(vec![
            Cell::text(&group.name),
            if group.state == GroupState::Live { state } else { state.painted(AnsiColor::Yellow) },
            Cell::text(start(&group.start)),
            Cell::number(group.pending),
            lag_cell(group.lag, group.lag_is_lower_bound),
            Cell::number(group.retrying),
            Cell::number(age(group.oldest_ms)),
            Cell::number(there),
            Cell::number(overdue),
            lag_cell(group.backlog, group.lag_is_lower_bound),
        ]);
    }
    table
}

/// The consumers of a group. The pseudo-consumer that holds released messages is listed only while it holds some.
fn listed_consumers(group: &GroupSnapshot) -> impl Iterator<Item = &ConsumerStatus> {
    group.consumers.iter().filter(|consumer| consumer.name != FREE || consumer.pending > 0)
}

fn consumers_of(groups: &[GroupSnapshot]) -> Table {
    let mut table = Table::new(&["CONSUMER", "GROUP", "BROKERS", "PENDING", "IDLE"]);
    for group in groups {
        for consumer in listed_consumers(group) {
            let (name, brokers) = match (consumer.name.as_str(), consumer.connected) {
                (FREE, _) => (RELEASED, Cell::number("-")),
                (name, 0) => (name, Cell::number("disconnected").painted(AnsiColor::Yellow)),
                (name, brokers) => (name, Cell::number(brokers)),
            };
            table.row(vec![
                Cell::text(name),
                Cell::text(&group.name),
                brokers,
                Cell::number(consumer.pending),
                Cell::number(age(consumer.idle_ms)),
            ]);
        }
    }
    table
}

fn tenants_of(groups: &[GroupSnapshot]) -> Table {
    let mut table = Table::new(&["LARGEST TENANTS", "GROUP", "STATE", "WAITING", "OLDEST"]);
    for (group, tenant) in groups.iter().flat_map(|group| group.tenants.iter().map(move |tenant| (group, tenant))) {
        table.row(vec![
            Cell::text(if tenant.name.is_empty() { "(none)" } else { &tenant.name }),
            Cell::text(&group.name),
            if tenant.is_throttled {
                Cell::text("throttled").painted(AnsiColor::Yellow)
            } else {
                Cell::text("waiting")
            },
            Cell::number(tenant.waiting),
            Cell::number(age(tenant.oldest_ms)),
        ]);
    }
    table
}

fn state(state: GroupState) -> &'static str {
    match state {
        GroupState::Live => "live",
        GroupState::Paused => "paused",
        GroupState::Unregistered => "unregistered",
    }
}

fn start(entry: &str) -> String {
    match StreamId::parse(entry.as_bytes()) {
        _ if entry == "0" => "start".to_string(),
        None => "-".to_string(),
        Some(id) => utc(id.ms),
    }
}

fn age(ms: Option<u64>) -> String {
    ms.map_or("-".to_string(), |ms| ago(Duration::from_millis(ms)))
}

#[derive(Serialize)]
struct Group<'a> {
    topic: &'a str,
    group: &'a str,
    state: &'a str,
    start: &'a str,
    pending: u64,
    lag: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lag_is_lower_bound: bool,
    retrying: u64,
    overdue: u64,
    overdue_retries: u64,
    backlog: u64,
    oldest_ms: Option<u64>,
    consumers: Vec<Consumer<'a>>,
    throttled: u64,
    tenants: Vec<Tenant<'a>>,
}

#[derive(Serialize)]
pub(crate) struct Tenant<'a> {
    name: &'a str,
    waiting: u64,
    is_throttled: bool,
    oldest_ms: Option<u64>,
}

pub(crate) fn tenants(group: &GroupSnapshot) -> Vec<Tenant<'_>> {
    let tenants = group.tenants.iter().map(|tenant| {
        let &TenantSnapshot { waiting, is_throttled, oldest_ms, .. } = tenant;
        Tenant { name: &tenant.name, waiting, is_throttled, oldest_ms }
    });
    tenants.collect()
}

#[derive(Serialize)]
struct Consumer<'a> {
    name: &'a str,
    connected: u32,
    pending: u64,
    idle_ms: Option<u64>,
}

impl<'a> Group<'a> {
    fn of(topic: &'a str, status: &'a GroupSnapshot, overdue: u64) -> Self {
        let &GroupSnapshot { pending, lag, lag_is_lower_bound, retrying, overdue_retries, backlog, oldest_ms, .. } =
            status;
        let consumers = status.consumers.iter().map(|consumer| {
            let &ConsumerStatus { connected, pending, idle_ms, .. } = consumer;
            Consumer { name: &consumer.name, connected, pending, idle_ms }
        });
        let (state, consumers) = (state(status.state), consumers.collect());
        let (group, start) = (&status.name, &status.start);
        Self {
            topic,
            group,
            state,
            start,
            pending,
            lag,
            lag_is_lower_bound,
            retrying,
            overdue,
            overdue_retries,
            backlog,
            oldest_ms,
            consumers,
            throttled: status.throttled,
            tenants: tenants(status),
        }
    }
}

// ---- changing ----

async fn change(marked: &mut PartialAdmin, command: &GroupsCommand) -> Result<(), Failure> {
    let GroupArgs { topic, group, json, .. } = command.group();
    let admin = &marked.admin;
    match command {
        GroupsCommand::Pause(_) => {
            let was_changed = admin.pause_group(topic, group).await;
            let was_changed = was_changed.map_err(|why| refused(&format!("pause group {group}"), &why))?;
            if flota_core::key::adopted_stream(topic).is_some() {
                tracing::warn!("a pause stops only Flota's consumers, and not the other workers of the stream");
            }
            let outcome = if was_changed {
                "is paused; its consumers stop fetching within about 6 seconds"
            } else {
                "was already paused"
            };
            print_state(marked, topic, group, "paused", outcome, *json)
        }
        GroupsCommand::Resume(_) => {
            let was_changed = admin.resume_group(topic, group).await;
            let was_changed = was_changed.map_err(|why| refused(&format!("resume group {group}"), &why))?;
            let outcome = if was_changed {
                "is resumed; its consumers start fetching within about 6 seconds"
            } else {
                "was not paused"
            };
            print_state(marked, topic, group, "live", outcome, *json)
        }
        GroupsCommand::Reset(args) => {
            let loss = Loss::of(counted(admin.preview_reset(topic, group, args.to).await), false);
            let changes = admin.reset_group(topic, group, args.to, args.force).await;
            let changes = changes.map_err(|why| refused(&format!("reset group {group}"), &why))?;
            let to = match args.to {
                Position::Start => "was reset to the oldest stored message",
                Position::Now => "was reset to receive only new messages",
                Position::At(_) => "was reset to the given time",
            };
            changed(marked, &args.of, &format!("{to}, skipping {}", loss.text()), &changes, loss)
        }
        GroupsCommand::Delete(args) => {
            let loss = Loss::of(counted(admin.preview_reset(topic, group, Position::Now).await), false);
            let changes = admin.delete_group(topic, group, args.force).await;
            let changes = changes.map_err(|why| refused(&format!("delete group {group}"), &why))?;
            changed(marked, &args.of, &format!("was deleted, leaving {}", loss.text()), &changes, loss)
        }
    }
}

/// Counts the messages that the group would lose by a reset `to` a position, or else by its deletion.
async fn dry_run(
    marked: &mut PartialAdmin,
    args: &GroupArgs,
    to: Option<Position>,
    force: bool,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Preview<'a> {
        topic: &'a str,
        group: &'a str,
        #[serde(flatten)]
        loss: Loss,
    }
    let GroupArgs { topic, group, json, .. } = args;
    check_groups(marked, topic, Some(group), force).await?;
    let discarded = marked.admin.preview_reset(topic, group, to.unwrap_or(Position::Now)).await;
    let loss =
        Loss::of(Some(discarded.map_err(|why| refused(&format!("count the backlog of group {group}"), &why))?), true);
    if *json {
        return marked.json(&Preview { topic, group, loss });
    }
    let effect = if to.is_some() { "reset, skipping" } else { "deleted, leaving" };
    output::line(&format!("dry run: group {group} of topic {topic} would be {effect} {}", loss.text()))?;
    marked.end_read(false)
}

fn print_state(
    marked: &mut PartialAdmin,
    topic: &str,
    group: &str,
    state: &str,
    outcome: &str,
    json: bool,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct StateLine<'a> {
        topic: &'a str,
        group: &'a str,
        state: &'a str,
    }
    if json {
        marked.json(&StateLine { topic, group, state })
    } else {
        output::line(&format!("group {group} of topic {topic} {outcome}"))
    }
}

fn changed(
    marked: &mut PartialAdmin,
    args: &GroupArgs,
    outcome: &str,
    changes: &[GroupChange],
    loss: Loss,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Changed<'a> {
        topic: &'a str,
        group: &'a str,
        brokers: Vec<Broker>,
        #[serde(flatten)]
        loss: Loss,
    }
    #[derive(Serialize)]
    struct Broker {
        address: String,
        partitions: usize,
        pending: u64,
        retries: u64,
    }
    let GroupArgs { topic, group, json, .. } = args;
    if *json {
        let broker = |change: &GroupChange| {
            let &GroupChange { partitions, pending, retries, .. } = change;
            Broker { address: change.address.to_string(), partitions, pending, retries }
        };
        return marked.json(&Changed { topic, group, brokers: changes.iter().map(broker).collect(), loss });
    }
    let mut table = Table::new(&["BROKER", "PARTITIONS", "PENDING CLEARED", "RETRIES DROPPED"]);
    for change in changes {
        table.row(vec![
            Cell::text(&change.address),
            Cell::number(change.partitions),
            Cell::number(change.pending),
            Cell::number(change.retries),
        ]);
    }
    let table = table.render(Style::for_stream(io::stdout().is_terminal()));
    output::styled(&format!("group {group} of topic {topic} {outcome}\n\n{table}"))
}
