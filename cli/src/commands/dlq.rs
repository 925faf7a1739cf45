//! `flota dlq`: lists, shows, replays and deletes dead letters.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::driver::{DeadLetter, Error, Letters, Sweep, Swept};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::args::{DlqArgs, DlqCommand, DlqFilterArgs, DlqIdArgs, DlqListArgs, DlqReplayArgs, DlqTopicArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Progress, Style, Table, ago, one_line, wall_ms};
use crate::partial::PartialAdmin;
use crate::suggest;
use crate::unknown;

pub(crate) async fn run(args: &DlqArgs) -> Outcome {
    match &args.command {
        DlqCommand::List(_) => {}
        DlqCommand::Show(which) => which.check()?,
        DlqCommand::Drop(args) => args.which.check()?,
        DlqCommand::Replay(args) => args.which.check()?,
    }
    interruptible(async {
        let topic = args.command.topic();
        let fleet = Fleet::connect(&topic.fleet).await?;
        fleet.wait_for_all().await?;
        unknown::warn_of_dead_letters(&fleet, &topic.topic, args.command.filter().group.as_deref()).await;
        let mut marked = PartialAdmin::new(&fleet);
        let outcome = match &args.command {
            DlqCommand::List(args) => list(&mut marked, args).await.and_then(|()| marked.end_read(topic.json)),
            DlqCommand::Show(args) => show(&mut marked, args).await.and_then(|()| marked.end_read(topic.json)),
            DlqCommand::Replay(args) if args.dry_run => dry_run(&mut marked, &args.which, "replayed").await,
            DlqCommand::Drop(args) if args.dry_run => dry_run(&mut marked, &args.which, "dropped").await,
            DlqCommand::Replay(args) => replay(&mut marked, args).await,
            DlqCommand::Drop(args) => drop_letters(&mut marked, &args.which).await,
        };
        fleet.client.close(CLOSE).await?;
        outcome.map(|()| End::Done)
    })
    .await
}

impl DlqCommand {
    fn filter(&self) -> &DlqFilterArgs {
        match self {
            Self::List(args) => &args.filter,
            Self::Show(args) => &args.filter,
            Self::Drop(args) => &args.which.filter,
            Self::Replay(args) => &args.which.filter,
        }
    }

    fn topic(&self) -> &DlqTopicArgs {
        match self {
            Self::List(args) => &args.of,
            Self::Show(args) => &args.of,
            Self::Drop(args) => &args.which.of,
            Self::Replay(args) => &args.which.of,
        }
    }
}

impl DlqFilterArgs {
    fn narrow(&self, letters: Letters) -> Letters {
        let letters = self.group.iter().fold(letters, |letters, group| letters.group(group));
        let letters = self.task.iter().fold(letters, |letters, task| letters.task(task));
        let letters = self.reason.iter().fold(letters, |letters, part| letters.reason(part));
        let letters = self.partition.iter().fold(letters, |letters, partition| letters.partition(*partition));
        let letters = self.since.iter().fold(letters, |letters, moment| letters.since(*moment));
        self.before.iter().fold(letters, |letters, moment| letters.before(*moment))
    }
}

impl DlqIdArgs {
    /// Requires ids, a filter or `--all`, so that a forgotten argument does not select every dead letter.
    fn check(&self) -> Result<(), Failure> {
        if self.all || self.letters() != Letters::all() {
            return Ok(());
        }
        Err(Failure::usage(format!("no dead letters selected in topic {}", self.of.topic)).hint(
            "pass message ids, select all with --all, or filter with --group, --task, --reason, --partition, --since or --before",
        ))
    }

    fn letters(&self) -> Letters {
        self.filter.narrow(if self.ids.is_empty() { Letters::all() } else { Letters::ids(&self.ids) })
    }
}

fn failed(what: &str, topic: &str, why: &Error) -> Failure {
    Failure::new("dead_letters", format!("cannot {what} the dead letters of topic {topic}: {why}"))
        .hint("any changes made before the error remain; it is safe to run the command again")
}

/// Calls `visit` for each selected dead letter. Returns the requested ids that were not found.
async fn for_each_selected(
    marked: &mut PartialAdmin,
    topic: &str,
    letters: Letters,
    mut visit: impl FnMut(&mut PartialAdmin, &DeadLetter) -> Result<(), Failure>,
) -> Result<Vec<String>, Failure> {
    let unreadable = |why: Error| failed("read", topic, &why);
    let mut pages = marked.admin.dead_letter_pages(topic, letters).map_err(unreadable)?;
    while let Some(page) = pages.next().await.map_err(unreadable)? {
        page.iter().try_for_each(|letter| visit(marked, letter))?;
    }
    Ok(pages.unknown())
}

