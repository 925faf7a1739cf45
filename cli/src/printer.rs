//! Prints messages to standard output, and reports a reader that stalls or leaves.
//!
//! When the reader closes the pipe, the command logs how many messages it acknowledged. On Linux it also counts the
//! messages still in the pipe, and waits up to 2 s at exit for them to be read.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::time::{Instant, sleep};

use crate::error::{Failure, Outcome};
use crate::output;
use crate::sink::{PIPE_BUF, STDOUT};

/// How long standard output may accept nothing before a warning.
const STALL_WARNING: Duration = Duration::from_secs(5);
/// How long the exit waits for the reader to empty the pipe.
const DRAIN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);
/// The most messages that a pipe of the default size holds.
const TRACKED: usize = 1 << 16;

/// Prints messages and remembers their sizes, to count those that are still in the pipe.
#[derive(Default)]
pub(crate) struct Printer {
    sizes: VecDeque<usize>,
    printed: u64,
}

impl Printer {
    /// Prints one message. Waiting for the reader does not block the thread.
    pub(crate) async fn print(&mut self, line: Vec<u8>) -> Result<(), Failure> {
        let size = line.len();
        // Handing each line to the writer thread would cost more than the write.
        if size <= PIPE_BUF && STDOUT.has_room() {
            output::write(&line)?;
        } else {
            STDOUT.write(line).await.map_err(|error| write_failure(&error))?;
        }
        if self.sizes.len() == TRACKED {
            self.sizes.pop_front();
        }
        self.sizes.push_back(size);
        self.printed += 1;
        Ok(())
    }

    /// Reports acknowledged messages that the reader did not get.
    pub(crate) async fn report_unread(&self, outcome: &Outcome) {
        const REMEDY: &str = "use --max N to take only N messages";
        let mut cut_short = outcome.as_ref().is_err_and(Failure::is_broken_pipe);
        let start = Instant::now();
        while self.unread() > 0 && !STDOUT.is_closed() && start.elapsed() < DRAIN {
            sleep(POLL).await;
            // A late reader such as `head` empties the pipe, uses a part and leaves.
            cut_short |= self.printed > 1 && start.elapsed() > 4 * POLL && STDOUT.is_closed();
        }
        let printed = output::count(self.printed, "acknowledged message");
        match self.unread() {
            0 if cut_short && self.printed > 0 => tracing::warn!(
                "standard output was closed after {printed}; any that the reader discarded will not be redelivered: {REMEDY}"
            ),
            0 => {}
            unread if STDOUT.is_closed() => tracing::error!(
                "standard output was closed with at least {unread} of {printed} unread; they will not be redelivered: {REMEDY}"
            ),
            unread => tracing::warn!(
                "the output pipe still holds {unread} of {printed}; they are lost if its reader exits early"
            ),
        }
    }

    /// How many messages are wholly or partly in the pipe. Zero where the system does not tell, as on macOS.
    fn unread(&self) -> usize {
        let is_pipe = fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        let mut bytes = if is_pipe { ioctl_fionread(io::stdout()).unwrap_or(0) } else { 0 };
        let in_pipe = |size: &&usize| {
            let any = bytes > 0;
            bytes = bytes.saturating_sub(**size as u64);
            any
        };
        self.sizes.iter().rev().take_while(in_pipe).count()
    }
}

/// Resolves when standard output is closed. Until then, warns once about each stall and once about its end.
pub(crate) async fn closed() -> io::Error {
    let mut stall = Stall { reported: false };
    while !STDOUT.is_closed() {
        stall.report_change();
        sleep(5 * POLL).await;
    }
    io::ErrorKind::BrokenPipe.into()
}

struct Stall {
    reported: bool,
}

impl Stall {
    fn report_change(&mut self) {
        let stalled = STDOUT.blocked_for() >= STALL_WARNING;
        match (std::mem::replace(&mut self.reported, stalled), stalled) {
            (false, true) => {
                tracing::warn!("standard output is not being read, so messages wait: check the program that reads it");
            }
            (true, false) if !STDOUT.is_closed() => tracing::warn!("recovered: standard output is being read again"),
            _ => {}
        }
    }
}

impl Drop for Stall {
    /// The command may finish right after a recovery.
    fn drop(&mut self) {
        self.report_change();
    }
}

pub(crate) fn write_failure(error: &io::Error) -> Failure {
    Failure::io("cannot write to standard output", error)
}
