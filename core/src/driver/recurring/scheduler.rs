//! Claims and sends the ticks that [`Ticks`] chooses.
//!
//! The brokers store the last tick that was sent. A scheduler claims the next tick on all of them, so that one shared broker
//! is enough, sends its message, and then raises the last tick. The others keep checking until then, or until the claim
//! expires. Between ticks, the schedule's record [`Pair`] only gets a heartbeat, which all schedules of a client share.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::pin::pin;
use core::time::Duration;
use std::time::SystemTime;

use super::ticks::{Overlap, Step, Ticks};
use super::{Recurring, text};
use crate::diagnostic::Diagnostic;
use crate::driver::admin;
use crate::driver::client::{BrokerInfo, Client, Error, Stopped};
use crate::driver::controls::{numbers, word};
use crate::driver::message::{Completion, ControlRequest, Fault, Pair, Query, QueryKind, ToDriver};
use crate::driver::recurring::schedule::time_of;
use crate::driver::wakers::race;
use crate::key;
use crate::mutant::Mutant;
use crate::script::Lua;
use crate::session::WarningLimit;
use crate::topic::Message;
use crate::topic::run::Run;

const CLAIM: Duration = Duration::from_secs(10);
const CLAIM_RENEWAL: Duration = Duration::from_secs(3);
/// How often a scheduler shows that it runs, with a heartbeat or a write of its record.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The pause while another scheduler has the claim, and after a failure.
const POLL: Duration = Duration::from_millis(200);
/// How long a new scheduler leaves overdue ticks to a running one, which would send all of them.
const CATCH_UP_DELAY: Duration = Duration::from_millis(500);
/// How long the application may take to build a message. One that hangs would keep the claim from every other scheduler.
const BUILD_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause after it has failed to. The claim expires sooner, so that another scheduler can try.
const BUILD_PAUSE: Duration = Duration::from_secs(15);

/// Sends the ticks of `job` until `signal` completes.
pub(super) async fn drive<F>(
    job: &Recurring,
    signal: impl Future,
    mut build: impl FnMut(SystemTime) -> F,
) -> Result<(), Error>
where
    F: Future<Output = Result<Message, String>>,
{
    job.topic.spec()?;
    let mut signal = pin!(signal);
    let Some(scheduler) = unless(signal.as_mut(), Scheduler::start(job)).await else { return Ok(()) };
    let mut scheduler = scheduler?;
    loop {
        let Some(tick) = unless(signal.as_mut(), job.topic.client().polling(scheduler.next_due())).await else {
            return Ok(());
        };
        let (tick, mut pause) = (tick?, POLL);
        if scheduler.claim(tick).await? {
            match scheduler.build(tick, build(time_of(tick))).await? {
                Some(message) => scheduler.send(tick, message).await?,
                None => pause = scheduler.build_pause,
            }
        }
        if scheduler.ticks.last() < tick && unless(signal.as_mut(), scheduler.client().sleep(pause)).await.is_none() {
            return Ok(());
        }
    }
}

/// The output of `work`, or `None` if `signal` completes first.
async fn unless<T>(signal: impl Future, work: impl Future<Output = T>) -> Option<T> {
    race(signal, work).await.err()
}

/// One process's part in a schedule. Times are Unix milliseconds.
struct Scheduler<'a> {
    job: &'a Recurring,
    /// The schedule's name in the index.
    member: String,
    id: u64,
    ticks: Ticks<'a>,
    /// This scheduler has finished a tick that not all brokers know of.
    has_news: bool,
    /// The record pair, if the last write has left a current record there.
    current_on: Option<Pair>,
    /// The pause after the application has failed to build a message.
    build_pause: Duration,
    warnings: WarningLimit<60>,
    /// Makes the client degraded until a tick has been sent, or none is due.
    failure: Option<Arc<Diagnostic>>,
}

