//! Command results and their exit codes.

use std::fmt;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use crate::output::Style;

pub(crate) type Outcome = Result<End, Failure>;

/// The result of a command that had no usage or I/O error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Every check passed.
    Holds,
    /// At least one check failed.
    Fails,
    /// A signal stopped the command early.
    Interrupted,
}

/// A usage or I/O error, with an optional remedy.
#[derive(Debug)]
pub(crate) struct Failure {
    message: String,
    hint: Option<String>,
    usage: bool,
    /// The reader closed the pipe, as `head` does. The command then exits successfully.
    unheard: bool,
}

impl Failure {
    /// An error in the arguments or in a plan file. The exit code is 2.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, usage: true, unheard: false }
    }

    /// An error reading or writing a file or standard output. The exit code is 1.
    pub(crate) fn io(what: impl fmt::Display, error: &io::Error) -> Self {
        let unheard = error.kind() == io::ErrorKind::BrokenPipe;
        Self { message: format!("{what}: {error}"), hint: None, usage: false, unheard }
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub(crate) fn report(&self) -> ExitCode {
        if self.unheard {
            return ExitCode::SUCCESS;
        }
        let style = Style::for_stream(io::stderr().is_terminal());
        eprintln!("{} {}", style.bad("error:"), self.message);
        if let Some(hint) = &self.hint {
            eprintln!("{} {hint}", style.good("hint:"));
        }
        ExitCode::from(if self.usage { 2 } else { 1 })
    }
}
