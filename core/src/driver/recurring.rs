//! Recurring jobs: any number of schedulers send each tick once, without a leader.

#![allow(clippy::disallowed_types, reason = "applications get the time of a tick; no clock is read")]

mod schedule;
mod scheduler;
mod ticks;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::future::{pending, ready};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::time::SystemTime;

pub use self::schedule::Schedule;
use self::schedule::time_of;
use self::scheduler::drive;
use super::InvalidSetting;
use crate::diagnostic::Diagnostic;
use crate::driver::client::Error;
use crate::driver::client::verdict::describe;
use crate::driver::{Stopper, Stopping, Topic};
use crate::name::{MessageId, is_name};
use crate::topic::{BadName, Message};

/// A job that is sent at every tick of a [`Schedule`]. Created by [`Topic::recur`].
///
/// ```
/// # use std::time::Duration;
/// # use flota_core::driver::{Client, Schedule};
/// # async fn shutdown_signal() {}
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let hourly = Schedule::every(Duration::from_secs(3600))?;
/// client.topic("reports").recur("hourly", hourly)?.run_until(shutdown_signal(), |_tick| "build").await?;
/// # Ok(())
/// # }
/// ```
///
/// Run it in any number of processes. They send each tick once, also while one broker joins, fails or is drained. A tick is
/// sent twice if its scheduler dies between the send and its record, if the send is repeated after a lost reply, or if
/// schedulers share no broker. The copies have the same id, so [`dedupe`](crate::driver::Group::dedupe) skips them.
///
/// A tick is due once this host's clock and that of a broker have reached it. If its scheduler dies before the send, it is
/// 10 s late. A schedule that has no record on any broker starts from the present, and so does one whose expression, zone or
/// period has changed. Records expire about 30 days after the last scheduler stops.
///
/// # Cost
///
/// Between ticks, all recurring jobs of a client share one heartbeat every 5 s, from which `flota doctor` learns that
/// they run. It takes four Redis commands on a broker for up to 512 recurring jobs. A scheduler writes its own record
/// only at a tick, once an hour, when the fleet changes, and when a heartbeat fails or finds that a broker has lost the
/// record.
#[derive(Clone, Debug)]
#[must_use = "a recurring job sends nothing until you await `run`, `run_until` or `runner`"]
pub struct Recurring {
    topic: Topic,
    name: String,
    schedule: Schedule,
    catch_up: Duration,
    may_overlap: bool,
}

impl Topic {
    /// Returns a job that sends a message to this topic at every tick of `schedule`. All processes that use one `name` on
    /// this topic share the work.
    ///
    /// # Errors
    ///
    /// If `name` does not follow the rules for topic names.
    pub fn recur(&self, name: &str, schedule: Schedule) -> Result<Recurring, InvalidSetting> {
        if !is_name(name) {
            return Err(InvalidSetting(format!("invalid schedule: {}", BadName(name.into()))));
        }
        Ok(Recurring {
            topic: self.clone(),
            name: name.into(),
            schedule,
            catch_up: Duration::from_secs(3_600),
            may_overlap: true,
        })
    }
}

impl Recurring {
    /// Sets how old a missed tick may be to still be sent. Default: 1 hour.
    ///
    /// A tick is missed if no scheduler ran at its time, or none could send it within 30 s. Only the latest missed tick is
    /// sent, and the warning `ticks_skipped` reports the others.
    pub fn catch_up(self, age: Duration) -> Self {
        Self { catch_up: age, ..self }
    }

    /// Skips a tick while the last sent one waits or runs in any group, with the warning `tick_overlaps`. A skipped tick is not
    /// sent later. Set this in every process that runs the schedule. By default, every tick is sent.
    ///
    /// A retry that waits for its delay counts only if the group [tracks](crate::driver::Group::track) its jobs. If the last
    /// tick's state cannot be read, as while a broker is unavailable, the next waits for up to 10 s. It is then sent with the
    /// warning `overlap_unchecked`.
    pub fn no_overlap(self) -> Self {
        Self { may_overlap: false, ..self }
    }

