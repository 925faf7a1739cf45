//! The application's worker, and the ledger of what its handlers have done.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use flota_core::driver::JobOutcome;
use flota_core::driver::app::{Client, Group, HandlerResult, Job, MessageId, Order, Topic, Verdict, Worker};
use flota_sim::apps::Env;
use tokio::time::sleep;

use super::plan::{Fate, Plan, Queue, SET};
use super::{HOUR, SECOND, tasks};

const GRACE_MS: u64 = 1_000;

/// Survives the crashes of the workers.
#[derive(Clone)]
pub(super) struct Ledger {
    jobs: Arc<Mutex<Vec<History>>>,
    outcomes: Arc<Mutex<Vec<JobOutcome>>>,
    began: Arc<OnceLock<Duration>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The first send.
    pub(super) sent_ms: Option<u64>,
    /// The id of a task that a broker has stored.
    pub(super) id: Option<MessageId>,
    pub(super) runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) id: MessageId,
    pub(super) at_ms: u64,
    pub(super) attempt: u32,
    pub(super) is_last: bool,
    /// `None` if a stop, a timeout or another job's crash has ended the handler.
    pub(super) end: Option<Fate>,
    /// The handler has ended just after a stop had released its job.
    pub(super) is_after_grace: bool,
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            jobs: Arc::new(Mutex::new(vec![History::default(); plan.jobs.len()])),
            outcomes: Arc::default(),
            began: Arc::default(),
        }
    }

    pub(super) fn begin(&self, env: &Env) {
        self.began.set(env.now().duration_since(UNIX_EPOCH).unwrap()).unwrap();
    }

    pub(super) fn jobs(&self) -> MutexGuard<'_, Vec<History>> {
        self.jobs.lock().unwrap()
    }

    pub(super) fn outcomes(&self) -> MutexGuard<'_, Vec<JobOutcome>> {
        self.outcomes.lock().unwrap()
    }

    pub(super) fn on_sent(&self, number: usize, env: &Env) {
        self.jobs()[number].sent_ms.get_or_insert(self.now_ms(env));
    }

    pub(super) fn since_beginning_ms(&self, unix_time: Duration) -> u64 {
        (unix_time - *self.began.get().unwrap()).as_millis() as u64
    }

    fn now_ms(&self, env: &Env) -> u64 {
        self.since_beginning_ms(env.now().duration_since(UNIX_EPOCH).unwrap())
    }
}

/// What the handlers of one process share.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) plan: Arc<Plan>,
    ledger: Ledger,
    grace_end_ms: Arc<OnceLock<u64>>,
    env: Env,
}

pub(super) async fn run(plan: Arc<Plan>, ledger: Ledger, client: Client, env: Env) -> HandlerResult {
    let listener = ledger.clone();
    client.on_outcomes(move |outcomes| listener.outcomes().extend_from_slice(outcomes));
    let process = Process { plan, ledger, grace_end_ms: Arc::default(), env };
    let Process { plan, ledger, grace_end_ms, env } = &process;
    let handler = async |job: Job| handle(job.text().unwrap().parse().unwrap(), &job, &process).await;
    let runner = |queue| group(plan, topic(&client, queue).group("g"), queue).handler_timeout(HOUR).run(&handler);
    let mut worker = Queue::ALL.into_iter().fold(Worker::new(), |worker, queue| worker.with(runner(queue)));
    if let Some(release_ms) = plan.release_ms {
        let is_new = ledger.began.get().is_some() && ledger.now_ms(env) >= release_ms;
        let set = client.tasks(SET).with_group(|of| group(plan, of, Queue::Tasks));
        worker = worker.with(tasks::run(set, process.clone(), is_new));
    }
    let signal = async {
        env.stopping().await;
        grace_end_ms.set(ledger.now_ms(env) + GRACE_MS)
    };
    worker.run_until(signal).await?;
    client.close(SECOND).await?;
    Ok(())
}

pub(super) fn topic(client: &Client, queue: Queue) -> Topic {
    client.topic(&format!("{queue:?}")).partitions(if queue == Queue::Accounts { 2 } else { 1 })
}

fn group(plan: &Plan, group: Group, queue: Queue) -> Group {
    let group = group.concurrency(plan.concurrency).grace(Duration::from_millis(GRACE_MS));
    let group = plan.max_deliveries(queue).into_iter().fold(group, Group::max_deliveries);
    // The wait for each claim is most of a run.
    let group = if plan.seed.is_multiple_of(5) { group } else { group.claim_after(10 * SECOND) };
    match queue {
        Queue::Accounts => group.order(Order::Key),
        Queue::Reports => group.track(HOUR).fair_by_key(),
        _ => group,
    }
}

pub(super) async fn handle(number: usize, job: &Job, process: &Process) -> Verdict {
    let Process { plan, ledger, grace_end_ms, env } = process;
    let planned = plan.jobs[number];
    let run = Run {
        id: job.message_id().unwrap(),
        at_ms: ledger.now_ms(env),
        attempt: job.attempt(),
        is_last: job.is_last_attempt(),
        end: None,
        is_after_grace: false,
    };
    let index = ledger.jobs()[number].runs.len();
    ledger.jobs()[number].runs.push(run);
    let end = |fate| {
        let is_after_grace = grace_end_ms.get().is_some_and(|end_ms| *end_ms <= ledger.now_ms(env));
        ledger.jobs()[number].runs[index] = Run { end: Some(fate), is_after_grace, ..run };
    };
    if planned.queue.needs_database() && env.instance() == 0 && plan.broken_ms.contains(&run.at_ms) {
        end(Fate::Fails);
        return Verdict::Retry { reason: "no database".into(), after: None };
    }
    sleep(Duration::from_millis(planned.takes_ms)).await;
    end(planned.fate);
    match planned.fate {
        Fate::Succeeds => Verdict::Done,
        Fate::Fails => Verdict::Retry { reason: "refused".into(), after: None },
        Fate::Defers => Verdict::Retry { reason: "too many requests".into(), after: Some(2 * SECOND) },
        Fate::TimesOut => panic!("a task has outlasted its timeout"),
        Fate::Crashes => {
            env.kill("worker", env.instance(), SECOND);
            std::future::pending().await
        }
    }
}
