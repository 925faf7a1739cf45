//! Consumers and schedulers, and the order in which all runners stop.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use flota_tokio::topic::TASK_HEADER;
use flota_tokio::{Error, ErrorKind, Job, Message, Pool, Stopper, Stopping, Verdict};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::diagnostics::warning;
use crate::events::Kind;
use crate::handlers::{BLOCKED, Offer, Outcome};
use crate::options::{Builder, Fields, consuming, sending};
use crate::shared::Shared;
use crate::{Bridge, Destination, Failure, Token};

/// How long a stop waits beyond the grace period, so that the messages of handlers that obey are released before it resolves.
const RESPONSE: Duration = Duration::from_millis(500);
/// The grace period of a runner without that option.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// A consumer's settings, with its grace period if the host has set one.
pub struct Group(pub(crate) flota_tokio::Group, pub(crate) Option<Duration>);

/// A recurring job, with the key and the headers of its messages.
pub struct Recurring(flota_tokio::Recurring, Message);

impl Group {
    /// The topic's name and the group's.
    pub(crate) fn names(&self) -> (String, String) {
        let (topic, group) = self.0.names();
        (topic.name().into(), group.into())
    }
}

impl Bridge {
    /// Describes a consumer of `topic`.
    pub fn group(&self, topic: &Destination, name: &str, options: &str, pool: Option<&Pool>) -> Result<Group, Failure> {
        let group = topic.topic()?.group(sending::name(name)?);
        Fields::read(self.shared.dialect, options, |fields| {
            let grace = fields.duration("grace")?;
            Ok(Group(consuming::group(fields, group, pool)?.set(grace, flota_tokio::Group::grace), grace))
        })
    }

    /// Creates handler slots that several groups share.
    pub fn pool(&self, options: &str) -> Result<Pool, Failure> {
        Fields::read(self.shared.dialect, options, consuming::pool)
    }

    /// Starts a consumer. The details of a job are `[id, key, headers, attempt, partition, fence, is last attempt, task]`.
    pub fn consume(&self, Group(group, grace): &Group) -> Result<Token, Failure> {
        let (shared, runner) = (Arc::clone(&self.shared), self.shared.token());
        let run = group.run_cooperative(move |job, stopping| handle(Arc::clone(&shared), runner, job, stopping, false));
        self.start(runner, Role::Consumer, *grace, run.stopper(), run)
    }

    /// Describes a recurring job of `topic`.
    pub fn recurring(&self, topic: &Destination, name: &str, options: &str) -> Result<Recurring, Failure> {
        Fields::read(self.shared.dialect, options, |fields| {
            let message = sending::labels(fields, Message::new(""))?;
            Ok(Recurring(sending::recurring(fields, topic.topic()?, name)?, message))
        })
    }

    /// Starts a scheduler, whose handler returns the body of each tick. The details are its Unix time in milliseconds.
    pub fn schedule(&self, Recurring(recurring, message): &Recurring) -> Result<Token, Failure> {
        let (shared, runner, message) = (Arc::clone(&self.shared), self.shared.token(), message.clone());
        let run = recurring.runner(move |tick| build(Arc::clone(&shared), runner, tick, message.clone()));
        self.start(runner, Role::Scheduler, None, run.stopper(), run)
    }

    /// Stops runners. Servers stop last, because the other handlers may call them.
    pub fn stop(&self, runners: Vec<Token>) -> Result<Token, Failure> {
        let others = self.shared.runners.stop(|runner, role| role != Role::Server && runners.contains(&runner));
        self.request(async move |shared| {
            others.await;
            shared.runners.stop(|runner, _| runners.contains(&runner)).await;
            Ok(())
        })
    }

