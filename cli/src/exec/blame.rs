//! Decides whether exit status 126 or 127 is the fault of the worker or of one message.
//!
//! The shell uses these for a command that it cannot run, but a script can also do so because of its input. The worker is
//! at fault until there is evidence against the message: another message works, the missing program's name comes from the
//! message, or no other message fails and nothing points to the worker.
//!
//! While the worker is at fault, it pauses and is not ready; a limit on processes has the same effect. `consume`
//! releases the message, and with `--idle` or `--max` exits 1 if this lasts for the idle time, and at least 3 s.
//! `serve` leaves the request to another server. A request that is itself the cause gets its error after 3 s.

use std::collections::VecDeque;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The most messages that are remembered.
const REMEMBERED: usize = 1_024;
/// How often a message fails before it is blamed without another message as evidence.
const TRIES: u32 = 3;
/// How long that takes if the command has never worked, or has printed an error, which may be about the worker.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a request is passed on. Its caller waits, and it would be served before any other.
const REQUEST_PATIENCE: Duration = Duration::from_secs(3);

/// Who has caused a failure to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Worker,
    /// The message is treated as innocent for now, and blamed if it keeps failing alone.
    Undecided,
    Message,
}

/// One run of the command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run<'a> {
    /// A hash that identifies the message.
    pub(super) message: u64,
    pub(super) body: &'a [u8],
    pub(super) is_request: bool,
    pub(super) began: Instant,
}

#[derive(Debug)]
pub(super) struct Blame {
    script: String,
    suspects: VecDeque<Suspect>,
    has_worked: bool,
}

#[derive(Debug)]
struct Suspect {
    message: u64,
    since: Instant,
    failures: u32,
    /// A later message has worked.
    is_blamed: bool,
}

impl Blame {
    pub(super) fn new(script: String) -> Self {
        Self { script, suspects: VecDeque::new(), has_worked: false }
    }

    /// Records a command that did start. The messages that failed before it began are to blame.
    pub(super) fn on_started(&mut self, run: Run<'_>) {
        self.has_worked = true;
        self.suspects.retain(|suspect| suspect.message != run.message);
        self.suspects.iter_mut().for_each(|suspect| suspect.is_blamed |= suspect.since <= run.began);
    }

    pub(super) fn has_worked(&self) -> bool {
        self.has_worked
    }

    /// Asks the shell whether the script's first program is missing, for a script that redirects its errors.
    pub(super) fn is_program_missing(&self) -> bool {
        let is_literal = |name: &&str| name.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        self.program().filter(is_literal).is_some_and(|name| {
            let test = r#"case $0 in */*) [ -x "$0" ];; *) command -v -- "$0";; esac"#;
            let found = Command::new("sh").args(["-c", test, name]).stdin(Stdio::null()).output();
            !found.is_ok_and(|found| found.status.success())
        })
    }

    /// Judges exit status 126 or 127, with the last line of standard error.
    pub(super) fn judge(&mut self, run: Run<'_>, line: &str, now: Instant) -> Fault {
        // As in `sh: 1: ./job: not found`.
        match line.rsplit(": ").nth(1).filter(|name| !name.is_empty()) {
            Some(name) if Some(name) == self.program() => return Fault::Worker,
            Some(name) if !self.script.contains(name) && starts_a_line(run.body, name) => return Fault::Message,
            _ => {}
        }
        let at = self.suspects.iter().position(|suspect| suspect.message == run.message);
        let known = at.and_then(|at| self.suspects.remove(at));
        let mut suspect = known.unwrap_or(Suspect { message: run.message, since: now, failures: 0, is_blamed: false });
        suspect.failures = suspect.failures.saturating_add(1);
        let is_alone = self.suspects.iter().all(|other| other.is_blamed);
        let patience = match (line.is_empty(), self.has_worked) {
            _ if run.is_request => Some(REQUEST_PATIENCE),
            (true, true) => is_alone.then_some(Duration::ZERO),
            (false, false) => None,
            _ => is_alone.then_some(PATIENCE),
        };
        let fault = match patience {
            _ if suspect.is_blamed => Fault::Message,
            Some(patience) if suspect.failures >= TRIES && now - suspect.since >= patience => Fault::Message,
            Some(_) if is_alone => Fault::Undecided,
            _ => Fault::Worker,
        };
        self.suspects.push_front(suspect);
        self.suspects.truncate(REMEMBERED);
        fault
    }