    /// Sends `message(tick)` at every tick, until the client is closed. Prefer [`run_until`](Self::run_until), because dropping
    /// this future during a tick can delay or repeat that tick. To spawn the job, use [`runner`](Self::runner).
    ///
    /// The message gets the header `flota-tick` with the tick's time, such as `2027-03-01T02:00:00Z`, and the id of
    /// [`unique("NAME@TICK")`](Message::unique). A send that fails is reported as `recur_failed` and repeated.
    ///
    /// # Errors
    ///
    /// If the topic's name or a message is invalid, or the client is closed.
    pub async fn run<M: Into<Message>>(&self, message: impl FnMut(SystemTime) -> M) -> Result<(), Error> {
        self.run_until(pending::<()>(), message).await
    }

    /// Like [`run`](Self::run), but returns `Ok` when `signal` completes, after it has finished a tick that it is sending.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn run_until<M: Into<Message>>(
        &self,
        signal: impl Future,
        mut message: impl FnMut(SystemTime) -> M,
    ) -> Result<(), Error> {
        drive(self, signal, move |tick| ready(Ok(message(tick).into()))).await
    }

    /// Like [`run`](Self::run), but `message` can await and fail, and the returned future can be spawned or given to a
    /// [`Worker`](crate::driver::Worker).
    ///
    /// If `message` fails or takes more than 30 s, that is reported as `recur_failed`. It is called again for the same tick, after
    /// pauses that grow to 15 s, until the tick is skipped as [missed](Self::catch_up). Later ticks wait meanwhile, so leave
    /// the job's work to its handler.
    ///
    /// ```
    /// # use flota_core::driver::Recurring;
    /// # mod tokio { pub fn spawn<F: Future + Send + 'static>(_: F) {} }
    /// # async fn open_accounts() -> std::io::Result<String> { Ok(String::new()) }
    /// # fn example(nightly: Recurring) {
    /// tokio::spawn(nightly.runner(async |_tick| open_accounts().await));
    /// # }
    /// ```
    pub fn runner<'a, F, M, E>(&self, mut message: impl FnMut(SystemTime) -> F + Send + 'a) -> RecurringRun<'a>
    where
        F: Future<Output = Result<M, E>> + Send + 'a,
        M: Into<Message>,
        E: fmt::Display + 'static,
    {
        let (job, (stopper, stopping)) = (self.clone(), Stopping::pair());
        let build = move |tick| {
            let built = message(tick);
            async { built.await.map(Into::into).map_err(|error| describe(&error)) }
        };
        RecurringRun { run: Box::pin(async move { drive(&job, stopping, build).await }), stopper }
    }

    /// Reports how the schedule is understood, so that a mistake shows before its first tick.
    fn report_start(&self, now: u64) {
        let (client, title) = (self.topic.client(), self.title());
        for ambiguity in self.schedule.ambiguities() {
            let message = format!("{title} {}", ambiguity.meaning);
            client.report(Diagnostic::warning("schedule_ambiguous", message).with_remedy(ambiguity.remedy));
        }
        let ticks = core::iter::successors(self.schedule.next_ms(now), |tick| self.schedule.next_ms(*tick));
        let ticks = ticks.take(3).map(text).collect::<Vec<_>>().join(", then ");
        client.report(Diagnostic::info("schedule_started", format!("the next tick of {title} is at {ticks}")));
    }

    fn message_id(&self, tick: u64) -> MessageId {
        MessageId::of(format!("{}@{}", self.name, text(tick)).as_bytes())
    }

    fn title(&self) -> String {
        format!("the schedule {} of {}", self.name, self.topic.name())
    }
}

/// A future that sends the ticks of a recurring job until it is stopped. Created by [`Recurring::runner`].
///
/// # Errors
///
/// As for [`Recurring::run`].
#[must_use = "a runner does nothing unless you await or spawn it"]
pub struct RecurringRun<'a> {
    run: Pin<Box<dyn Future<Output = Result<(), Error>> + Send + 'a>>,
    stopper: Stopper,
}

impl RecurringRun<'_> {
    /// Returns a handle that stops this runner, once it has finished a tick that it is sending.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }
}

impl Future for RecurringRun<'_> {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.run.as_mut().poll(cx)
    }
}

impl fmt::Debug for RecurringRun<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecurringRun").finish_non_exhaustive()
    }
}

/// A tick in RFC 3339, with milliseconds only if it has any.
fn text(tick: u64) -> String {
    let format =
        if tick.is_multiple_of(1_000) { humantime::format_rfc3339_seconds } else { humantime::format_rfc3339_millis };
    format(time_of(tick)).to_string()
}