impl<'a> Scheduler<'a> {
    async fn start(job: &'a Recurring) -> Result<Self, Error> {
        let member = format!("{}:{}", job.topic.name(), job.name);
        let now = wall(job.topic.client()).await?;
        job.report_start(now);
        let ticks = Ticks::new(&job.schedule, job.catch_up, now);
        let warnings = WarningLimit::default();
        let mut scheduler = Self {
            job,
            member,
            id: 0,
            ticks,
            has_news: false,
            current_on: None,
            build_pause: POLL,
            warnings,
            failure: None,
        };
        // The pair may have changed while no scheduler ran.
        let (records, broker_ms) = loop {
            match admin::read_schedule(scheduler.client(), &scheduler.member, &job.schedule.identity()).await {
                Ok(found) => break found,
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(error) => scheduler.warn(&error).await?,
            }
            scheduler.client().sleep(POLL).await?;
        };
        scheduler.id = scheduler.brokers().await?.1;
        let past = scheduler.ticks.resume(&records, broker_ms);
        if let Some(tick) = past {
            let message = format!("{} has changed, and does not catch up on {}", job.title(), text(tick));
            scheduler.client().report(Diagnostic::info("schedule_changed", message));
        }
        if past.is_some() || scheduler.ticks.is_behind() {
            scheduler.client().sleep(CATCH_UP_DELAY).await?;
        }
        Ok(scheduler)
    }

