//! Random sends, cancellations, replays, snoozes and restarts under chaos, against a [model](model) of the life cycle.

mod admission;
mod model;

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::app::admin::Letters;
use flota_core::driver::app::{
    Client, HandlerResult, Job, JobStatus, Limit, Message, MessageId, Reject, TrackedState, Worker,
};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep};

use self::model::{Event, Model, Script};
use super::super::{HOUR, SECOND, seeds};
use super::{Change, Shared, fleet, now_ms};

/// The steps of each user.
const STEPS: u32 = 14;
/// How long a reply can be in transit before its connection times out.
const IN_TRANSIT_MS: u64 = 6_000;
/// How long a producer can delay a report about its sends.
const REPORTED_WITHIN: Duration = Duration::from_secs(11);
/// How long the faults can keep every worker away.
const WORKER_BACK_S: u32 = 60;

/// The model of each job, by the first word of its labels.
type Models = Shared<BTreeMap<String, Model>>;

/// Selects the labels whose handlers ask if their worker has met a loss of scripts. The question changes the course of a seed.
type Asks = fn(&str) -> bool;

fn random_jobs(seed: u64) -> Apps {
    jobs(seed, |_| false)
}

fn with_flushes(seed: u64, asks: Asks) -> Apps {
    jobs(seed, asks).service("flusher", 1, super::flush_scripts)
}

fn jobs(seed: u64, asks: Asks) -> Apps {
    let models = Models::new();
    let seen = models.clone();
    let worker = move |client, env| worker(seed, asks, client, env, seen.clone());
    fleet(seed).chaos().service("worker", if seed.is_multiple_of(5) { 6 } else { 2 }, worker).test(
        async move |client, env| {
            let user = |name: &'static str| User::new(name, &client, &env, &models).act();
            let change = async {
                sleep(Duration::from_millis(env.random() % 15_000)).await;
                // The model expects every message to survive.
                if !Change::loses_messages(seed) {
                    Change::make(seed, &env).await;
                }
            };
            let (a, b, c, d, ()) =
                tokio::join!(biased; user("named-a"), user("named-b"), user("named-c"), user("plain"), change);
            env.settle().await;
            for user in [a?, b?, c?, d?] {
                user.check_ended().await?;
            }
            Ok(())
        },
    )
}

#[test]
fn the_status_is_true_and_a_cancellation_hits_only_its_runs() {
    check(seeds(), random_jobs).unwrap();
}

#[test]
fn the_status_is_true_while_servers_forget_their_scripts() {
    check(seeds(), |seed| with_flushes(seed, |_| true)).unwrap();
}

#[test]
fn a_replay_that_a_failover_undoes_does_not_stay_stalled() {
    random_jobs(58_100_107).run().unwrap();
}

/// A worker has exited, and its connection to a broker that it could not reach is still open.
#[test]
fn a_cancelled_name_is_unknown_only_until_a_tracking_worker_is_back() {
    random_jobs(17_995_803_300_996).run().unwrap();
}

