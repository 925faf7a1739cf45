//! `flota send`: sends messages to a topic. `publish` and `push` share its input handling.

mod bodies;
mod ids;
mod lint;
mod replicas;
mod tally;

use std::ffi::OsStr;
use std::time::Duration;

use bytes::Bytes;
use flota_core::config::Placement;
use flota_core::topic::Message;
use flota_tokio::Sends;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::bodies::Format;
use self::bodies::{Bodies, Place};
use self::ids::Ids;
use self::tally::Tally;
pub(crate) use self::tally::blocked;
use crate::args::{LineArgs, SendArgs};
use crate::error::{End, Failure, Outcome};
use crate::fleet::Fleet;
use crate::output::{Progress, wall_ms};
use crate::signal::Signals;
use crate::{timestamp, unknown};

/// How long the sends in flight may take after a signal, or after a message has waited out `--wait`.
const LAST_SENDS: Duration = Duration::from_secs(1);
/// The most results that are counted between two checks for a signal.
const RESULTS_AT_ONCE: usize = 1_024;

pub(crate) async fn run(args: &SendArgs) -> Outcome {
    let signals = Signals::new()?;
    let mut sending = Sending::new(&args.topic, args.body.as_deref(), args.lines, Format::Bytes, args.json);
    sending.ids = args.print_ids.then(|| Ids::new(args.json));
    sending.topic = Some(&args.topic);
    if let Some(ms) = args.at.map(|time| time.0.try_into().unwrap_or(0)).filter(|ms| *ms < wall_ms()) {
        tracing::warn!("--at {} is in the past, so there is no delay", timestamp::utc(ms));
    }
    let mut options = args.fleet.options()?;
    if args.strict {
        options.config_mut().placement = Placement::Strict;
    }
    let fleet = Fleet::connect_as(options).await?;
    let topic = fleet.client.topic(&args.topic).replicas(args.replicas.unwrap_or(0));
    let topic = args.partitions.map_or(topic.clone(), |partitions| topic.partitions(partitions));
    let topic = args.debounce.map_or(topic.clone(), |quiet| topic.debounce(quiet));
    sending.run(&fleet, signals, |body| message(args, body), |messages| topic.send_stream(messages)).await
}

/// Sends the command-line argument or standard input to a topic, channel or list queue.
pub(crate) struct Sending<'a> {
    to: &'a str,
    many: bool,
    json: bool,
    bodies: Bodies,
    ids: Option<Ids>,
    /// The topic that the first message creates if it does not exist.
    topic: Option<&'a str>,
}

impl<'a> Sending<'a> {
    /// Starts reading the input.
    pub(crate) fn new(to: &'a str, body: Option<&OsStr>, lines: LineArgs, format: Format, json: bool) -> Self {
        Self { to, many: body.is_none(), json, bodies: Bodies::read(body, lines, format), ids: None, topic: None }
    }

    /// Passes the stream of messages to `send`, counts the results, and prints the summary.
    pub(crate) async fn run<M>(
        mut self,
        fleet: &Fleet,
        mut signals: Signals,
        message: impl Fn(Bytes) -> M + Send,
        send: impl for<'s> FnOnce(BoxStream<'s, (Place, M)>) -> Sends<'s, Place>,
    ) -> Outcome {
        let begun = Instant::now();
        let mut ended = tokio::select! {
            _ = signals.next() => Ok(End::Interrupted),
            ready = self.wait_for_fleet(fleet) => ready.map(|()| End::Done),
        };
        let mut tally = Tally::new(fleet, self.many, begun.elapsed());
        if matches!(ended, Ok(End::Done)) {
            let bodies = stream::poll_fn(|cx| self.bodies.poll_next(cx));
            let messages = bodies.map(move |(place, body)| (place, message(body))).boxed();
            ended = Ok(count_results(send(messages), &mut signals, &mut tally, &mut self.ids).await);
        }
        if matches!(ended, Ok(End::Done)) && !tally.is_blocked() {
            tokio::select! {
                _ = signals.next() => ended = Ok(End::Interrupted),
                verified = fleet.client.verify_sends() => drop(verified?),
            }
        }
        if !matches!(ended, Ok(End::Done)) || tally.is_blocked() {
            let _ = timeout(LAST_SENDS, fleet.client.verify_sends()).await;
        }
        tally.set_report(fleet.client.send_report().await?);
        let has_ids = self.ids.is_some();
        let ids_printed = self.ids.take().map_or(Ok(()), Ids::finish);
        let unsent = self.bodies.finish();
        if let Some((first, lines)) = unsent.oversized {
            tally.count_oversized(first, lines);
        }
        if let Some(invalid) = unsent.invalid.filter(|_| matches!(ended, Ok(End::Done)) && !tally.is_stopped()) {
            ended = Err(invalid);
        }
        if !matches!(ended, Ok(End::Done)) {
            tally.stop();
        }
        let outcome = match ended {
            Ok(End::Done) => tally.failure(fleet, self.to).await?.map_or(Ok(End::Done), Err),
            Ok(end) => Ok(end),
            Err(bad) if self.many => Err(tally.before(bad)),
            Err(bad) => return Err(bad),
        };
        tally.count_lost(close(fleet).await?);
        let outcome = outcome.and_then(|end| tally.loss(self.to).filter(|_| end == End::Done).map_or(Ok(end), Err));
        let printed = if has_ids && !self.json {
            tally.log_summary();
            ids_printed
        } else {
            ids_printed.and_then(|()| tally.summary(self.json))
        };
        let end = outcome.map_err(|failure| tally.resume().into_iter().fold(failure, Failure::detail))?;
        if let Some(resume) = tally.resume() {
            tracing::warn!("{resume}");
        }
        // Ctrl-C also ends the reader of the summary, and a broken pipe would exit with 0.
        if end == End::Done { printed.map(|()| end) } else { Ok(end) }
    }

    async fn wait_for_fleet(&self, fleet: &Fleet) -> Result<(), Failure> {
        fleet.check_accepted().await?;
        if self.many {
            // Wait for discovery, or the first ready broker would get all messages.
            fleet.wait_for_discovery().await?;
        } else {
            fleet.wait_for_choice().await?;
        }
        if let Some(topic) = self.topic {
            unknown::warn_of_new_name(fleet, topic, None).await;
        }
        Ok(())
    }
}

