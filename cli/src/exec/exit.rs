//! How a command ended.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use flota_core::parse;
use rustix::process::Signal;

use crate::output::one_line;

/// The limit on the line of standard error that becomes the retry reason, which is stored with the message.
const REASON_BYTES: usize = 500;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command exited with status 0.
    Done,
    /// The command failed or timed out because of its message.
    Failed(Ending),
    /// This worker cannot start the command.
    Unable(Ending),
    /// The command has worked before, and only this message gives status 126 or 127. It is tried again, uncounted.
    Suspect(Ending),
    /// The command failed while the worker was stopping, so the platform has probably signalled it too.
    Interrupted(Ending),
}

/// The end of a command that did not succeed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    /// The exit status, if the command exited by itself.
    pub(crate) code: Option<i32>,
    /// The failure reason, which is stored with a retry or dead letter.
    pub(crate) reason: String,
    /// The last line of standard error that is not blank.
    pub(crate) line: String,
}

impl Exit {
    pub(crate) fn code(&self) -> Option<i32> {
        match self {
            Self::Done => Some(0),
            Self::Failed(ending) | Self::Unable(ending) | Self::Suspect(ending) | Self::Interrupted(ending) => {
                ending.code
            }
        }
    }
}

impl Ending {
    pub(super) fn new(status: ExitStatus, last_line: &[u8]) -> Self {
        let mut reason = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit status {code}"),
            (None, Some(signal)) => format!("killed by signal {signal}"),
            (None, None) => "ended without a status".to_string(),
        };
        let mut line = one_line(String::from_utf8_lossy(last_line).trim());
        line.truncate((0..=REASON_BYTES.min(line.len())).rev().find(|at| line.is_char_boundary(*at)).unwrap_or(0));
        if !line.is_empty() {
            reason = format!("{reason}: {line}");
        }
        Self { code: status.code(), reason, line }
    }

    /// The end of a command that has no exit status.
    pub(super) fn because(reason: String) -> Self {
        Self { code: None, reason, line: String::new() }
    }

    /// The positive duration in the last line. It needs a unit, because a bare number may be a status code or a time.
    pub(crate) fn duration(&self) -> Option<Duration> {
        let has_unit = self.line.ends_with(char::is_alphabetic);
        parse::duration(&self.line).ok().filter(|duration| has_unit && !duration.is_zero())
    }

    /// Whether a shell has run out of processes. Its exit status varies.
    pub(super) fn is_failed_fork(&self) -> bool {
        ["Cannot fork", "can't fork", "fork: Resource temporarily unavailable", "fork: Cannot allocate memory"]
            .iter()
            .any(|text| self.line.contains(text))
    }
}

/// Whether SIGTERM or SIGINT has ended the command, or one that its shell was waiting for.
pub(super) fn is_from_stop_signal(status: ExitStatus) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - 128));
    [Signal::TERM, Signal::INT].iter().any(|stop| Some(stop.as_raw()) == signal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_reason_is_the_exit_status_and_the_last_stderr_line() {
        let reason = |raw, line: &[u8]| Ending::new(ExitStatus::from_raw(raw), line).reason;
        assert_eq!(reason(3 << 8, b"no such order\n"), "exit status 3: no such order");
        assert_eq!(reason(3 << 8, b""), "exit status 3");
        assert_eq!(reason(9, b""), "killed by signal 9");
        assert_eq!(reason(1 << 8, "ü".repeat(400).as_bytes()).len(), "exit status 1: ".len() + 500);
    }

    #[test]
    fn only_a_positive_duration_with_a_unit_sets_the_snooze_time() {
        let duration = |line: &str| Ending::new(ExitStatus::from_raw(75 << 8), line.as_bytes()).duration();
        assert_eq!(duration(" 1m 30s\r\n"), Some(Duration::from_secs(90)));
        assert_eq!(["", "429", "0s", "-5s", "try later"].map(duration), [None; 5]);
    }
}
