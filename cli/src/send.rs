//! `flota send`: messages to a topic.

mod tally;

use std::ffi::OsStr;
use std::io::{self, BufRead, Read};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use flota_core::config::Placement;
use flota_core::op::Stored;
use flota_core::topic::Message;
use flota_tokio::Error;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use self::tally::Tally;
pub(crate) use self::tally::blocked;
use crate::args::SendArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::output::Progress;
use crate::signal::Signals;

/// Lines that are read ahead of those being sent.
const LINES_AHEAD: usize = 1_024;
/// Lines are sent together as they come, up to this many bytes at a time.
const BATCH_BYTES: usize = 4 << 20;
/// The client has this many sends in flight. A larger batch would wait out `--wait` several times before it fails.
const BATCH_LINES: usize = 256;
/// How long the sends in flight may take after a signal.
const LAST_BATCH: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &SendArgs) -> Outcome {
    let signals = Signals::new()?;
    let sending = Sending::new(&args.topic, args.body.as_deref(), args.json);
    let mut config = args.fleet.config()?;
    if args.strict {
        config.placement = Placement::Strict;
    }
    let fleet = Fleet::connect_as(config).await?;
    let topic = fleet.client.topic(&args.topic);
    let topic = args.partitions.map_or(topic.clone(), |partitions| topic.partitions(partitions));
    let store = async |bodies: Vec<Bytes>| topic.send_all(bodies.into_iter().map(|body| message(args, body))).await;
    sending.run(&fleet, signals, store).await
}

/// Messages from the command line or from standard input, on their way to a topic or a channel.
pub(crate) struct Sending<'a> {
    to: &'a str,
    many: bool,
    json: bool,
    text: bool,
    bodies: mpsc::Receiver<Result<Bytes, Failure>>,
}

impl<'a> Sending<'a> {
    /// Begins to read them.
    pub(crate) fn new(to: &'a str, body: Option<&OsStr>, json: bool) -> Self {
        Self { to, many: body.is_none(), json, text: false, bodies: bodies(body) }
    }

    /// Refuses what is no text.
    pub(crate) fn text(self) -> Self {
        Self { text: true, ..self }
    }

    /// Gives them to `store` as they come, and says what has become of them.
    pub(crate) async fn run(
        mut self,
        fleet: &Fleet,
        mut signals: Signals,
        store: impl AsyncFn(Vec<Bytes>) -> Vec<Result<Stored, Error>>,
    ) -> Outcome {
        let mut tally = Tally::new(fleet, self.many);
        let mut waited = Duration::ZERO;
        let ended = self.store_all(fleet, &mut signals, store, &mut tally, &mut waited).await;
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
        if self.many {
            // The first broker that is ready must not get them all.
            tokio::select! {
                _ = signals.next() => return Ok(End::Interrupted),
                gathered = fleet.gathered() => gathered?,
            }
        }
        *waited = begun.elapsed();
        let mut progress = Progress::new();
        loop {
            let (batch, bad) = tokio::select! {
                biased;
                _ = signals.next() => return Ok(End::Interrupted),
                next = next_batch(&mut self.bodies, self.text) => next,
            };
            if batch.is_empty() && bad.is_none() {
                return Ok(End::Done);
            }
            let begun = Instant::now();
            let stored = store(batch);
            tokio::pin!(stored);
            let (results, end) = tokio::select! {
                _ = signals.next() => (timeout(LAST_BATCH, stored).await.unwrap_or_default(), End::Interrupted),
                results = &mut stored => (results, End::Done),
            };
            results.into_iter().for_each(|result| tally.count(result));
            progress.say(format_args!("{} sent", tally.sent()));
            if end == End::Interrupted || tally.is_stopped() {
                *waited += begun.elapsed();
                return Ok(end);
            }
            *waited = Duration::ZERO;
            if let Some(bad) = bad {
                return Err(bad);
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

/// The bodies as they come, from a thread: reading standard input cannot be interrupted.
fn bodies(body: Option<&OsStr>) -> mpsc::Receiver<Result<Bytes, Failure>> {
    let (bodies, receiver) = mpsc::channel(LINES_AHEAD);
    match body.map(OsStrExt::as_bytes) {
        Some(b"-") => drop(std::thread::spawn(move || bodies.blocking_send(all_of_stdin()))),
        Some(body) => {
            let body = Bytes::copy_from_slice(body);
            // It is empty: one message has room.
            let _ = bodies.try_send(Ok(body));
        }
        None => drop(std::thread::spawn(move || lines_of_stdin(&bodies))),
    }
    receiver
}

fn all_of_stdin() -> Result<Bytes, Failure> {
    let mut all = Vec::new();
    io::stdin().lock().read_to_end(&mut all).map_err(|error| unreadable(&error))?;
    Ok(all.into())
}

fn lines_of_stdin(bodies: &mpsc::Sender<Result<Bytes, Failure>>) {
    let mut input = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let body = match input.read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => {
                if line.last() == Some(&b'\n') {
                    line.pop();
                }
                Ok(line.into())
            }
            Err(error) => Err(unreadable(&error)),
        };
        let last = body.is_err();
        // Nobody takes them any more when the sending has ended.
        if bodies.blocking_send(body).is_err() || last {
            return;
        }
    }
}

fn unreadable(error: &io::Error) -> Failure {
    Failure::io("cannot read standard input", error)
}

/// Waits for a body, and takes what has come meanwhile with it, up to one that cannot be sent. Empty at the end.
async fn next_batch(bodies: &mut mpsc::Receiver<Result<Bytes, Failure>>, text: bool) -> (Vec<Bytes>, Option<Failure>) {
    let mut batch = Vec::new();
    let Some(first) = bodies.recv().await else { return (batch, None) };
    let mut bytes = 0;
    let mut next = Ok(first);
    while let Ok(body) = next {
        let body = match body {
            Ok(body) if text && std::str::from_utf8(&body).is_err() => return (batch, Some(no_text("message"))),
            Ok(body) => body,
            Err(bad) => return (batch, Some(bad)),
        };
        bytes += body.len();
        batch.push(body);
        if bytes >= BATCH_BYTES || batch.len() >= BATCH_LINES {
            break;
        }
        next = bodies.try_recv();
    }
    (batch, None)
}

/// What is refused where only text can go: to change it would corrupt it.
pub(crate) fn no_text(what: &str) -> Failure {
    Failure::usage(format!("the {what} is not UTF-8, and {what}s are text: encode it, as base64"))
}