    pub(crate) fn start(
        &self,
        token: Token,
        role: Role,
        grace: Option<Duration>,
        stopper: Stopper,
        run: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<Token, Failure> {
        self.shared
            .runners
            .0
            .send_modify(|all| _ = all.insert(token, Runner { role, grace, stopper, state: State::Running }));
        self.shared.process.on_runner_started();
        let registration = Registration(Arc::clone(&self.shared), token);
        self.request_as(token, async move {
            let shared = Arc::clone(&registration.0);
            let mut run = Box::pin(run);
            let result = tokio::select! {
                biased;
                result = &mut run => result,
                () = detached(&shared, token) => {
                    // The host may exit now. If it stays, its handlers keep their messages.
                    tokio::spawn(async move { drop((run.await, registration)) });
                    return Ok(());
                }
            };
            shared.flush_outcomes();
            match result {
                Err(error) if error.kind() == ErrorKind::Closed && shared.runners.was_told_to_stop(token) => Ok(()),
                result => result.map_err(|error| shared.failure(&error)),
            }
        })
    }
}

/// Completes when a stopping runner has only handlers that ignore the end of the grace period, or that are stuck.
async fn detached(shared: &Shared, runner: Token) {
    let overtime = async {
        shared.runners.reached(runner, State::Overtime).await;
        sleep(RESPONSE).await;
    };
    let stuck = async {
        shared.runners.reached(runner, State::Stopping).await;
        while !shared.handlers.are_all_stuck(runner, Instant::now()) {
            sleep(RESPONSE).await;
        }
    };
    tokio::select! { () = overtime => {}, () = stuck => {} }
    shared.runners.advance(runner, State::Detached);
}

pub(crate) async fn handle(shared: Arc<Shared>, runner: Token, job: Job, stopping: Stopping, is_task: bool) -> Verdict {
    let job = Arc::new(job);
    let fence = job.fence().map(|fence| (&*fence.scope.store, fence.token.to_string()));
    let key = job.key().map(String::from_utf8_lossy);
    let (headers, is_last) = (text_headers(job.headers()), job.is_last_attempt());
    let task = is_task.then(|| job.header_str(TASK_HEADER).unwrap_or_default());
    let details = (job.id(), key, headers, job.attempt(), job.partition(), fence, is_last, task);
    let outcome =
        Offer::new(&shared, runner, Some(Arc::clone(&job)), details, job.body()).outcome(Some(stopping)).await;
    let job = Arc::into_inner(job).expect("the offer has ended");
    match &outcome {
        Outcome::Done(result) if !result.is_empty() => {
            // The work is done, so a dead letter would invite an operator to repeat it.
            if let Err(error) = job.set_result(result.clone()) {
                let message = format!("the job {:?} of {} is done, but {error}", job.id(), job.topic());
                shared.events.push(Kind::Log, Token(0), warning("result_not_stored", &message), b"");
            }
        }
        Outcome::Unreadable(why) if is_task => return Box::pin(job.unreadable(why.clone())).await,
        Outcome::Snooze(after) => drop(job.snooze(*after)),
        Outcome::Blocked => drop(job.release_and_pause(BLOCKED)),
        _ => {}
    }
    outcome.verdict()
}

pub(crate) fn text_headers<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Vec<(&'a str, Cow<'a, str>)> {
    headers.map(|(name, value)| (name, String::from_utf8_lossy(value))).collect()
}

async fn build(shared: Arc<Shared>, runner: Token, tick: SystemTime, message: Message) -> Result<Message, String> {
    let tick_ms = tick.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    match Offer::new(&shared, runner, None, tick_ms, b"").outcome(None).await {
        Outcome::Done(body) => Ok(Message { body, ..message }),
        Outcome::Retry(reason, _) | Outcome::Reject(reason) => Err(reason),
        _ => Err("the client is closing".into()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Consumer,
    Scheduler,
    Server,
}

/// The runners that have not ended.
#[derive(Default)]
pub(crate) struct Runners(watch::Sender<HashMap<Token, Runner>>);

struct Runner {
    role: Role,
    grace: Option<Duration>,
    stopper: Stopper,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Running,
    /// The client is closing, and ends the runner in its own order.
    Closing,
    Stopping,
    /// The grace period is over, and handlers are still running.
    Overtime,
    /// For the host, the runner has ended.
    Detached,
}

/// Removes a runner when its task ends, even by a panic.
struct Registration(Arc<Shared>, Token);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.runners.0.send_modify(|all| _ = all.remove(&self.1));
    }
}

impl Runners {
    /// Tells the chosen runners to stop at once. The future does not wait for handlers that ignore the end of the grace period.
    pub(crate) fn stop(&self, is_chosen: impl Fn(Token, Role) -> bool) -> BoxFuture<'static, ()> {
        self.stop_until(is_chosen, |runner| runner.state == State::Detached)
    }