/// The record and the acknowledgement arrive after the worker has exited.
#[test]
fn a_first_loss_of_scripts_can_cost_the_record_of_a_worker_that_exits() {
    with_flushes(17_995_803_300_412, |label| label == "plain-1 1.").run().unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn the_mutants_of_tracking_are_caught() {
    use flota_core::mutant::Mutant;
    super::assert_caught(Mutant::CancellationIgnored, random_jobs, "a cancelled run was started");
    super::assert_caught(Mutant::CancellationCoversName, random_jobs, "the status is not true");
    super::assert_caught(Mutant::EndUnrecorded, random_jobs, "the status is not true");
    super::assert_caught(Mutant::OldRecordKept, random_jobs, "the status is not true");
}

async fn worker(seed: u64, asks: Asks, client: Client, env: Env, models: Models) -> HandlerResult {
    // The third-last of these times is before any pause that has delayed the reply to a start check.
    let awake = Shared::<Vec<u64>>::new();
    let note_time = async {
        loop {
            awake.with(|times| times.push(now_ms(&env)));
            sleep(SECOND).await;
        }
    };
    let handle = async |job: Job| -> HandlerResult {
        let (label, is_replay) = (job.text()?.to_string(), job.field(b"dead-replay").is_some());
        let with = |action: &dyn Fn(&mut model::Run)| {
            models.with(|models| {
                let run = models.get_mut(label.split(' ').next().unwrap()).unwrap().run(&label, is_replay);
                let before = (run.script, run.has(Event::Start));
                action(run);
                before
            })
        };
        let checked_ms = awake.with(|times| times[times.len().saturating_sub(3)]) - IN_TRANSIT_MS;
        match with(&|run| run.start(checked_ms)) {
            (Script::Reject, _) => {
                with(&|run| run.note(Event::Reject));
                return Err(Reject::new(&label).into());
            }
            (Script::FailOnce, false) => return Err(label.into()),
            (Script::SnoozeOnce, false) => {
                job.snooze(12 * SECOND);
                return Ok(());
            }
            (Script::Slow, _) => sleep(3 * SECOND).await,
            _ => {}
        }
        if asks(&label) && client.inspect().await?.stats.noscript == 0 {
            with(&|run| run.note(Event::RecordByDigest));
        }
        with(&|run| run.note(Event::Succeed));
        Ok(job.set_result(label)?)
    };
    let group = client.topic("t").group("g").track(HOUR).concurrency(2).max_deliveries(50);
    let group = match seed % 9 {
        0 | 3 => group.limit(Limit::new("api").rate(0.5).per_key())?,
        6 => group.limit(Limit::new("db").concurrency_each(1).per_key())?,
        1 => group.fair_by_key(),
        // A deploy that turns fairness on or off.
        2 if env.random().is_multiple_of(2) => group.fair_by_key(),
        _ => group,
    };
    tokio::select! { biased;
        () = note_time => unreachable!(),
        result = Worker::new().with(group.run(&handle)).run_until(env.stopping()) => Ok(result?),
    }
}

/// Acts on one job at a time: always the same name, or else the last message that it has sent.
struct User<'a> {
    name: &'static str,
    client: &'a Client,
    env: &'a Env,
    models: &'a Models,
    /// The key of each job's model, and its id.
    jobs: Vec<(String, MessageId)>,
    sends: u32,
    has_expired_sends: Shared<bool>,
}

impl<'a> User<'a> {
    fn new(name: &'static str, client: &'a Client, env: &'a Env, models: &'a Models) -> Self {
        let (has_expired_sends, mut diagnostics) = (Shared::new(), client.diagnostics());
        let seen = has_expired_sends.clone();
        tokio::spawn(async move {
            while let Some(diagnostic) = diagnostics.next().await {
                seen.with(|has| *has |= diagnostic.code() == "sends_expired");
            }
        });
        Self { name, client, env, models, jobs: Vec::new(), sends: 0, has_expired_sends }
    }

    async fn act(mut self) -> HandlerResult<Self> {
        self.send().await?;
        for _ in 0..STEPS {
            let status = self.client.topic("t").group("g").status(self.id()).await.ok();
            if let Some(status) = &status {
                self.check(status).await;
            }
            let is_dead = status.is_some_and(|status| status.state == TrackedState::Dead && !status.is_partial);
            match self.env.random() % 12 {
                0..8 if is_dead => {
                    if !self.replay().await {
                        self.send().await?;
                    }
                }
                0..5 => self.send().await?,
                5..8 => self.cancel().await,
                8..11 => self.wait(self.pick(&[1, 5]) * SECOND).await?,
                _ if self.pick(&[true, false, false]) => self.env.kill("worker", 0, SECOND),
                _ => self.env.stop("worker", 1, SECOND),
            }
            sleep(Duration::from_millis(self.pick(&[0, 0, 20, 700, 4_000]))).await;
        }
        Ok(self)
    }

