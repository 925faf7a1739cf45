//! Output streams written by dedicated threads.
//!
//! A write to a full pipe blocks. On a runtime thread that would stop lease renewals, timers and signal handling.

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tokio::sync::oneshot;

use crate::terminal;

/// Standard output, for commands that hold messages while they print.
pub(crate) static STDOUT: LazyLock<Sink> = LazyLock::new(|| Sink::new(io::stdout()));
/// Standard error.
pub(crate) static STDERR: LazyLock<Sink> = LazyLock::new(|| Sink::new(io::stderr()));

/// A pipe accepts a write of this size whole, without interleaving it with those of other processes.
pub(crate) const PIPE_BUF: usize = if cfg!(target_os = "linux") { 4_096 } else { 512 };
/// Log lines are dropped while this much is queued.
const LOG_BYTES: usize = 4 << 20;

/// An output stream with a queue in front of it. On a terminal, [`log`](Self::log) and [`write`](Self::write) escape
/// control characters.
pub(crate) struct Sink {
    stream: Box<dyn AsFd + Send + Sync>,
    is_terminal: bool,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    dropped_lines: usize,
    has_writer: bool,
    /// When the writer last made progress; `None` if everything is written.
    busy_since: Option<Instant>,
}

struct Chunk {
    bytes: Vec<u8>,
    written: Option<oneshot::Sender<io::Result<()>>>,
}

impl Sink {
    fn new(stream: impl AsFd + Send + Sync + 'static) -> Self {
        let is_terminal = stream.as_fd().is_terminal();
        Self { stream: Box::new(stream), is_terminal, queue: Mutex::default(), changed: Condvar::new() }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Queues log output without waiting. If the queue is full, the lines are dropped and their count is logged later.
    pub(crate) fn log(&'static self, bytes: Vec<u8>) {
        self.log_styled(self.escaped(bytes));
    }

    /// Like [`log`](Self::log), for text with Flota's own escape sequences. The caller must escape all other parts.
    pub(crate) fn log_styled(&'static self, bytes: Vec<u8>) {
        let mut queue = self.lock();
        if queue.bytes >= LOG_BYTES {
            queue.dropped_lines += bytes.split_inclusive(|byte| *byte == b'\n').count();
        } else {
            self.push(queue, Chunk { bytes, written: None });
        }
    }

    /// Queues the final error message, even if the queue is full. The caller must escape it.
    pub(crate) fn log_final(&'static self, bytes: Vec<u8>) {
        self.push(self.lock(), Chunk { bytes, written: None });
    }

    /// Queues `bytes` and waits until they are written. Cancelling does not remove them from the queue.
    pub(crate) async fn write(&'static self, bytes: Vec<u8>) -> io::Result<()> {
        let (bytes, (written, result)) = (self.escaped(bytes), oneshot::channel());
        self.push(self.lock(), Chunk { bytes, written: Some(written) });
        result.await.map_err(io::Error::other)?
    }

    /// How long the reader has accepted nothing although output is waiting.
    pub(crate) fn blocked_for(&self) -> Duration {
        self.lock().busy_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Resolves once [`blocked_for`](Self::blocked_for) exceeds `threshold`.
    pub(crate) async fn stalled(&self, threshold: Duration) {
        while let Some(left) = threshold.checked_sub(self.blocked_for()) {
            tokio::time::sleep(left).await;
        }
    }

    /// Whether the stream accepts [`PIPE_BUF`] bytes without blocking.
    pub(crate) fn has_room(&self) -> bool {
        self.readiness().contains(PollFlags::OUT)
    }

    /// Whether the reader has closed the pipe, socket or terminal.
    pub(crate) fn is_closed(&self) -> bool {
        self.readiness().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    /// Blocks until the queue is written, the reader has accepted nothing for `timeout`, or twice that has passed.
    pub(crate) fn flush(&self, timeout: Duration) {
        let mut queue = self.lock();
        let mut deadline = None;
        while let Some(since) = queue.busy_since {
            let now = Instant::now();
            let end = (since + timeout).min(*deadline.get_or_insert(now + 2 * timeout));
            let Some(left) = end.checked_duration_since(now) else { return };
            queue = self.changed.wait_timeout(queue, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn escaped(&self, bytes: Vec<u8>) -> Vec<u8> {
        if self.is_terminal { terminal::escape(&bytes).into_bytes() } else { bytes }
    }

    fn readiness(&self) -> PollFlags {
        let mut stream = [PollFd::new(&self.stream, PollFlags::OUT)];
        poll(&mut stream, Some(&Timespec::default())).map_or(PollFlags::empty(), |_| stream[0].revents())
    }

    fn push(&'static self, mut queue: MutexGuard<'_, Queue>, chunk: Chunk) {
        queue.has_writer = queue.has_writer || std::thread::Builder::new().spawn(|| self.run()).is_ok();
        if !queue.has_writer {
            // The process has run out of threads. Blocking is better than losing the output, which may say so.
            drop(queue);
            let result = write_all(self.stream.as_fd(), &chunk.bytes);
            return drop(chunk.written.map(|written| written.send(result)));
        }
        queue.bytes += chunk.bytes.len();
        queue.busy_since.get_or_insert_with(Instant::now);
        queue.chunks.push_back(chunk);
        drop(queue);
        self.changed.notify_all();
    }

    fn run(&self) {
        loop {
            let chunk = self.next_chunk();
            let result = self.write_lines(&chunk.bytes);
            if let Some(written) = chunk.written {
                let _ = written.send(result);
            }
            let mut queue = self.lock();
            queue.bytes -= chunk.bytes.len();
            if queue.dropped_lines > 0 && queue.bytes < LOG_BYTES / 2 {
                let dropped = std::mem::take(&mut queue.dropped_lines);
                drop(queue);
                let dropped = crate::output::count(dropped as u64, "log line");
                tracing::warn!("dropped {dropped} because standard error was not being read");
            }
        }
    }

    fn next_chunk(&self) -> Chunk {
        let mut queue = self.lock();
        loop {
            if let Some(chunk) = queue.chunks.pop_front() {
                return chunk;
            }
            queue.busy_since = None;
            self.changed.notify_all();
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Writes a few whole lines at a time, so that processes that share the stream do not split each other's lines.
    fn write_lines(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let newline = |byte: &u8| *byte == b'\n';
            let end = bytes
                .get(..PIPE_BUF)
                .and_then(|head| head.iter().rposition(newline).or_else(|| bytes.iter().position(newline)));
            let (lines, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            write_all(self.stream.as_fd(), lines)?;
            self.lock().busy_since = Some(Instant::now());
            bytes = rest;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// For the log formatter, which adds colours and escapes the fields of an event itself.
impl io::Write for &'static Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.log_styled(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(stream: BorrowedFd<'_>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(stream, bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = bytes.split_at(written).1,
            Err(Errno::INTR) => {}
            // The parent process may have made the stream non-blocking.
            Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&stream, PollFlags::OUT)], None),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_costs_log_lines_but_not_the_final_error() {
        let (reader, writer) = io::pipe().unwrap();
        let sink: &Sink = Box::leak(Box::new(Sink::new(writer)));
        for n in 0..8_000 {
            sink.log(format!("{n:01000}\n").into_bytes());
        }
        sink.log_final(b"error\n".to_vec());
        sink.flush(Duration::from_millis(10));
        let dropped = sink.lock().dropped_lines;
        let lines: Vec<_> =
            BufReader::new(reader).lines().map(Result::unwrap).take_while(|line| line != "error").collect();
        assert!(dropped > 0 && lines.is_sorted());
        assert_eq!(lines.len() + dropped, 8_000);
    }
}
