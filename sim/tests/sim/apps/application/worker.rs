//! The application's worker, and the ledger of what its handlers have done.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use flota_core::driver::app::{Client, Group, HandlerResult, Job, Order, Topic, Verdict, Worker};
use flota_sim::apps::Env;
use tokio::time::sleep;

use super::plan::{Fate, Plan, Queue};
use super::{HOUR, SECOND};

const GRACE_MS: u64 = 1_000;

/// Survives the crashes of the workers.
#[derive(Clone)]
pub(super) struct Ledger {
    jobs: Arc<Mutex<Vec<History>>>,
    began: Arc<OnceLock<Duration>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) sent_ms: Option<u64>,
    pub(super) runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) at_ms: u64,
    pub(super) attempt: u32,
    pub(super) is_last: bool,
    /// `None` if a stop or another job's crash has ended the handler.
    pub(super) end: Option<Fate>,
    /// The handler has ended just after a stop had released its job.
    pub(super) is_after_grace: bool,
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { jobs: Arc::new(Mutex::new(vec![History::default(); plan.jobs.len()])), began: Arc::default() }
    }

    pub(super) fn begin(&self, env: &Env) {
        self.began.set(env.now().duration_since(UNIX_EPOCH).unwrap()).unwrap();
    }

    pub(super) fn jobs(&self) -> MutexGuard<'_, Vec<History>> {
        self.jobs.lock().unwrap()
    }

    pub(super) fn on_sent(&self, number: usize, env: &Env) {
        self.jobs()[number].sent_ms = Some(self.now_ms(env));
    }

    fn now_ms(&self, env: &Env) -> u64 {
        env.now().duration_since(UNIX_EPOCH + *self.began.get().unwrap()).unwrap().as_millis() as u64
    }
}

pub(super) async fn run(plan: &Plan, ledger: &Ledger, client: Client, env: Env) -> HandlerResult {
    let grace_end_ms = OnceLock::new();
    let runner = |queue| group(plan, &client, queue).run(|job| handle(job, plan, ledger, &grace_end_ms, &env));
    let worker = Queue::ALL.into_iter().fold(Worker::new(), |worker, queue| worker.with(runner(queue)));
    let signal = async {
        env.stopping().await;
        grace_end_ms.set(ledger.now_ms(&env) + GRACE_MS)
    };
    worker.run_until(signal).await?;
    client.close(SECOND).await?;
    Ok(())
}

pub(super) fn topic(client: &Client, queue: Queue) -> Topic {
    client.topic(&format!("{queue:?}")).partitions(if queue == Queue::Accounts { 2 } else { 1 })
}

fn group(plan: &Plan, client: &Client, queue: Queue) -> Group {
    let group = topic(client, queue)
        .group("g")
        .concurrency(plan.concurrency)
        .handler_timeout(HOUR)
        .grace(Duration::from_millis(GRACE_MS));
    let group = plan.max_deliveries(queue).into_iter().fold(group, Group::max_deliveries);
    // The wait for each claim is most of a run.
    let group = if plan.seed.is_multiple_of(5) { group } else { group.claim_after(10 * SECOND) };
    match queue {
        Queue::Accounts => group.order(Order::Key),
        Queue::Reports => group.track(HOUR).fair_by_key(),
        Queue::Tasks | Queue::Charges | Queue::Images => group,
    }
}

async fn handle(job: Job, plan: &Plan, ledger: &Ledger, grace_end_ms: &OnceLock<u64>, env: &Env) -> Verdict {
    let number: usize = job.text().unwrap().parse().unwrap();
    let planned = plan.jobs[number];
    let run = Run {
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
    let needs_database = matches!(planned.queue, Queue::Tasks | Queue::Charges);
    if needs_database && env.instance() == 0 && plan.broken_ms.contains(&run.at_ms) {
        end(Fate::Fails);
        return Verdict::Retry { reason: "no database".into(), after: None };
    }
    sleep(Duration::from_millis(planned.takes_ms)).await;
    end(planned.fate);
    match planned.fate {
        Fate::Succeeds => Verdict::Done,
        Fate::Fails => Verdict::Retry { reason: "refused".into(), after: None },
        Fate::Defers => Verdict::Retry { reason: "too many requests".into(), after: Some(2 * SECOND) },
        Fate::Crashes => {
            env.kill("worker", env.instance(), SECOND);
            std::future::pending().await
        }
    }
}
