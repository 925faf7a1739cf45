//! `flota send`: sends messages to a topic. `publish` and `push` share its input handling.

mod bodies;
mod lint;
mod tally;

use std::ffi::OsStr;
use std::time::Duration;

use bytes::Bytes;
use flota_core::config::Placement;
use flota_core::op::{Reject, Stored};
use flota_core::topic::Message;
use flota_tokio::Error;
use tokio::time::{Instant, timeout};

use self::bodies::{BatchEnd, Bodies};
pub(crate) use self::bodies::{Format, not_utf8};
use self::tally::Tally;
pub(crate) use self::tally::blocked;
use crate::args::{LineArgs, SendArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::input::body_limit;
use crate::output::Progress;
use crate::signal::Signals;

/// How long the sends in flight may take after a signal.
const LAST_BATCH: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &SendArgs) -> Outcome {
    let signals = Signals::new()?;
    let sending = Sending::new(&args.topic, args.body.as_deref(), args.lines, Format::Bytes, args.json);
    let mut options = args.fleet.options()?;
    if args.strict {
        options.config_mut().placement = Placement::Strict;
    }
    let fleet = Fleet::connect_as(options).await?;
    let topic = fleet.client.topic(&args.topic);
    let topic = args.partitions.map_or(topic.clone(), |partitions| topic.partitions(partitions));
    let store = async |bodies: Vec<Bytes>| topic.send_all(bodies.into_iter().map(|body| message(args, body))).await;
    sending.run(&fleet, signals, store).await
}

/// Sends the command-line argument or standard input to a topic, channel or list queue.
pub(crate) struct Sending<'a> {
    to: &'a str,
    many: bool,
    json: bool,
    bodies: Bodies,
}

impl<'a> Sending<'a> {
    /// Starts reading the input.
    pub(crate) fn new(to: &'a str, body: Option<&OsStr>, lines: LineArgs, format: Format, json: bool) -> Self {
        Self { to, many: body.is_none(), json, bodies: Bodies::read(body, lines, format) }
    }

    /// Passes each batch of bodies to `store` as it is read, then prints the summary.
    pub(crate) async fn run(
        mut self,
        fleet: &Fleet,
        mut signals: Signals,
        store: impl AsyncFn(Vec<Bytes>) -> Vec<Result<Stored, Error>>,
    ) -> Outcome {
        let mut tally = Tally::new(fleet, self.many);
        let mut waited = Duration::ZERO;
        let ended = self.store_all(fleet, &mut signals, store, &mut tally, &mut waited).await;
        self.bodies.finish();
        if !matches!(ended, Ok(End::Done)) {
            tally.stop();
        }
        let outcome = match ended {
            Ok(End::Done) => tally.failure(fleet, self.to, waited).await?.map_or(Ok(End::Done), Err),
            Ok(end) => Ok(end),
            Err(bad) if self.many => Err(tally.before(bad)),
            Err(bad) => return Err(bad),
        };
        fleet.client.clone().close(CLOSE).await?;
        let printed = tally.summary(self.json);
        let end = outcome.map_err(|failure| tally.resume().into_iter().fold(failure, Failure::detail))?;
        if let Some(resume) = tally.resume() {
            tracing::warn!("{resume}");
        }
        // Ctrl-C also ends the reader of the summary, and a broken pipe would exit with 0.
        if end == End::Done { printed.map(|()| end) } else { Ok(end) }
    }

    /// Stores batches until the input ends or `tally` stops. `waited` receives the time that the last batch waited.
    async fn store_all(
        &mut self,
        fleet: &Fleet,
        signals: &mut Signals,
        store: impl AsyncFn(Vec<Bytes>) -> Vec<Result<Stored, Error>>,
        tally: &mut Tally,
        waited: &mut Duration,
    ) -> Outcome {
        let begun = Instant::now();
        tokio::select! {
            _ = signals.next() => return Ok(End::Interrupted),
            admitted = fleet.check_accepted() => admitted?,
        }
        if self.many {
            // Wait for discovery, or the first ready broker would get all messages.
            tokio::select! {
                _ = signals.next() => return Ok(End::Interrupted),
                gathered = fleet.wait_for_discovery() => gathered?,
            }
        }
        *waited = begun.elapsed();
        let mut progress = Progress::new();
        loop {
            let batch = tokio::select! {
                biased;
                _ = signals.next() => return Ok(End::Interrupted),
                batch = self.bodies.next_batch() => batch,
            };
            if batch.bodies.is_empty() && matches!(batch.end, Some(BatchEnd::EndOfInput)) {
                return Ok(End::Done);
            }
            let begun = Instant::now();
            let stored = store(batch.bodies);
            tokio::pin!(stored);
            let (results, end) = tokio::select! {
                _ = signals.next() => (timeout(LAST_BATCH, stored).await.unwrap_or_default(), End::Interrupted),
                results = &mut stored => (results, End::Done),
            };
            batch.numbers.into_iter().zip(results).for_each(|(line, result)| tally.count(line, result));
            progress.update(format_args!("{} sent", tally.sent()));
            if end == End::Interrupted || tally.is_stopped() {
                *waited += begun.elapsed();
                return Ok(end);
            }
            *waited = Duration::ZERO;
            match batch.end {
                Some(BatchEnd::Invalid(failure)) => return Err(failure),
                Some(BatchEnd::Oversized(line)) => {
                    tally.count(line, Err(Error::Rejected(Reject::BodyTooLarge(body_limit()))));
                }
                Some(BatchEnd::EndOfInput) | None => {}
            }
        }
    }
}

fn message(args: &SendArgs, body: Bytes) -> Message {
    let mut message = Message::new(body);
    if let Some(key) = &args.key {
        message = message.key(key.clone());
    }
    if let Some(delay) = args.delay {
        message = message.delay(delay);
    }
    if let Some(after) = args.expires {
        message = message.expires(after);
    }
    if let Some(name) = &args.unique {
        message = message.unique(name);
    }
    for (name, value) in &args.headers {
        message = message.header(name.clone(), value.clone());
    }
    message
}