    /// Like [`stop`](Self::stop), but waits for those handlers too, up to their timeouts.
    pub(crate) fn end(&self, is_chosen: impl Fn(Token, Role) -> bool) -> BoxFuture<'static, ()> {
        self.stop_until(is_chosen, |_| false)
    }

    fn stop_until(
        &self,
        is_chosen: impl Fn(Token, Role) -> bool,
        is_over: fn(&Runner) -> bool,
    ) -> BoxFuture<'static, ()> {
        let mut chosen = Vec::new();
        self.0.send_modify(|all| {
            for (token, runner) in all.iter_mut().filter(|(token, runner)| is_chosen(**token, runner.role)) {
                runner.state = runner.state.max(State::Stopping);
                runner.stopper.stop();
                chosen.push(*token);
            }
        });
        let mut changes = self.0.subscribe();
        Box::pin(async move {
            drop(changes.wait_for(|all| chosen.iter().all(|token| all.get(token).is_none_or(is_over))).await)
        })
    }

    /// Returns `false` for a scheduler, which cannot pass on the tick that it has claimed.
    pub(crate) fn set_suspended(&self, runner: Token, is_suspended: bool) -> bool {
        let all = self.0.borrow();
        let Some(runner) = all.get(&runner).filter(|runner| runner.role != Role::Scheduler) else { return false };
        runner.stopper.set_suspended(is_suspended);
        true
    }

    pub(crate) fn on_overtime(&self, runner: Token) {
        self.advance(runner, State::Overtime);
    }

    async fn reached(&self, runner: Token, state: State) {
        drop(self.0.subscribe().wait_for(|all| all.get(&runner).is_some_and(|it| it.state >= state)).await);
    }

    fn advance(&self, runner: Token, state: State) {
        self.0.send_modify(|all| {
            if let Some(runner) = all.get_mut(&runner) {
                runner.state = runner.state.max(state);
            }
        });
    }

    /// At least the default.
    pub(crate) fn longest_grace(&self) -> Duration {
        self.0.borrow().values().filter_map(|runner| runner.grace).fold(DEFAULT_GRACE, Duration::max)
    }

    pub(crate) fn is_any_running(&self) -> bool {
        self.0.borrow().values().any(|runner| runner.state == State::Running)
    }

    pub(crate) fn on_close(&self) {
        let close = |runner: &mut Runner| runner.state = State::Closing;
        self.0.send_modify(|all| all.values_mut().filter(|runner| runner.state == State::Running).for_each(close));
    }

    /// Whether a handler of this runner may still begin. A scheduler finishes the tick that it has claimed.
    pub(crate) fn takes_work(&self, runner: Token) -> bool {
        self.0.borrow().get(&runner).is_some_and(|runner| {
            matches!(
                (runner.role, runner.state),
                (_, State::Running) | (Role::Scheduler, _) | (Role::Server, State::Closing)
            )
        })
    }

    pub(crate) fn is_running_scheduler(&self, runner: Token) -> bool {
        self.0.borrow().get(&runner).is_some_and(|it| it.role == Role::Scheduler && it.state == State::Running)
    }

    fn was_told_to_stop(&self, runner: Token) -> bool {
        self.0.borrow().get(&runner).is_some_and(|runner| runner.state != State::Running)
    }
}