    async fn send(&mut self) -> HandlerResult {
        use Script::*;
        self.sends += 1;
        let key = if self.has_name() { self.name.into() } else { format!("{}-{}", self.name, self.sends) };
        let (label, script) =
            (format!("{key} {}.", self.sends), self.pick(&[Succeed, Slow, Reject, FailOnce, SnoozeOnce]));
        let (mut topic, mut message) = (self.client.topic("t"), Message::new(label.clone()));
        let (is_debounced, expires) =
            (self.pick(&[true, false, false, false]), self.pick(&[true, false, false, false]));
        if is_debounced {
            topic = topic.debounce(4 * SECOND);
            self.models
                .with(|all| self.jobs.iter().for_each(|(key, _)| all.get_mut(key).unwrap().note_all(Event::Replace)));
        }
        // A key decides the broker, and the runs of a name should be on several.
        message =
            message.key(if is_debounced { self.name.into() } else { self.pick(&["a", "b", "c", "d"]).to_string() });
        message = if self.has_name() { message.unique(self.name) } else { message };
        message = if expires { message.expires(10 * SECOND) } else { message };
        self.models.with(|models| {
            let run = models.entry(key.clone()).or_default().begin(
                &label,
                script,
                is_debounced.then(|| now_ms(self.env) + 3_900),
            );
            expires.then(|| run.note(Event::Expire));
        });
        match topic.send(message).await {
            Ok(stored) => self.jobs.push((key, stored.id)),
            // The message expired during an outage, and may or may not be stored.
            Err(_) if expires => Box::pin(self.send()).await?,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn cancel(&self) {
        self.model(|model| model.note_all(Event::Cancel));
        if self.client.admin().cancel_job("t", self.id(), self.pick(&[None, Some("g")])).await.is_ok() {
            self.model(|model| model.confirm_cancellation(now_ms(self.env)));
        }
    }

    /// Returns whether it is certain that a run began.
    async fn replay(&self) -> bool {
        let label = self.model(|model| model.latest().label.clone());
        self.model(|model| _ = model.begin(&label, Script::Slow, None));
        let replayed = self.client.admin().replay("t", Letters::all().reason(label)).await;
        let is_certain = replayed.is_ok_and(|swept| swept.done > 0);
        if !is_certain {
            self.model(Model::doubt_replay);
        }
        is_certain
    }

    async fn wait(&self, timeout: Duration) -> HandlerResult {
        let began = Instant::now();
        let (status, took) = (self.client.topic("t").group("g").wait(self.id(), timeout).await?, began.elapsed());
        let is_in_time = took.abs_diff(timeout) < SECOND / 100 || (took < timeout && status.state.is_final());
        assert!(is_in_time, "a wait of {timeout:?} took {took:?}: {status:?}");
        self.check(&status).await;
        Ok(())
    }

    async fn check(&self, status: &JobStatus) {
        if status.state == TrackedState::Dead {
            self.note_lost_replays().await;
        }
        let status = &self.once_a_worker_tracks(status).await;
        let is_true = status.is_partial || self.model(|model| model.is_true(status, now_ms(self.env)));
        self.require(is_true, status, "the status is not true").await;
    }

    /// Without a registered worker, the open connection of a lost one counts as a consumer that does not track. That
    /// consumer could have run a cancelled name again, so the name is unknown meanwhile.
    async fn once_a_worker_tracks(&self, status: &JobStatus) -> JobStatus {
        let mut status = status.clone();
        let is_cancelled_name = self.has_name()
            && self.model(|model| model.latest().has(Event::Cancel) && !model.lacks_expiring_run(&status));
        for _ in 0..WORKER_BACK_S {
            if !is_cancelled_name || status.state != TrackedState::Unknown || status.is_partial {
                break;
            }
            sleep(SECOND).await;
            status = self.client.topic("t").group("g").status(self.id()).await.unwrap_or(status);
        }
        status
    }

    /// A failover can erase a run that has expired before its resend. That is allowed only if the producer reports it.
    async fn require(&self, holds: bool, status: &JobStatus, failure: &str) {
        if !holds && !self.model(|model| model.may_lack_record(status)) {
            let (may_be_erased, model) = self.model(|model| (model.lacks_expiring_run(status), format!("{model:?}")));
            let is_reported = tokio::time::timeout(REPORTED_WITHIN, async {
                while !self.has_expired_sends.with(|has| *has) {
                    sleep(SECOND).await;
                }
            });
            assert!(may_be_erased && is_reported.await.is_ok(), "{failure}: {status:?} of {model}");
        }
    }

    /// A failover can undo a replay, like any last write. The job is then a dead letter again.
    async fn note_lost_replays(&self) {
        for letter in
            self.client.admin().dead_letters("t", Letters::ids([self.id().to_string()])).await.unwrap_or_default()
        {
            self.model(|model| model.run(std::str::from_utf8(&letter.body).unwrap(), true).note(Event::Reject));
        }
    }

    async fn check_ended(mut self) -> HandlerResult {
        self.jobs.dedup();
        while !self.jobs.is_empty() {
            self.note_lost_replays().await;
            let status = self.client.topic("t").group("g").wait(self.id(), 60 * SECOND).await?;
            self.require(status.state.is_final(), &status, "a job has not ended").await;
            self.check(&status).await;
            self.model(|model| model.check_ended());
            self.jobs.pop();
        }
        Ok(())
    }

    fn has_name(&self) -> bool {
        self.name != "plain"
    }

    fn id(&self) -> MessageId {
        self.jobs.last().unwrap().1
    }

    fn model<T>(&self, action: impl FnOnce(&mut Model) -> T) -> T {
        self.models.with(|models| action(models.get_mut(&self.jobs.last().unwrap().0).unwrap()))
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.env.random() as usize % choices.len()]
    }
}