async fn list(marked: &mut PartialAdmin, args: &DlqListArgs) -> Result<(), Failure> {
    let (topic, letters) = (&args.of.topic, args.filter.narrow(Letters::all()));
    let everything = letters == Letters::all();
    let mut table = Table::new(&["ID", "GROUP", "BROKER", "PARTITION", "ATTEMPTS", "FAILED", "TASK", "REASON"]);
    let mut count = 0u64;
    let row = |marked: &mut PartialAdmin, letter: &DeadLetter| {
        count += 1;
        if args.of.json {
            return marked.json(&DeadLetterLine::of(letter));
        }
        table.row(vec![
            Cell::text(&letter.id),
            Cell::text(&letter.group),
            Cell::text(&letter.broker),
            Cell::number(letter.partition),
            Cell::number(letter.attempts),
            Cell::number(format!("{} ago", age(letter.dead_ms))),
            Cell::task(letter.task().as_deref()),
            Cell::text(output::first_line(&letter.reason)),
        ]);
        Ok(())
    };
    for_each_selected(marked, topic, letters, row).await?;
    match count {
        _ if args.of.json => Ok(()),
        0 if everything => output::line(&format!("topic {topic} has no dead letters")),
        0 => output::line(&format!("no dead letters in topic {topic} match the filters")),
        _ => output::styled(&table.without_empty("TASK").render(Style::for_stream(io::stdout().is_terminal()))),
    }
}

async fn show(marked: &mut PartialAdmin, args: &DlqIdArgs) -> Result<(), Failure> {
    let json = args.of.json;
    let one = |marked: &mut PartialAdmin, letter: &DeadLetter| {
        if json { marked.json(&DeadLetterLine::of(letter)) } else { print_whole(letter) }
    };
    let unknown = for_each_selected(marked, &args.of.topic, args.letters(), one).await?;
    all_known(args, &unknown)
}

/// Prints the fields of a dead letter, then its body.
fn print_whole(letter: &DeadLetter) -> Result<(), Failure> {
    let style = Style::for_stream(io::stdout().is_terminal());
    let words = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut facts = vec![
        ("id", letter.id.clone()),
        ("entry", letter.entry.to_string()),
        ("broker", letter.broker.to_string()),
        ("partition", letter.partition.to_string()),
        ("group", letter.group.clone()),
    ];
    let names = std::iter::once("reason").chain(std::iter::repeat(""));
    facts.extend(names.zip(letter.reason.split('\n').map(String::from)));
    facts.push(("attempts", letter.attempts.to_string()));
    // The deliveries since the last retry. More than one mean that a consumer has not finished the message.
    facts.extend((letter.deliveries > 1).then(|| ("deliveries", letter.deliveries.to_string())));
    facts.extend([
        ("sent", format!("{} ago", age(letter.first_ms))),
        ("failed", format!("{} ago", age(letter.dead_ms))),
    ]);
    facts.extend(letter.key.iter().map(|key| ("key", words(key))));
    facts.extend(letter.headers.iter().map(|(name, value)| ("header", format!("{name}={}", words(value)))));
    facts.push(("body", output::count(letter.body.len() as u64, "byte")));
    let facts =
        facts.iter().map(|(name, value)| format!("{} {}\n", style.dim(&format!("{name:<10}")), one_line(value)));
    output::styled(&facts.collect::<String>())?;
    output::write(&[&*letter.body, b"\n\n"].concat())
}

/// Counts the selected dead letters. `result` is the JSON field of the real command: `replayed` or `dropped`.
async fn dry_run(marked: &mut PartialAdmin, args: &DlqIdArgs, result: &str) -> Result<(), Failure> {
    let mut selected = 0;
    let add = |_: &mut PartialAdmin, _: &DeadLetter| {
        selected += 1;
        Ok(())
    };
    let unknown = for_each_selected(marked, &args.of.topic, args.letters(), add).await?;
    if args.of.json {
        marked.json(&serde_json::json!({ result: selected, "gone": 0, "unknown": unknown, "dry_run": true }))?;
    } else {
        output::line(&format!(
            "dry run: {} of topic {} would be {result}",
            output::count(selected, "dead letter"),
            args.of.topic
        ))?;
    }
    marked.end_read(args.of.json)?;
    all_known(args, &unknown)
}

