//! Command results, and how failures are reported as text or JSON.

use std::fmt;
use std::io;
use std::process::ExitCode;

use flota_core::config::ConfigError;
use flota_core::driver::sockets::out_of_descriptors;
use flota_tokio::{ConnectError, Stopped};
use serde::Serialize;

use crate::output::{self, Style};
use crate::sink::STDERR;
use crate::terminal::escape;

/// The result of a command.
pub(crate) type Outcome = Result<End, Failure>;

/// How a command ended if it did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The command finished, or a long-running command received SIGTERM. The exit status is 0.
    Done,
    /// The command received SIGINT, or any signal before it had finished. The exit status is 130.
    Interrupted,
    /// The command finished, and has printed the errors that it found. The exit status is 1.
    FoundErrors,
}

impl End {
    pub(crate) fn code(self) -> ExitCode {
        match self {
            Self::Done => ExitCode::SUCCESS,
            Self::Interrupted => ExitCode::from(130),
            Self::FoundErrors => ExitCode::FAILURE,
        }
    }
}

/// A command failure: a message, optional details and an optional remedy.
#[derive(Debug)]
pub(crate) struct Failure {
    /// A stable identifier for programs. It does not change when the message is reworded.
    code: &'static str,
    message: String,
    details: Vec<String>,
    hint: Option<String>,
}

impl Failure {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), details: Vec::new(), hint: None }
    }

    /// An invalid command line or environment. The exit status is 2.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new("usage", message)
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.details.push(detail.into());
        self
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub(crate) fn remedy(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// The message and its details, without the hint.
    pub(crate) fn in_one_line(&self) -> String {
        self.details.iter().fold(self.message.clone(), |line, detail| format!("{line}; {detail}"))
    }

    /// An I/O error on a standard stream or a file.
    pub(crate) fn io(what: impl fmt::Display, error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::new(BROKEN_PIPE, "standard output was closed by its reader");
        }
        Self::of_system("io", what, error, None)
    }

    /// A thread could not be started.
    pub(crate) fn no_thread(what: &str) -> Self {
        Self::new("io", format!("{what}: the system refused another thread"))
            .hint("raise the limit on processes and threads (`ulimit -u`, or the container's pids limit)")
    }

    /// A failed system call. `hint` is for any cause other than a lack of file descriptors.
    pub(crate) fn of_system(
        code: &'static str,
        what: impl fmt::Display,
        error: &io::Error,
        hint: Option<&str>,
    ) -> Self {
        let shortage = out_of_descriptors(error);
        let (cause, hint) = match &shortage {
            Some(shortage) => (shortage.message().into(), shortage.remedy()),
            None => (error.to_string(), hint),
        };
        Self { hint: hint.map(String::from), ..Self::new(code, format!("{what}: {cause}")) }
    }

    /// Whether the reader of standard output has closed it.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.code == BROKEN_PIPE
    }

    /// Writes the failure to standard error and returns the exit code. A broken pipe is not reported and exits with 0,
    /// because the reader asked for no more output.
    pub(crate) fn report(&self, json: bool) -> ExitCode {
        if self.is_broken_pipe() {
            return ExitCode::SUCCESS;
        }
        let terminal = STDERR.is_terminal();
        let text = if json { shown(&self.json(), terminal) } else { self.human(terminal) };
        STDERR.log_final(text.into_bytes());
        ExitCode::from(if self.code == "usage" { 2 } else { 1 })
    }

    fn json(&self) -> String {
        #[derive(Serialize)]
        struct Object<'a> {
            error: Error<'a>,
        }
        #[derive(Serialize)]
        struct Error<'a> {
            code: &'a str,
            message: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            hint: Option<&'a str>,
        }
        let message = self.in_one_line();
        let object = Object { error: Error { code: self.code, message: &message, hint: self.hint.as_deref() } };
        output::to_json(&object)
    }

    fn human(&self, terminal: bool) -> String {
        let style = Style::for_stream(terminal);
        let mut text = format!("{} {}\n", style.bad("error:"), shown(&self.message, terminal));
        for detail in &self.details {
            text.push_str(&format!("  {}\n", shown(detail, terminal)));
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("{} {}\n", style.good("hint:"), shown(hint, terminal)));
        }
        text
    }
}

fn shown(text: &str, terminal: bool) -> String {
    if terminal { escape(text.as_bytes()) } else { text.into() }
}

const BROKEN_PIPE: &str = "broken_pipe";

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let file = |setting: &str| {
            let path = if error.value.is_empty() { String::new() } else { format!(" {}", error.value) };
            Self::usage(format!("cannot use the {setting}{path}: {}", error.must))
        };
        match error.field {
            "tls.ca_file" => file("CA file"),
            "tls.cert_file" => file("client certificate file"),
            "tls.key_file" => file("client key file"),
            "announce_key_file" => file("announcement key file"),
            "password_file" => {
                Self::new("io", format!("cannot read the password from {}: {}", error.value, error.must))
            }
            _ => Self::usage(error.to_string()),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Config(error) => error.into(),
            ConnectError::Bind(error) => Self::new("bind", error.to_string()),
            error @ ConnectError::Random(_) => Self::new("random", error.to_string()),
        }
    }
}

impl From<Stopped> for Failure {
    fn from(_: Stopped) -> Self {
        Self::new("internal", "the client's I/O task stopped unexpectedly")
            .hint("this is a bug in Flota; please report it with the output above")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_formats_as_text_lines_or_as_one_json_object() {
        let failure = Failure::new("no_broker", "nobody").detail("a").detail("b \"c\"").hint("look");
        assert_eq!(failure.human(false), "error: nobody\n  a\n  b \"c\"\nhint: look\n");
        let json = r#"{"error":{"code":"no_broker","message":"nobody; a; b \"c\"","hint":"look"}}"#;
        assert_eq!(failure.json(), format!("{json}\n"));
        assert_eq!(Failure::usage("x").json(), "{\"error\":{\"code\":\"usage\",\"message\":\"x\"}}\n");
    }
}
