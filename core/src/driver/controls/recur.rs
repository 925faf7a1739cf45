//! Recurring jobs: any number of schedulers send each tick once, without a leader.
//!
//! The schedule's [record pair](super::pair) stores the last tick that was sent. A scheduler claims the next tick on both
//! brokers, sends its message, and then raises the last tick. The others keep checking until then, or until the claim expires.

#![allow(clippy::disallowed_types, reason = "applications get the time of a tick; no clock is read")]

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::future::{pending, poll_fn};
use core::pin::{Pin, pin};
use core::task::Poll;
use core::time::Duration;
use std::time::SystemTime;

use super::gates::Request;
use super::pair::Pair;
use super::schedule::time_of;
use super::script::{Fault, Lua, numbers, word};
use super::{InvalidSetting, Schedule};
use crate::diagnostic::Diagnostic;
use crate::driver::client::{BrokerInfo, Client, Error, Stopped};
use crate::driver::message::{self, Completion};
use crate::driver::{Topic, admin};
use crate::key;
use crate::name::is_name;
use crate::topic::{BadName, Message};

static RECUR: Lua = Lua::new(include_str!("scripts/recur.lua"));

const CLAIM: Duration = Duration::from_secs(10);
const CLAIM_RENEWAL: Duration = Duration::from_secs(3);
/// How long a record outlives its last scheduler.
const RECORD: Duration = Duration::from_secs(30 * 86_400);
/// The longest time between two writes of the record, which show that a scheduler runs.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The pause while another scheduler has the claim, and after a failure.
const POLL: Duration = Duration::from_millis(200);
/// How long a new scheduler leaves overdue ticks to a running one, which would send all of them.
const CATCH_UP_DELAY: Duration = Duration::from_millis(500);
/// A running scheduler sends every tick that is at most this late. It covers an expired claim and a failover.
const LATE_MS: u64 = 30_000;
/// The shortest time between two warnings about failures.
const WARNING_PAUSE_MS: u64 = 60_000;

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
/// 10 s late. A schedule that has no record on any broker starts from the present. Records expire 30 days after the last
/// scheduler stops.
#[derive(Clone, Debug)]
#[must_use = "a recurring job sends nothing until you await `run` or `run_until`"]
pub struct Recurring {
    topic: Topic,
    name: String,
    schedule: Schedule,
    catch_up: Duration,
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
        Ok(Recurring { topic: self.clone(), name: name.into(), schedule, catch_up: Duration::from_secs(3_600) })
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

    /// Sends `message(tick)` at every tick, until the client is closed. Prefer [`run_until`](Self::run_until), because dropping
    /// this future during a tick can delay or repeat that tick.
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
        self.topic.spec()?;
        let mut signal = pin!(signal);
        let Some(scheduler) = unless(signal.as_mut(), Scheduler::start(self)).await else { return Ok(()) };
        let mut scheduler = scheduler?;
        loop {
            let Some(tick) = unless(signal.as_mut(), self.topic.client().polling(scheduler.next_due())).await else {
                return Ok(());
            };
            let tick = tick?;
            let has_claim = scheduler.write(tick).await?.is_some_and(|(_, has_claim)| has_claim);
            let is_sent = has_claim && {
                let message = message(time_of(tick)).into();
                scheduler.send(tick, message).await?
            };
            if !is_sent && unless(signal.as_mut(), scheduler.client().sleep(POLL)).await.is_none() {
                return Ok(());
            }
        }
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

    fn title(&self) -> String {
        format!("the schedule {} of {}", self.name, self.topic.name())
    }
}

/// The output of `work`, or `None` if `signal` completes first.
async fn unless<T>(mut signal: Pin<&mut impl Future>, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| if signal.as_mut().poll(cx).is_ready() { Poll::Ready(None) } else { work.as_mut().poll(cx).map(Some) })
        .await
}