    fn client(&self) -> &'a Client {
        self.job.topic.client()
    }

    /// All brokers, beginning with the record pair, and a random number.
    async fn brokers(&self) -> Result<(Pair, u64), Stopped> {
        let request = |ticket| ToDriver::Control(ControlRequest::Pair(self.member.as_str().into(), ticket).into());
        match self.client().inbox().push_with_ticket(request).await {
            Ok(Completion::Pair(pair)) => Ok(*pair),
            _ => Err(Stopped),
        }
    }

    /// Exchanges the last tick with the brokers, and claims `tick` unless it is 0. Returns the time and whether this scheduler
    /// has the claim, or `None` if they cannot decide.
    async fn write(&mut self, tick: u64) -> Result<Option<(u64, bool)>, Stopped> {
        let keys = [key::schedule(&self.member), key::SCHEDULES.into()];
        let (mut broker_ms, mut has_claim) = (None, tick > 0);
        let brokers = self.brokers().await?.0;
        self.current_on = Some(brokers.iter().copied().take(2).collect());
        for (rank, broker) in brokers.into_iter().enumerate() {
            if rank >= 2 && !has_claim && !self.has_news {
                break;
            }
            let (last, next, sent) =
                (self.ticks.last(), self.ticks.upcoming().unwrap_or(0), self.ticks.sent().unwrap_or(0));
            let [claim, record] = [CLAIM, admin::RECORD_LIFETIME].map(|time| time.as_millis() as u64);
            let args = [last, next, if has_claim { tick } else { 0 }, self.id, claim, record, sent].map(word);
            let args = args.into_iter().chain([self.job.schedule.identity().into()]);
            let call = Lua::Recur.call(&keys, [word(&self.member)].into_iter().chain(args));
            let request = |ticket| ToDriver::Control(ControlRequest::Script(broker, call, ticket).into());
            let Ok(Completion::Script(result)) = self.client().inbox().push_with_ticket(request).await else {
                return Err(Stopped);
            };
            match result.map(|reply| numbers(&reply)).as_deref() {
                Ok(&[last, now, claimed, sent]) => {
                    // The call has then stored an outdated next tick.
                    self.current_on.take_if(|_| last > self.ticks.last());
                    self.ticks.finish(last);
                    self.ticks.begin(sent);
                    broker_ms = broker_ms.max(Some(now));
                    has_claim &= claimed == 1;
                }
                // The other brokers decide alone.
                Err(Fault::Refused(refused)) => {
                    self.current_on = None;
                    self.warn(&Error::Op(crate::op::OpError::Refused(refused.clone()))).await?
                }
                _ => return Ok(None),
            }
        }
        self.has_news &= broker_ms.is_none();
        let wall = wall(self.client()).await?;
        Ok(broker_ms.map(|broker_ms| (wall.min(broker_ms), has_claim)))
    }

    /// Waits for the next tick to send, and keeps the record current meanwhile.
    async fn next_due(&mut self) -> Result<u64, Stopped> {
        loop {
            let ready = |fleet: &[BrokerInfo]| -> Vec<_> {
                fleet.iter().filter(|of| of.ready).map(|of| (of.id, of.leaving)).collect()
            };
            let before = ready(&self.client().fleet());
            let pause = match self.write(0).await?.map(|(now, _)| self.ticks.step(now)) {
                Some(Step::Claim(tick)) => return Ok(tick),
                Some(Step::Wait(time)) => {
                    self.failure = None;
                    time
                }
                Some(Step::Missed(ticks)) => {
                    let (title, first, last) = (self.job.title(), text(*ticks.start()), text(*ticks.end()));
                    let message = format!("{title} skips its missed ticks from {first} to {last}");
                    self.client().report(Diagnostic::warning("ticks_skipped", message).with_remedy(
                        "only the latest missed tick is sent, within the catch-up time; run more schedulers to miss none",
                    ));
                    continue;
                }
                None => POLL,
            };
            let changed = self.client().until(|fleet| ready(fleet) != before);
            unless(changed, self.rest(pause)).await.transpose()?;
        }
    }

    /// Waits until the record must be written again. By the slowest clock, the next tick is due after `pause`.
    async fn rest(&self, pause: Duration) -> Result<(), Stopped> {
        let client = self.client();
        let written = wall(client).await?;
        // After a failed write, the pause is short.
        let is_idle = self.ticks.idle_for(written, written).is_some_and(|left| left.min(pause) > HEARTBEAT);
        let Some(pair) = self.current_on.as_ref().filter(|_| is_idle) else {
            return client.poll_pause(HEARTBEAT, pause).await;
        };
        let subject = word(format!("{} {}", self.member, self.job.schedule.identity()));
        while let Some(left) = self.ticks.idle_for(written, wall(client).await?) {
            let query = |broker: &_| Query { broker: *broker, kind: QueryKind::Heartbeat, subject: subject.clone() };
            let heartbeat = client.shared_poll(HEARTBEAT, pair.iter().map(query).collect());
            // A frozen broker must not delay the tick.
            let Ok(answers) = race(heartbeat, client.poll_pause(2 * HEARTBEAT, left)).await else { break };
            if !answers?.is_some_and(|known| known.iter().all(Option::is_some)) {
                break;
            }
        }
        Ok(())
    }

    /// Claims a tick, and skips it if it must not overlap the previous one. Returns whether to send it now.
    async fn claim(&mut self, tick: u64) -> Result<bool, Stopped> {
        let job = self.job;
        if self.client().is_mutant(Mutant::TickUnclaimed) {
            return Ok(true);
        }
        let Some((now, true)) = self.write(tick).await? else { return Ok(false) };
        let Some(previous) = self.ticks.sent().filter(|_| !job.may_overlap) else { return Ok(true) };
        let admin = self.client().admin().allow_partial();
        let lookup = Box::pin(admin.job(job.topic.name(), job.message_id(previous), None));
        let found = self.keeping_claim(tick, lookup).await?;
        let (title, time, previous) = (job.title(), text(tick), text(previous));
        match self.ticks.overlap(tick, found.as_deref().ok(), now) {
            Overlap::Send => return Ok(true),
            Overlap::LookAgain => return Ok(false),
            Overlap::SendUnchecked => {
                let cause = found.as_ref().map_or_else(ToString::to_string, |_| "a broker is unavailable".into());
                let message = format!("{title} sends the tick {time}, although {previous} may be unfinished: {cause}");
                let remedy = "restore the broker; a concurrency limit of 1 keeps the runs apart meanwhile";
                self.client().report(Diagnostic::warning("overlap_unchecked", message).with_remedy(remedy));
                return Ok(true);
            }
            Overlap::Skip(status) => {
                let (state, group) = (status.state, status.group.escape_debug());
                let place =
                    if status.group.is_empty() { "for a first consumer".into() } else { format!("in group {group}") };
                let message = format!("{title} skips the tick {time}, because {previous} is {state} {place}");
                let remedy = "if this continues, check the group's consumers, or delete the group if it is unused";
                self.client().report(Diagnostic::warning("tick_overlaps", message).with_remedy(remedy));
            }
            Overlap::AlreadySent => {}
        }
        self.finish(tick).await.map(|()| false)
    }

    /// Awaits the application's message for a claimed tick. Returns `None` after it has reported a failure.
    async fn build(
        &mut self,
        tick: u64,
        message: impl Future<Output = Result<Message, String>>,
    ) -> Result<Option<Message>, Stopped> {
        let in_time = self.keeping_claim(tick, race(message, self.client().sleep(BUILD_TIMEOUT))).await?;
        let built = in_time.unwrap_or_else(|_| Err(format!("timeout after {BUILD_TIMEOUT:?}")));
        self.build_pause = if built.is_ok() { POLL } else { BUILD_PAUSE.min(self.build_pause * 2) };
        if let Err(why) = &built {
            self.warn(&format!("building the message for {} failed: {why}", text(tick))).await?;
        }
        Ok(built.ok())
    }

    /// Sends the message of a claimed tick and records it. If the send should be repeated, the tick stays due.
    async fn send(&mut self, tick: u64, message: Message) -> Result<(), Error> {
        let job = self.job;
        self.ticks.begin(tick);
        if !job.may_overlap {
            // If this process dies after the send, the next scheduler must know which message to look for.
            self.write(tick).await?;
        }
        let message = message.id(job.message_id(tick)).header("flota-tick", text(tick));
        match self.keeping_claim(tick, job.topic.clone().in_run(Run(tick * 1_000)).send(message)).await? {
            Ok(_) => Ok(self.finish(tick).await?),
            Err(error @ Error::Op(_)) => Ok(self.warn(&error).await?),
            Err(error) => Err(error),
        }
    }

    /// Awaits `work`, and renews the claim of `tick` meanwhile.
    async fn keeping_claim<T>(&mut self, tick: u64, work: impl Future<Output = T>) -> Result<T, Stopped> {
        let renew = Box::pin(async {
            loop {
                self.client().sleep(CLAIM_RENEWAL).await?;
                self.write(tick).await?;
            }
        });
        race(work, renew).await.or_else(|stopped| stopped)
    }

    /// Records that a tick was sent or skipped, at once, because the scheduler may be about to stop.
    async fn finish(&mut self, tick: u64) -> Result<(), Stopped> {
        self.ticks.finish(tick);
        (self.has_news, self.failure) = (true, None);
        if self.write(0).await?.is_none() {
            self.write(0).await?;
        }
        Ok(())
    }

    async fn warn(&mut self, error: &impl fmt::Display) -> Result<(), Stopped> {
        let now = self.client().now().await?.mono;
        let message = format!("cannot run {}: {error}", self.job.title());
        let failure = Diagnostic::warning("recur_failed", message).with_remedy("the scheduler keeps trying");
        if self.warnings.admit(now) {
            self.client().report(failure.clone());
        }
        let failure = Arc::new(failure);
        self.client().inbox().push(ToDriver::Degraded(Arc::downgrade(&failure))).map_err(|_| Stopped)?;
        self.failure = Some(failure);
        Ok(())
    }
}

async fn wall(client: &Client) -> Result<u64, Stopped> {
    Ok(client.now().await?.wall.0.max(0).unsigned_abs())
}