    /// The program that the script runs first, whatever the message.
    fn program(&self) -> Option<&str> {
        let mut words = self.script.split(|c: char| c.is_whitespace() || ";|&".contains(c));
        words
            .find(|word| !word.is_empty() && *word != "exec" && !word.contains('='))
            .map(|word| word.trim_matches(['\'', '"']))
    }
}

fn starts_a_line(body: &[u8], word: &str) -> bool {
    let first_word = |line: &[u8]| line.trim_ascii().split(u8::is_ascii_whitespace).next() == Some(word.as_bytes());
    body.split(|byte| *byte == b'\n').any(first_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Worker(Blame, Instant);

    impl Worker {
        fn new(script: &str) -> Self {
            Self(Blame::new(script.into()), Instant::now())
        }

        /// Starts a run a second after the last.
        fn run<'a>(&mut self, body: &'a str) -> Run<'a> {
            self.1 += Duration::from_secs(1);
            Run { message: body.bytes().map(u64::from).sum(), body: body.as_bytes(), is_request: false, began: self.1 }
        }

        fn fail(&mut self, body: &str, line: &str) -> Fault {
            let run = self.run(body);
            self.0.judge(run, line, self.1)
        }

        fn work(&mut self, body: &str) {
            let run = self.run(body);
            self.0.on_started(run);
        }
    }

    #[test]
    fn a_missing_program_is_never_charged_to_a_message() {
        let mut worker = Worker::new("A=1 exec './job' --fast");
        for line in ["sh: 1: ./job: not found", "sh: line 1: ./job: Permission denied"].repeat(20) {
            assert_eq!(worker.fail("./job", line), Fault::Worker);
            worker.work("b");
        }
    }

    #[test]
    fn several_failing_messages_are_blamed_only_after_another_works() {
        for line in ["", "./job: 2: python3: not found"] {
            let mut worker = Worker::new("./job");
            worker.work("a");
            assert_eq!(worker.fail("b", line), Fault::Undecided);
            assert!(["c", "b"].repeat(20).iter().all(|body| worker.fail(body, line) == Fault::Worker));
            worker.work("c");
            assert_eq!([worker.fail("b", line), worker.fail("c", line)], [Fault::Message, Fault::Undecided]);
        }
    }

    #[test]
    fn a_message_that_fails_alone_is_blamed_unless_the_command_never_worked_and_says_why() {
        let tries = |line: &str, has_worked: bool| {
            let mut worker = Worker::new("./job");
            worker.0.has_worked = has_worked;
            (1..50).find(|_| worker.fail("a", line) == Fault::Message)
        };
        let line = "./job: 2: python3: not found";
        let all = [tries("", true), tries("", false), tries(line, true), tries(line, false)];
        assert_eq!(all, [Some(3), Some(11), Some(11), None]);
    }

    /// An ordered group gets the next message only after the first is dead-lettered.
    #[test]
    fn only_one_message_is_blamed_for_failing_alone_until_another_works() {
        let mut worker = Worker::new("./job");
        assert!((0..20).any(|_| worker.fail("a", "") == Fault::Message));
        assert!((0..20).all(|_| worker.fail("b", "") == Fault::Worker));
    }

    #[test]
    fn the_shell_finds_programs_builtins_and_keywords() {
        let is_missing = |script: &str| Blame::new(script.into()).is_program_missing();
        assert_eq!(["./nosuch 2>log", "A=1 exec nosuch", "./Cargo.toml"].map(is_missing), [true; 3]);
        assert_eq!(["/bin/sh", "cat", "read x", "if x; then y; fi", "$JOB", "(x)", ""].map(is_missing), [false; 7]);
    }

    #[test]
    fn a_message_that_names_the_missing_program_is_blamed_at_once() {
        assert_eq!(Worker::new("sh").fail("cd /\nnosuch -x", "sh: 2: nosuch: not found"), Fault::Message);
    }
}