async fn replay(marked: &mut PartialAdmin, args: &DlqReplayArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Summary<'a> {
        replayed: u64,
        gone: u64,
        unknown: &'a [String],
    }
    let (rate, args) = (args.rate, &args.which);
    let topic = &args.of.topic;
    let why = |why: Error| failed("replay", topic, &why);
    let sweep = marked.admin.replaying(topic, args.letters()).await.map_err(why)?;
    let done = sweep_all(sweep, rate, "replayed").await.map_err(why)?;
    if args.of.json {
        marked.json(&Summary { replayed: done.done, gone: done.gone, unknown: &done.unknown })?;
    } else {
        output::line(&format!("replayed {}{}", output::count(done.done, "dead letter"), taken(done.gone)))?;
    }
    all_swept(marked, args, &done)
}

async fn drop_letters(marked: &mut PartialAdmin, args: &DlqIdArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Summary<'a> {
        dropped: u64,
        gone: u64,
        unknown: &'a [String],
    }
    let topic = &args.of.topic;
    let why = |why: Error| failed("drop", topic, &why);
    let sweep = marked.admin.dropping(topic, args.letters()).await.map_err(why)?;
    let done = sweep_all(sweep, None, "deleted").await.map_err(why)?;
    if args.of.json {
        marked.json(&Summary { dropped: done.done, gone: done.gone, unknown: &done.unknown })?;
    } else {
        output::line(&format!("{} deleted{}", output::count(done.done, "unprocessed message"), taken(done.gone)))?;
    }
    all_swept(marked, args, &done)
}

/// Runs `sweep` to its end, at most `rate` dead letters per second, and shows its progress. The pacing is done here
/// because the client has no timers of its own.
async fn sweep_all(mut sweep: Sweep, rate: Option<u32>, what: &str) -> Result<Swept, Error> {
    let begun = Instant::now();
    let mut progress = Progress::new();
    // Ten steps per second keep a rate-limited replay smooth.
    let most = rate.map_or(usize::MAX, |rate| usize::try_from(rate / 10).unwrap_or(usize::MAX).max(1));
    while sweep.step(most).await? {
        let Swept { done, gone, seen, of, .. } = sweep.so_far();
        progress.update(format_args!("{done} {what}, {seen} of {of} scanned"));
        if let Some(rate) = rate {
            sleep_until(begun + Duration::from_secs(1).mul_f64((done + gone) as f64 / f64::from(rate))).await;
        }
    }
    Ok(sweep.so_far().clone())
}

fn taken(gone: u64) -> String {
    if gone == 0 { String::new() } else { format!("; another client had already removed {gone}") }
}

/// Fails if selected dead letters may remain on an unavailable broker, or an id does not exist.
fn all_swept(marked: &mut PartialAdmin, args: &DlqIdArgs, swept: &Swept) -> Result<(), Failure> {
    if args.ids.is_empty() || !swept.unknown.is_empty() || swept.done + swept.gone < args.ids.len() as u64 {
        marked.require_all()?;
    }
    marked.end_read(args.of.json)?;
    all_known(args, &swept.unknown)
}

fn all_known(args: &DlqIdArgs, unknown: &[String]) -> Result<(), Failure> {
    if unknown.is_empty() {
        return Ok(());
    }
    let topic = &args.of.topic;
    let failure = Failure::new("not_found", format!("dead letter not found in topic {topic}: {}", unknown.join(", ")));
    let list = suggest::command("dlq list", &[topic]);
    Err(failure.hint(format!("{list} lists the dead letters on the available brokers")))
}

fn age(ms: u64) -> String {
    ago(Duration::from_millis(wall_ms().saturating_sub(ms)))
}

#[derive(Serialize)]
struct DeadLetterLine<'a> {
    id: &'a str,
    task: Option<Cow<'a, str>>,
    entry: String,
    broker: String,
    partition: u32,
    group: &'a str,
    body: output::Bytes<'a>,
    reason: &'a str,
    deliveries: u32,
    attempts: u32,
    first_ms: u64,
    dead_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<output::Bytes<'a>>,
    headers: BTreeMap<&'a str, output::Bytes<'a>>,
}

impl<'a> DeadLetterLine<'a> {
    fn of(letter: &'a DeadLetter) -> Self {
        let &DeadLetter { partition, deliveries, attempts, first_ms, dead_ms, .. } = letter;
        Self {
            id: &letter.id,
            task: letter.task(),
            entry: letter.entry.to_string(),
            broker: letter.broker.to_string(),
            partition,
            group: &letter.group,
            body: output::Bytes(&letter.body),
            reason: &letter.reason,
            deliveries,
            attempts,
            first_ms,
            dead_ms,
            key: letter.key.as_deref().map(output::Bytes),
            headers: output::headers(letter.headers.iter().map(|(name, value)| (name.as_str(), &**value))),
        }
    }
}
