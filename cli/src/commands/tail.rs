//! `flota tail`: prints stored messages without consuming them.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::driver::Seen;
use flota_core::op::Start;
use flota_core::time::Wall;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::args::{From, TailArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, any_ready};
use crate::output::{self, Style, one_line};
use crate::signal::Signals;
use crate::terminal::escape;
use crate::timestamp::utc;
use crate::unknown::warn_of_topic;

/// The polling interval while no messages arrive: short enough to look live, and long enough to add little load.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(args: &TailArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.fleet).await?;
    let end = tokio::select! {
        end = signals.next() => Ok(end),
        followed = follow(&fleet, args) => followed.map(|()| End::Done),
    };
    fleet.client.close(CLOSE).await?;
    end
}

async fn follow(fleet: &Fleet, args: &TailArgs) -> Result<(), Failure> {
    fleet.wait_for_all().await?;
    let start = match args.from {
        From::Start => Start::Oldest,
        From::Now => Start::Now,
    };
    let why = |why| Failure::new("tail", format!("cannot read topic {}: {why}", args.source.topic()));
    let admin = fleet.client.admin();
    let mut tail = admin.tail(args.source.topic(), start).await.map_err(why)?;
    // The position comes first, so that the check does not delay it.
    warn_of_topic(fleet, args.source.topic()).await;
    tracing::info!("tailing topic {}", args.source.topic());
    let (mut shown, mut quiet_since) = (0, Instant::now());
    loop {
        // A tail outlasts an outage of the whole fleet, which the client reports.
        let is_readable = any_ready(&fleet.client.fleet());
        let seen = if is_readable { tail.next_with_times().await.map_err(why)? } else { Vec::new() };
        let coverage = admin.take_coverage();
        for (stored, message) in &seen {
            show(message, *stored, args)?;
            shown += 1;
            if args.max.is_some_and(|max| shown >= max) {
                return Ok(());
            }
        }
        if !seen.is_empty() {
            quiet_since = Instant::now();
            continue;
        }
        let left = args.idle.map(|idle| idle.saturating_sub(quiet_since.elapsed()));
        if left == Some(Duration::ZERO) {
            crate::idle::check(fleet, quiet_since.elapsed()).await?;
            // A ready broker may still have refused the last read.
            let members = fleet.client.fleet();
            let is_ready = |address| members.iter().any(|member| member.ready && &member.address == address);
            let Some((broker, cause)) = coverage.unavailable().find(|(address, _)| is_ready(*address)) else {
                return Ok(());
            };
            return Err(Failure::new(
                "read_failed",
                format!("cannot read {} on {broker}: {}", args.source.topic(), one_line(cause)),
            )
            .hint("messages may be stored there; repeat the command when the broker is available"));
        }
        sleep(left.unwrap_or(POLL_INTERVAL).min(POLL_INTERVAL)).await;
    }
}

fn show(message: &Seen, stored: Wall, args: &TailArgs) -> Result<(), Failure> {
    if args.json {
        return output::json(&Line::new(message, args.source.topic()));
    }
    if io::stdout().is_terminal() {
        let place = format!("{} {} p{}", utc(stored.0.unsigned_abs()), message.broker, message.partition);
        let body = one_line(&escape(&message.body));
        return output::styled(&format!("{} {body}\n", Style::for_stream(true).dim(&place)));
    }
    output::write(&[&*message.body, b"\n"].concat())
}

/// A message, as `--json` writes it. The field names match those of `flota consume`.
#[derive(Serialize)]
struct Line<'a> {
    id: &'a str,
    entry: String,
    body: output::Bytes<'a>,
    topic: &'a str,
    broker: String,
    partition: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<output::Bytes<'a>>,
    headers: BTreeMap<&'a str, output::Bytes<'a>>,
}

impl<'a> Line<'a> {
    fn new(message: &'a Seen, topic: &'a str) -> Self {
        Self {
            id: &message.id,
            entry: message.entry.to_string(),
            body: output::Bytes(&message.body),
            topic,
            broker: message.broker.to_string(),
            partition: message.partition,
            key: message.key.as_deref().map(output::Bytes),
            headers: output::headers(message.headers.iter().map(|(name, value)| (name.as_str(), &**value))),
        }
    }
}