/// One process's part in a schedule. Times are Unix milliseconds.
struct Scheduler<'a> {
    job: &'a Recurring,
    /// The schedule's name in the index.
    member: String,
    id: u64,
    started: u64,
    /// The last tick that is known to be sent or skipped.
    last: u64,
    next_warning: u64,
}

impl<'a> Scheduler<'a> {
    async fn start(job: &'a Recurring) -> Result<Self, Error> {
        let member = format!("{}:{}", job.topic.name(), job.name);
        let mut scheduler = Self { job, member, id: 0, started: 0, last: 0, next_warning: 0 };
        scheduler.started = scheduler.wall().await?;
        job.report_start(scheduler.started);
        // The pair may have changed while no scheduler ran.
        let [last, claimed, broker_ms] = loop {
            match admin::read_schedule(scheduler.client(), &key::schedule(&scheduler.member)).await {
                Ok(found) => break found,
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(error) => scheduler.warn(&error).await?,
            }
            scheduler.client().sleep(POLL).await?;
        };
        scheduler.id = scheduler.pair().await?.1;
        // A wrong clock of this host must not put the last tick into the future.
        scheduler.last = last.unwrap_or(scheduler.started.min(broker_ms.unwrap_or(u64::MAX)));
        if claimed > Some(scheduler.last) {
            // This may be the restart of a scheduler that died during a tick, which is no outage.
            scheduler.started = scheduler.last;
        } else if job.schedule.next_ms(scheduler.last).is_some_and(|next| next <= scheduler.started) {
            scheduler.client().sleep(CATCH_UP_DELAY).await?;
        }
        Ok(scheduler)
    }

