//! The bodies to send: an argument, all of standard input, or its lines.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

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
    /// The number of bodies so far, including oversized ones.
    count: u64,
    unsent: Unsent,
}

/// Where a body is in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// Counted from 1.
    pub(super) line: u64,
    /// The number of bodies before this one. Skipped blank lines are not bodies.
    pub(super) index: u64,
    /// The number of bodies that were passed on to be sent before this one, which excludes oversized ones.
    pub(super) sequence: u64,
    /// When the body was passed on to be sent.
    pub(super) taken: Instant,
}

/// Input that was read and could not be sent.
#[derive(Default)]
pub(super) struct Unsent {
    /// The first line that exceeds the body limit, and the number of such lines.
    pub(super) oversized: Option<(Place, u64)>,
    /// The error that ended the input.
    pub(super) invalid: Option<Failure>,
}

impl Bodies {
    /// Starts reading. Must be called inside the runtime.
    pub(super) fn read(body: Option<&OsStr>, args: LineArgs, format: Format) -> Self {
        let (sender, lines) = mpsc::channel(LINES_AHEAD);
        let room = Arc::new(Semaphore::new(BYTES_AHEAD as usize));
        let only = |bytes| Line { number: 1, bytes: Some(bytes) };
        let (thread, failures) = (std::thread::Builder::new(), sender.clone());
        let has_reader = match body.map(OsStrExt::as_bytes) {
            Some(b"-") => {
                let is_text = format == Format::Json && !args.raw;
                thread.spawn(move || sender.blocking_send(read_all(is_text).map(only))).is_ok()
            }
            // The channel is empty, so this cannot fail.
            Some(body) => sender.try_send(Ok(only(body.to_vec()))).is_ok(),
            None => {
                let (room, runtime) = (Arc::clone(&room), Handle::current());
                thread.spawn(move || read_lines(args.raw, &sender, &room, &runtime)).is_ok()
            }
        };
        if !has_reader {
            drop(failures.try_send(Err(Failure::no_thread("cannot read standard input"))));
        }
        let lint = Lint::new(body.is_none(), args.raw, format);
        let skip_blank = args.skip_blank && body.is_none();
        Self { lines, room, format, skip_blank, lint, count: 0, unsent: Unsent::default() }
    }

    /// Returns the next body, or `None` at the end of the input or at invalid input.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<(Place, Bytes)>> {
        // The runtime's cooperative budget ends a long run of skipped lines.
        while self.unsent.invalid.is_none() {
            match ready!(self.lines.poll_recv(cx)) {
                None => break,
                Some(Err(failure)) => self.unsent.invalid = Some(failure),
                Some(Ok(line)) => {
                    self.room.add_permits(permits(&line) as usize);
                    if let Some(body) = self.accept(line) {
                        return Poll::Ready(Some(body));
                    }
                }
            }
        }
        Poll::Ready(None)
    }

    /// Returns the line's body, unless the line is skipped or cannot be sent.
    fn accept(&mut self, Line { number, bytes }: Line) -> Option<(Place, Bytes)> {
        let sequence = self.count - self.unsent.oversized.map_or(0, |(_, lines)| lines);
        let place = Place { line: number, index: self.count, sequence, taken: Instant::now() };
        match bytes {
            None => {
                self.count += 1;
                self.unsent.oversized.get_or_insert((place, 0)).1 += 1;
            }
            Some(bytes) if self.skip_blank && bytes.trim_ascii().is_empty() => {}
            Some(bytes) if self.format == Format::Json && std::str::from_utf8(&bytes).is_err() => {
                self.unsent.invalid = Some(not_utf8(&self.lint.subject(number)));
            }
            Some(bytes) => {
                self.lint.check(number, &bytes);
                self.count += 1;
                return Some((place, bytes.into()));
            }
        }
        None
    }

    /// Reports the suspicious lines that got no warning of their own, and returns the input that could not be sent.
    pub(super) fn finish(&mut self) -> Unsent {
        self.lint.summarize();
        std::mem::take(&mut self.unsent)
    }
}

/// The error for binary data where only text can be sent.
fn not_utf8(subject: &str) -> Failure {
    Failure::usage(format!("{subject} is not UTF-8, and this command sends only text"))
        .hint("convert text with `iconv -f ENCODING -t UTF-8`, or encode binary data as base64")
}

fn read_all(is_text: bool) -> Result<Vec<u8>, Failure> {
    let (stdin, limit) = (io::stdin().lock(), input::body_limit());
    if is_text { input::all_text(stdin, limit) } else { input::all(stdin, limit) }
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
