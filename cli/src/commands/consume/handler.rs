//! The handler of `flota consume`: the command of `--exec`, or the URL of `--post`.

use std::future::pending;
use std::time::Duration;

use flota_tokio::Job;

use crate::args::ConsumeArgs;
use crate::error::Failure;
use crate::exec::{Ending, Exec, Exit, Output};
use crate::post::Post;
use crate::verdict::Verdict;

pub(super) enum Handler {
    Exec(Box<Exec>, Statuses),
    Post(Box<Post>),
}

/// What the flags make of a command's exit status.
pub(super) struct Statuses {
    snooze: Option<u8>,
    snooze_for: Duration,
    reject: Option<u8>,
    is_ordered: bool,
}

/// The result of a handler, with the statuses that `--json` prints.
pub(super) struct Handled {
    pub(super) verdict: Verdict,
    pub(super) exit: Option<i32>,
    pub(super) status: Option<u16>,
}

impl Handler {
    /// `None` if messages are printed.
    pub(super) fn of(args: &ConsumeArgs, namespace: Option<&str>) -> Result<Option<Self>, Failure> {
        if let Some(url) = &args.post {
            return Ok(Some(Self::Post(Post::for_messages(url, args)?.into())));
        }
        let Some(script) = &args.exec else { return Ok(None) };
        let output = if args.json { Output::Stderr } else { Output::Stdout };
        let exec = Exec::new(script, args.handler_timeout, args.concurrency, output)?.in_namespace(namespace);
        let exec = if args.track.is_some() { exec.with_results() } else { exec };
        let exec = exec.with_key_file(args.fleet.connection.announce_key_file.as_deref());
        let &ConsumeArgs { snooze_exit: snooze, snooze_for, reject_exit: reject, .. } = args;
        Ok(Some(Self::Exec(exec.into(), Statuses { snooze, snooze_for, reject, is_ordered: args.order.is_some() })))
    }

    /// Handles one message. Cancelling stops the handler. An error stops the worker.
    pub(super) async fn run(&self, job: &Job, broker: &str) -> Result<Handled, Failure> {
        match self {
            Self::Exec(exec, statuses) => {
                // Boxed, because its buffers would make the task of every posted message large.
                let exit = Box::pin(exec.run(job, broker)).await?;
                Ok(Handled { exit: exit.code(), status: None, verdict: statuses.verdict(exit) })
            }
            Self::Post(post) => {
                let (verdict, status) = post.run(job, broker).await;
                Ok(Handled { verdict, exit: None, status })
            }
        }
    }

    /// Fails if no command could start for `patience`.
    pub(super) fn check_able(&self, patience: Duration) -> Result<(), Failure> {
        if let Self::Exec(exec, _) = self { exec.check_able(patience) } else { Ok(()) }
    }

    /// Fails if the end of `--idle` must not count as a success.
    pub(super) async fn check_at_end(&self) -> Result<(), Failure> {
        if let Self::Post(post) = self { post.check_reached().await } else { self.check_able(Duration::ZERO) }
    }

    /// Waits until the application of `--post` is down.
    pub(super) async fn until_down(&self) {
        if let Self::Post(post) = self { post.until_down().await } else { pending().await }
    }

    /// Waits until the application of `--post` is up. Fails after `patience`.
    pub(super) async fn until_up(&self, patience: Option<Duration>) -> Result<(), Failure> {
        if let Self::Post(post) = self { post.until_up(patience).await } else { Ok(()) }
    }
}

impl Statuses {
    fn verdict(&self, exit: Exit) -> Verdict {
        let has_code = |ending: &Ending, code: Option<u8>| code.is_some_and(|code| ending.code == Some(code.into()));
        match exit {
            Exit::Done => Verdict::Done,
            Exit::Failed(ending) | Exit::Interrupted(ending) if has_code(&ending, self.snooze) => {
                Verdict::Snooze(ending.duration().unwrap_or(self.snooze_for))
            }
            Exit::Failed(ending) | Exit::Interrupted(ending) if has_code(&ending, self.reject) => {
                Verdict::Reject(ending.reason)
            }
            Exit::Failed(ending) => Verdict::Retry(ending.reason),
            Exit::Unable(ending) => Verdict::Pause(ending.reason),
            Exit::Suspect(_) if self.is_ordered => Verdict::Release,
            // A released message would come back before any other could show that the command still works.
            Exit::Suspect(_) => Verdict::Requeue,
            Exit::Interrupted(_) => Verdict::Unfinished,
        }
    }
}