    fn client(&self) -> &'a Client {
        self.job.topic.client()
    }

    async fn wall(&self) -> Result<u64, Stopped> {
        Ok(self.client().now().await?.wall.0.max(0).unsigned_abs())
    }

    /// The record pair, and a random number.
    async fn pair(&self) -> Result<(Pair, u64), Stopped> {
        let request = |ticket| message::Message::Control(Request::Pair(self.member.as_str().into(), ticket).into());
        match self.client().inbox().push_with_ticket(request).await {
            Ok(Completion::Pair(pair)) => Ok(*pair),
            _ => Err(Stopped),
        }
    }

    /// Exchanges the last tick with the pair, and claims `tick` unless it is 0. Returns the time and whether this scheduler
    /// has the claim, or `None` if the pair cannot decide.
    async fn write(&mut self, tick: u64) -> Result<Option<(u64, bool)>, Stopped> {
        let keys = [key::schedule(&self.member), key::SCHEDULES.into()];
        let (mut broker_ms, mut has_claim) = (None, tick > 0);
        for broker in self.pair().await?.0 {
            let next = self.job.schedule.next_ms(self.last).unwrap_or(0);
            let [claim, record] = [CLAIM, RECORD].map(|time| time.as_millis() as u64);
            let args = [self.last, next, if has_claim { tick } else { 0 }, self.id, claim, record].map(word);
            let call = RECUR.call(&keys, [word(&self.member)].into_iter().chain(args));
            let request = |ticket| message::Message::Control(Request::Script(broker, call, ticket).into());
            let Ok(Completion::Script(result)) = self.client().inbox().push_with_ticket(request).await else {
                return Err(Stopped);
            };
            match result.map(|reply| numbers(&reply)).as_deref() {
                Ok(&[last, now, claimed]) => {
                    (self.last, broker_ms) = (self.last.max(last), broker_ms.max(Some(now)));
                    has_claim &= claimed == 1;
                }
                // The other broker decides alone.
                Err(Fault::Refused(refused)) => {
                    self.warn(&Error::Op(crate::op::OpError::Refused(refused.clone()))).await?
                }
                _ => return Ok(None),
            }
        }
        let wall = self.wall().await?;
        Ok(broker_ms.map(|broker_ms| (wall.min(broker_ms), has_claim)))
    }

    /// Waits for the next tick to send, and keeps the record current meanwhile.
    async fn next_due(&mut self) -> Result<u64, Stopped> {
        loop {
            let ready = |fleet: &[BrokerInfo]| fleet.iter().filter(|of| of.ready).map(|of| of.id).collect::<Pair>();
            let before = ready(&self.client().fleet());
            let pause = match self.write(0).await? {
                Some((now, _)) => match self.job.schedule.next_ms(self.last).unwrap_or(u64::MAX) {
                    next if next > now => Duration::from_millis(next - now),
                    next => match self.skip_missed(next, now) {
                        Some(tick) => return Ok(tick),
                        None => continue,
                    },
                },
                None => POLL,
            };
            let changed = pin!(self.client().until(|fleet| ready(fleet) != before));
            unless(changed, self.client().poll_pause(HEARTBEAT, pause)).await.transpose()?;
        }
    }

    /// Returns the tick to send, given that `next` is due, or `None` if all missed ticks are too old.
    fn skip_missed(&mut self, next: u64, now: u64) -> Option<u64> {
        let missed_until = self.started.min(now).max(now.saturating_sub(LATE_MS));
        let Some(latest) = self.job.schedule.last_ms(self.last, missed_until) else { return Some(next) };
        let is_recent = u128::from(now - latest) <= self.job.catch_up.as_millis();
        if !is_recent || latest > next {
            self.last = if is_recent { self.job.schedule.last_ms(self.last, latest - 1)? } else { latest };
            let (name, topic, first, last) = (&self.job.name, self.job.topic.name(), text(next), text(self.last));
            let message = format!("the schedule {name} of {topic} skips its missed ticks from {first} to {last}");
            self.client().report(Diagnostic::warning("ticks_skipped", message).with_remedy(
                "only the latest missed tick is sent, within the catch-up time; run more schedulers to miss none",
            ));
        }
        is_recent.then_some(latest)
    }

    /// Sends the message of a claimed tick and records it. Returns `false` if the send should be repeated.
    async fn send(&mut self, tick: u64, message: Message) -> Result<bool, Error> {
        let (job, time) = (self.job, text(tick));
        let message = message.unique(format!("{}@{time}", job.name)).header("flota-tick", time);
        let mut send = pin!(job.topic.send(message));
        let renew = async {
            loop {
                self.client().sleep(CLAIM_RENEWAL).await?;
                self.write(tick).await?;
            }
        };
        let mut renew = alloc::boxed::Box::pin(renew);
        let result = poll_fn(|cx| match send.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(result),
            Poll::Pending => renew.as_mut().poll(cx).map(|stopped: Result<_, Stopped>| Ok(stopped?)),
        });
        let result = result.await;
        drop(renew);
        match result {
            Ok(_) => self.last = self.last.max(tick),
            Err(error @ Error::Op(_)) => return Ok(self.warn(&error).await.map(|()| false)?),
            Err(error) => return Err(error),
        }
        // A scheduler that stops now must not leave the tick unrecorded.
        if self.write(0).await?.is_none() {
            self.write(0).await?;
        }
        Ok(true)
    }

    async fn warn(&mut self, error: &Error) -> Result<(), Stopped> {
        let now = self.wall().await?;
        if self.next_warning <= now {
            self.next_warning = now + WARNING_PAUSE_MS;
            let message = format!("cannot run the schedule {} of {}: {error}", self.job.name, self.job.topic.name());
            self.client()
                .report(Diagnostic::warning("recur_failed", message).with_remedy("the scheduler keeps trying"));
        }
        Ok(())
    }
}

/// A tick in RFC 3339, with milliseconds only if it has any.
fn text(tick: u64) -> String {
    let format =
        if tick.is_multiple_of(1_000) { humantime::format_rfc3339_seconds } else { humantime::format_rfc3339_millis };
    format(time_of(tick)).to_string()
}
