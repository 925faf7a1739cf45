//! Copies a command's output to the worker's streams, and times the command.
//!
//! Output is forwarded in parts and has no size limit. If its reader stalls, the commands of `consume` wait. That wait
//! does not count towards `--handler-timeout`, unless the stalled stream is standard output on a terminal. `serve`
//! keeps answering: its log output is queued, then dropped. Both continue without a log if standard error is closed.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::sink::{STDERR, STDOUT, Sink};

/// The size of one read. Longer log lines are forwarded in parts.
const CHUNK_BYTES: usize = 64 << 10;
/// A reader that accepts nothing for this long is stalled. A merely slow reader does not stop the timeout, or a command
/// that prints in an endless loop would never be killed.
const STALLED: Duration = Duration::from_millis(200);

/// What to do with a command's log output while the reader of standard error is stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnStall {
    /// Make the command wait.
    Wait,
    /// Queue the output, and drop it once the queue is full.
    Drop,
}

/// A buffer for the start of a stream, and the most bytes that it takes.
pub(super) type Start<'a> = (&'a mut Vec<u8>, usize);

fn keep((kept, limit): &mut Start<'_>, bytes: &[u8]) {
    kept.extend(bytes.iter().take(limit.saturating_sub(kept.len())));
}

/// The output of one run of a command.
pub(super) struct Relay {
    on_stall: OnStall,
    /// How many of the command's streams wait for a stalled reader.
    stalled: AtomicU32,
    finished: watch::Sender<bool>,
}

impl Relay {
    pub(super) fn new(on_stall: OnStall) -> Self {
        Self { on_stall, stalled: AtomicU32::new(0), finished: watch::Sender::new(false) }
    }

    /// Resolves after `limit`, not counting the time that output waits for a stalled reader.
    pub(super) async fn timeout(&self, mut limit: Duration) {
        while !limit.is_zero() {
            let start = Instant::now();
            sleep(limit.min(STALLED)).await;
            if self.stalled.load(Ordering::Relaxed) == 0 {
                limit = limit.saturating_sub(start.elapsed());
            }
        }
    }

    /// Ends each copy after the bytes that are in its pipe now. A daemon may keep the pipe open forever.
    pub(super) fn finish(&self) {
        self.finished.send_replace(true);
    }

    /// Copies `pipe` to standard output. After an error the rest is discarded, so that the command does not die halfway.
    pub(super) async fn print(&self, pipe: impl AsyncRead + AsFd + Unpin, mut start: Start<'_>) -> io::Result<()> {
        let (mut source, mut chunk, mut result) = (self.source(pipe), Vec::new(), Ok(()));
        while source.read(&mut chunk).await {
            let chunk = std::mem::take(&mut chunk);
            keep(&mut start, &chunk);
            if result.is_ok() {
                result = self.write(&STDOUT, chunk).await;
            }
        }
        result
    }

    /// Copies `pipe` to standard error in whole lines. Returns the last line that is not blank.
    pub(super) async fn log(&self, pipe: impl AsyncRead + AsFd + Unpin, mut start: Start<'_>) -> Vec<u8> {
        let (mut source, mut buffer, mut last_line) = (self.source(pipe), Vec::new(), Vec::new());
        let newline = |byte: &u8| *byte == b'\n';
        let mut open = true;
        while open {
            open = source.read(&mut buffer).await;
            let whole = buffer.iter().rposition(newline).map_or(0, |at| at + 1);
            let end = if open && buffer.len() - whole < CHUNK_BYTES { whole } else { buffer.len() };
            let lines: Vec<u8> = buffer.drain(..end).collect();
            keep(&mut start, &lines);
            if let Some(line) = lines.rsplit(newline).find(|line| !line.trim_ascii().is_empty()) {
                last_line = line.to_vec();
            }
            if !lines.is_empty() {
                // Work goes on if the log is closed.
                let _ = self.write(&STDERR, lines).await;
            }
        }
        last_line
    }

    /// Returns the bytes of `pipe`. Stops reading one byte past `limit`.
    pub(super) async fn collect(&self, pipe: impl AsyncRead + AsFd + Unpin, limit: usize) -> Vec<u8> {
        let (mut source, mut bytes) = (self.source(pipe), Vec::new());
        while bytes.len() <= limit && source.read(&mut bytes).await {}
        bytes.truncate(limit + 1);
        bytes
    }

    async fn write(&self, sink: &'static Sink, bytes: Vec<u8>) -> io::Result<()> {
        if self.on_stall == OnStall::Drop && sink.blocked_for() >= STALLED {
            sink.log(bytes);
            return Ok(());
        }
        let written = sink.write(bytes);
        tokio::pin!(written);
        tokio::select! {
            biased;
            result = &mut written => return result,
            () = sink.stalled(STALLED) => {}
        }
        if self.on_stall == OnStall::Drop {
            return Ok(());
        }
        self.stalled.fetch_add(1, Ordering::Relaxed);
        let result = written.await;
        self.stalled.fetch_sub(1, Ordering::Relaxed);
        result
    }

    fn source<P: AsyncRead>(&self, pipe: P) -> Source<P> {
        Source { pipe: pipe.take(u64::MAX), finished: Some(self.finished.subscribe()) }
    }
}

/// A pipe that ends at end of file or at [`Relay::finish`].
struct Source<P> {
    pipe: tokio::io::Take<P>,
    finished: Option<watch::Receiver<bool>>,
}

impl<P: AsyncRead + AsFd + Unpin> Source<P> {
    /// Appends to `buffer`. Returns false at the end.
    async fn read(&mut self, buffer: &mut Vec<u8>) -> bool {
        buffer.reserve(CHUNK_BYTES);
        if let Some(finished) = &mut self.finished {
            tokio::select! {
                biased;
                _ = finished.wait_for(|finished| *finished) => {}
                read = self.pipe.read_buf(buffer) => return read.is_ok_and(|bytes| bytes > 0),
            }
            self.finished = None;
            self.pipe.set_limit(ioctl_fionread(self.pipe.get_ref()).unwrap_or(0));
        }
        self.pipe.read_buf(buffer).await.is_ok_and(|bytes| bytes > 0)
    }
}