/// Closes the client, and returns the most confirmed messages that an unfinished failover may have lost.
async fn close(fleet: &Fleet) -> Result<u64, Failure> {
    let mut diagnostics = fleet.client.diagnostics();
    // In a grace period, the client would store lines that are no longer counted.
    let report = fleet.client.clone().close(Duration::ZERO).await?;
    while let Some(diagnostic) = diagnostics.next().await {
        if diagnostic.code() == "sends_possibly_lost" {
            return Ok(report.failed);
        }
    }
    Ok(0)
}

/// Counts results until every message has one. A signal or a failure stops the input.
async fn count_results(
    mut sends: Sends<'_, Place>,
    signals: &mut Signals,
    tally: &mut Tally,
    ids: &mut Option<Ids>,
) -> End {
    let mut progress = Progress::new();
    let (mut end, mut is_ending) = (End::Done, false);
    let last_sends = sleep(LAST_SENDS);
    tokio::pin!(last_sends);
    loop {
        tokio::select! {
            biased;
            _ = signals.next(), if end == End::Done => {
                end = End::Interrupted;
                sends.stop();
            }
            more = count_ready(&mut sends, tally, ids) => if !more { break },
            () = &mut last_sends, if is_ending => break,
        }
        match ids {
            Some(ids) => ids.print_ready(),
            None => progress.update(format_args!("{} sent", tally.sent())),
        }
        // Lines that were read later would otherwise extend the wait for a broker to twice `--wait`.
        if !is_ending && (end == End::Interrupted || tally.is_blocked()) {
            is_ending = true;
            last_sends.as_mut().reset(Instant::now() + LAST_SENDS);
        }
    }
    sends.unconfirmed().for_each(|place| tally.count_unconfirmed(*place));
    end
}

/// Waits for a result, and counts it and those that are ready too. Returns `false` after the last. Cancel safe.
async fn count_ready(sends: &mut Sends<'_, Place>, tally: &mut Tally, ids: &mut Option<Ids>) -> bool {
    let mut next = sends.next().await;
    let mut counted = 0;
    let more = loop {
        let Some((place, result)) = next else { break false };
        if let Some(ids) = ids {
            ids.record(place, result.as_ref().ok().map(|stored| stored.id));
        }
        tally.count(place, result);
        if tally.is_stopped() {
            sends.stop();
        }
        counted += 1;
        match (counted < RESULTS_AT_ONCE).then(|| sends.next().now_or_never()).flatten() {
            Some(ready) => next = ready,
            None => break true,
        }
    };
    tally.resolve_addresses();
    more
}

fn message(args: &SendArgs, body: Bytes) -> Message {
    let mut message = Message::new(body);
    if let Some(key) = &args.key {
        message = message.key(key.clone());
    }
    if let Some(delay) = args.delay {
        message = message.delay(delay);
    }
    if let Some(time) = args.at {
        message = message.at(time);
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
