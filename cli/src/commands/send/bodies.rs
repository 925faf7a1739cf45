//! The bodies to send: an argument, all of standard input, or its lines.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::lint::Lint;
use crate::args::LineArgs;
use crate::error::Failure;
use crate::input::{self, Line, Lines};

/// The most lines and bytes that are read ahead of those being sent. One longer line may be read ahead alone.
const LINES_AHEAD: usize = 1_024;
const BYTES_AHEAD: u32 = 8 << 20;
/// Lines are sent together as they come, up to this many bytes at a time.
const BATCH_BYTES: usize = 4 << 20;
/// The client has this many sends in flight. A larger batch would wait out `--wait` several times before it fails.
const BATCH_LINES: usize = 256;

/// The content that a command can send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Bytes,
    /// JSON or other UTF-8 text.
    Json,
}

/// Bodies in input order. A thread reads them, because a read of standard input cannot be cancelled.
pub(super) struct Bodies {
    lines: mpsc::Receiver<Result<Line, Failure>>,
    /// One permit for each byte that may still be read ahead.
    room: Arc<Semaphore>,
    format: Format,
    skip_blank: bool,
    lint: Lint,
}

/// Consecutive bodies.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) bodies: Vec<Bytes>,
    /// The line number of each body.
    pub(super) numbers: Vec<u64>,
    /// The line or event that ended the batch, if it needs handling.
    pub(super) end: Option<BatchEnd>,
}

pub(super) enum BatchEnd {
    EndOfInput,
    /// The line with this number exceeds the body limit. More lines may follow.
    Oversized(u64),
    Invalid(Failure),
}

impl Bodies {
    /// Starts reading. Must be called inside the runtime.
    pub(super) fn read(body: Option<&OsStr>, args: LineArgs, format: Format) -> Self {
        let (sender, lines) = mpsc::channel(LINES_AHEAD);
        let room = Arc::new(Semaphore::new(BYTES_AHEAD as usize));
        let only = |bytes| Line { number: 1, bytes: Some(bytes) };
        match body.map(OsStrExt::as_bytes) {
            Some(b"-") => {
                let is_text = format == Format::Json && !args.raw;
                std::thread::spawn(move || sender.blocking_send(read_all(is_text).map(only)));
            }
            // The channel is empty, so this cannot fail.
            Some(body) => drop(sender.try_send(Ok(only(body.to_vec())))),
            None => {
                let (room, runtime) = (Arc::clone(&room), Handle::current());
                std::thread::spawn(move || read_lines(args.raw, &sender, &room, &runtime));
            }
        }
        let lint = Lint::new(body.is_none(), args.raw, format);
        Self { lines, room, format, skip_blank: args.skip_blank && body.is_none(), lint }
    }

    /// Waits for a line, and adds those that have already been read. Cancel safe.
    pub(super) async fn next_batch(&mut self) -> Batch {
        let (mut batch, mut size) = (Batch::default(), 0);
        while size < BATCH_BYTES && batch.bodies.len() < BATCH_LINES && batch.end.is_none() {
            let line = if batch.bodies.is_empty() {
                self.lines.recv().await
            } else {
                let Ok(line) = self.lines.try_recv() else { break };
                Some(line)
            };
            match line {
                None => batch.end = Some(BatchEnd::EndOfInput),
                Some(Err(failure)) => batch.end = Some(BatchEnd::Invalid(failure)),
                Some(Ok(line)) => {
                    self.room.add_permits(permits(&line) as usize);
                    size += line.bytes.as_ref().map_or(0, Vec::len);
                    self.add(line, &mut batch);
                }
            }
        }
        batch
    }

    fn add(&mut self, Line { number, bytes }: Line, batch: &mut Batch) {
        match bytes {
            None => batch.end = Some(BatchEnd::Oversized(number)),
            Some(bytes) if self.skip_blank && bytes.trim_ascii().is_empty() => {}
            Some(bytes) if self.format == Format::Json && std::str::from_utf8(&bytes).is_err() => {
                batch.end = Some(BatchEnd::Invalid(not_utf8(&self.lint.subject(number))));
            }
            Some(bytes) => {
                self.lint.check(number, &bytes);
                batch.bodies.push(bytes.into());
                batch.numbers.push(number);
            }
        }
    }

    /// Reports the suspicious lines that got no warning of their own.
    pub(super) fn finish(&self) {
        self.lint.summarize();
    }
}

/// The error for binary data where only text can be sent.
pub(crate) fn not_utf8(subject: &str) -> Failure {
    Failure::usage(format!("{subject} is not UTF-8, and this command sends only text"))
        .hint("convert text with `iconv -f ENCODING -t UTF-8`, or encode binary data as base64")
}

fn read_all(is_text: bool) -> Result<Vec<u8>, Failure> {
    let mut bytes = input::all(io::stdin().lock(), input::body_limit())?;
    if is_text {
        input::drop_bom(&mut bytes)?;
    }
    Ok(bytes)
}

fn read_lines(raw: bool, sender: &mpsc::Sender<Result<Line, Failure>>, room: &Semaphore, runtime: &Handle) {
    for line in Lines::new(io::stdin().lock(), input::body_limit(), raw) {
        let permits = line.as_ref().map_or(0, permits);
        if let Ok(taken) = room.try_acquire_many(permits).or_else(|_| runtime.block_on(room.acquire_many(permits))) {
            taken.forget();
        }
        // The receiver is gone once sending has stopped.
        if sender.blocking_send(line).is_err() {
            return;
        }
    }
}

fn permits(line: &Line) -> u32 {
    line.bytes.as_ref().map_or(0, |bytes| bytes.len().min(BYTES_AHEAD as usize) as u32)
}
