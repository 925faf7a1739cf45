//! What a worker's commands have shown so far: who is to blame for a failure to start, and whether many time out.

use std::time::{Duration, Instant};

use super::blame::{Blame, Fault, Run};
use super::exit::{Ending, Exit};
use super::timeouts::Timeouts;
use crate::error::Failure;

#[derive(Debug)]
pub(super) struct History {
    blame: Blame,
    unable: Option<Unable>,
    timeouts: Timeouts,
}

/// The current series of commands that could not start.
#[derive(Debug)]
struct Unable {
    since: Instant,
    reason: String,
    /// The last message may still turn out to be the cause.
    is_undecided: bool,
}

impl History {
    pub(super) fn new(script: String) -> Self {
        Self { blame: Blame::new(script), unable: None, timeouts: Timeouts::default() }
    }

    pub(super) fn on_started(&mut self, run: Run<'_>) {
        self.blame.on_started(run);
        self.unable = None;
    }

    /// Judges a command that ended by itself and did not succeed.
    pub(super) fn on_failed(&mut self, run: Run<'_>, ending: Ending) -> Exit {
        let fault = match ending.code {
            _ if ending.is_failed_fork() => Fault::Worker,
            Some(126 | 127) if ending.line.is_empty() && self.blame.is_program_missing() => Fault::Worker,
            Some(126 | 127) => self.blame.judge(run, &ending.line, Instant::now()),
            _ => {
                self.blame.on_started(run);
                Fault::Message
            }
        };
        match fault {
            Fault::Message => {
                self.unable = None;
                Exit::Failed(ending)
            }
            Fault::Undecided if self.blame.has_worked() => Exit::Suspect(ending),
            Fault::Undecided | Fault::Worker => self.on_unable(ending, fault == Fault::Undecided),
        }
    }

    pub(super) fn on_unable(&mut self, ending: Ending, is_undecided: bool) -> Exit {
        let since = self.unable.as_ref().map_or_else(Instant::now, |unable| unable.since);
        self.unable = Some(Unable { since, reason: ending.reason.clone(), is_undecided });
        Exit::Unable(ending)
    }

    pub(super) fn on_timeout(&mut self, timeout: Duration) {
        self.timeouts.record("command(s) were killed", timeout);
    }

    /// Fails if no command could start for `patience`.
    pub(super) fn check_able(&self, patience: Duration) -> Result<(), Failure> {
        let has_lasted = |of: &&Unable| patience.is_zero() || (!of.is_undecided && of.since.elapsed() >= patience);
        let Some(unable) = self.unable.as_ref().filter(has_lasted) else { return Ok(()) };
        Err(Failure::new("exec", format!("cannot run the command: {}", unable.reason))
            .hint("check the command, PATH and the limits on processes and open files; the messages stay queued"))
    }
}
