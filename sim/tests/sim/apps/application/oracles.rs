//! What the application may expect, judged by the ledger and the dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::app::{Client, Letters, TrackedState};
use flota_sim::apps::Env;

use super::plan::{Fate, Job, Kind, Plan, Queue, SET, Step};
use super::worker::{History, Ledger, Run};

const DEFAULT_ATTEMPTS: u32 = 5;
const DEFAULT_TASK_ATTEMPTS: u32 = 20;
const LEASE_TICK_MS: u64 = 3_000;
/// In a failover, the old primary accepts settlements for this long, and then discards them.
const FAILOVER_MS: u64 = 11_000;
/// A broker confirms a settlement within this time.
const REPORT_MS: u64 = 500;
/// After a failover, the producer may store a second copy of what it has sent within this time before.
const RESEND_MS: u64 = 5_000;

/// Each run that ends by itself has its own attempt, within the limit, and knows whether that is the last.
pub(super) fn no_handler_runs_too_often(plan: &Plan, ledger: &Ledger) {
    let crashes = crash_times(plan, ledger);
    for (job, History { runs, sent_ms, .. }) in plan.jobs.iter().zip(ledger.jobs().iter()) {
        let usual = if matches!(job.queue, Queue::Task(_)) { DEFAULT_TASK_ATTEMPTS } else { DEFAULT_ATTEMPTS };
        let most = plan.max_deliveries(job.queue).unwrap_or(usual);
        if let (Queue::Task(Kind::Refund | Kind::LocalMail), Some(first)) = (job.queue, runs.first()) {
            // A crash uses an attempt of each message that the worker has fetched. A failover can undo a postponement.
            let crashes = crashes.iter().filter(|at_ms| (sent_ms.unwrap()..first.at_ms).contains(at_ms)).count();
            let lost = crashes + usize::from(plan.time_of(Step::FailOver).is_some());
            assert!(first.attempt as usize <= 1 + lost, "{job:?} lost attempts before its first run: {runs:?}");
        }
        let ended = runs.iter().filter(|run| has_counted(plan, job, run));
        let is_within_limit = runs.iter().all(|run| run.attempt <= most && run.is_last == (run.attempt == most));
        let may_be_resent = plan
            .time_of(Step::FailOver)
            .zip(*sent_ms)
            .is_some_and(|(from, at_ms)| from <= at_ms + RESEND_MS && at_ms <= from + FAILOVER_MS);
        let copies = if job.queue == Queue::Task(Kind::Invoice) { 3 } else { 1 };
        let counts_up = counts_up(ended.map(|run| run.attempt), copies + usize::from(may_be_resent));
        assert!(is_within_limit && counts_up, "{job:?} ran too often: {runs:?}");
    }
}

/// A further send of a name runs only if a crash has kept the broker from learning of the success.
pub(super) fn a_unique_task_succeeds_once(plan: &Plan, ledger: &Ledger) {
    let crashes = crash_times(plan, ledger);
    for (job, History { runs, .. }) in plan.jobs.iter().zip(ledger.jobs().iter()) {
        let is_before_crash = |run: &Run| crashes.iter().any(|at_ms| (run.at_ms..run.at_ms + 500).contains(at_ms));
        let counted = runs.iter().filter(|run| has_counted(plan, job, run) && !is_before_crash(run));
        let is_unique = job.queue == Queue::Task(Kind::Invoice);
        assert!(!is_unique || counted.count() <= 1, "{job:?} has succeeded twice: {runs:?}");
    }
}

/// A task is dead, or done with its result.
pub(super) async fn each_task_has_its_final_status(plan: &Plan, ledger: &Ledger, client: &Client) {
    let histories = ledger.jobs().clone();
    for (number, (job, History { id, runs, .. })) in plan.jobs.iter().zip(histories).enumerate() {
        let Some(id) = id else { continue };
        let status = client.tasks(SET).status(id).await.unwrap();
        let is_right = match status.state {
            TrackedState::Done => job.fate == Fate::Succeeds && status.result == Some(number.to_string().into()),
            TrackedState::Dead => job.fate != Fate::Succeeds || job.queue == Queue::Task(Kind::Payment),
            _ => false,
        };
        assert!(is_right, "{job:?} has the status {status:?}: {runs:?}");
    }
}

/// An outcome stands for a run, a postponement or a dead letter. Only a crash or a failover loses one.
pub(super) fn outcomes_agree_with_the_ledger(plan: &Plan, ledger: &Ledger, env: &Env) {
    let crashes = crash_times(plan, ledger);
    let (histories, outcomes) = (ledger.jobs(), ledger.outcomes());
    let count = |id: &str, state: &str, attempt: Option<u32>| {
        let of_job = outcomes.iter().filter(|outcome| outcome.id == id && outcome.state == state);
        of_job.filter(|outcome| attempt.is_none_or(|attempt| outcome.attempt == attempt)).count()
    };
    let mut successes: BTreeMap<String, usize> = BTreeMap::new();
    for (job, run) in
        plan.jobs.iter().zip(histories.iter()).flat_map(|(job, of)| of.runs.iter().map(move |run| (job, run)))
    {
        let (id, has_succeeded) = (run.id.to_string(), run.end == Some(Fate::Succeeds));
        let state = if has_succeeded {
            "done"
        } else if run.is_last {
            "dead"
        } else {
            "retrying"
        };
        let may_be_lost = crashes.iter().any(|at_ms| (run.at_ms..run.at_ms + job.takes_ms + REPORT_MS).contains(at_ms));
        let is_due = has_counted(plan, job, run) && !may_be_lost;
        assert!(!is_due || count(&id, state, Some(run.attempt)) > 0, "{job:?} has no outcome {state} for {run:?}");
        *successes.entry(id).or_default() += usize::from(has_succeeded);
    }
    for outcome in outcomes.iter() {
        let most = successes.get(&outcome.id).copied().unwrap_or(0);
        assert!(count(&outcome.id, "done", None) <= most, "{outcome:?} is done more often than it has succeeded");
        assert_eq!(outcome.task.is_some(), outcome.topic() == SET, "{outcome:?}");
    }
    for topic in topics_without_failover(plan) {
        let letters = env.dead_letters(&topic);
        let reported = outcomes.iter().filter(|outcome| outcome.topic() == topic && outcome.state == "dead").count();
        assert!(reported <= letters.len(), "{topic} has {reported} outcomes dead for {letters:?}");
    }
}

/// A dead letter without a last run has an outcome too, unless a crash has followed it at once.
pub(super) async fn a_crashed_job_has_an_outcome(plan: &Plan, ledger: &Ledger, client: &Client, env: &Env) {
    let crashes = crash_times(plan, ledger);
    for topic in topics_without_failover(plan) {
        for letter in env.dead_letters(&topic).iter().filter(|letter| letter.reason() == Some("deliveries")) {
            if ledger.outcomes().iter().any(|outcome| outcome.id == letter.id() && outcome.state == "dead") {
                continue;
            }
            let stored = client.admin().dead_letters(&topic, Letters::ids([letter.id()])).await.unwrap();
            let dead_ms = ledger.since_beginning_ms(Duration::from_millis(stored[0].dead_ms));
            let may_be_lost = crashes.iter().any(|at_ms| (dead_ms..dead_ms + REPORT_MS).contains(&(at_ms + 1)));
            assert!(may_be_lost, "{letter:?} has no outcome");
        }
    }
}

fn topics_without_failover(plan: &Plan) -> impl Iterator<Item = String> + use<> {
    let has_failover = plan.time_of(Step::FailOver).is_some();
    Queue::ALL.iter().map(|queue| format!("{queue:?}")).chain([SET.into()]).filter(move |_| !has_failover)
}

/// Whether a run has ended by itself, and neither a stop nor a failover has undone that.
fn has_counted(plan: &Plan, job: &Job, run: &Run) -> bool {
    let end_ms = run.at_ms + job.takes_ms + job.takes_ms / 20 + 10;
    let may_be_undone =
        plan.time_of(Step::FailOver).is_some_and(|from| from <= end_ms && run.at_ms <= from + FAILOVER_MS);
    run.end.is_some() && !run.is_after_grace && !may_be_undone
}

fn crash_times(plan: &Plan, ledger: &Ledger) -> Vec<u64> {
    let histories = ledger.jobs();
    let runs = plan.jobs.iter().zip(histories.iter()).flat_map(|(job, of)| of.runs.iter().map(move |run| (job, run)));
    runs.filter(|(_, run)| run.end == Some(Fate::Crashes)).map(|(job, run)| run.at_ms + job.takes_ms).collect()
}

/// Whether the attempts can be divided among the copies of a message, so that those of each copy increase.
fn counts_up(mut attempts: impl Iterator<Item = u32>, copies: usize) -> bool {
    let mut latest = vec![0; copies];
    attempts.all(|attempt| latest.iter_mut().find(|of| **of < attempt).map(|of| *of = attempt).is_some())
}

/// Every job ends. With more than two attempts, a sound job ends with a success.
pub(super) fn only_bad_jobs_become_dead_letters(plan: &Plan, ledger: &Ledger, env: &Env) {
    let letters = Queue::ALL.iter().flat_map(|queue| env.dead_letters(&format!("{queue:?}")));
    let letters = letters.chain(env.dead_letters(SET));
    let number = |body: &str| body.matches(char::is_numeric).collect::<String>().parse::<usize>().unwrap();
    let letters: BTreeMap<_, _> = letters.map(|letter| (number(&letter.text()), letter)).collect();
    for (number, (job, History { runs, .. })) in plan.jobs.iter().zip(ledger.jobs().iter()).enumerate() {
        let Some(letter) = letters.get(&number) else {
            assert!(runs.iter().any(|run| run.end == Some(Fate::Succeeds)), "{job:?} has not ended: {runs:?}");
            continue;
        };
        let may_die = job.fate != Fate::Succeeds || plan.max_deliveries(job.queue).is_some_and(|most| most <= 2);
        assert!(may_die, "{job:?} is a dead letter: {}; {runs:?}", letter.reason().unwrap());
    }
}

/// While no worker is broken, a sound job waits at most twice as long as without the brake, plus 2 s.
pub(super) fn sound_jobs_do_not_wait_for_the_brake(plan: &Plan, ledger: &Ledger, unbraked: &Ledger) {
    let wait_ms = |history: &History| Some(history.runs.first()?.at_ms - history.sent_ms?);
    let (histories, unbraked) = (ledger.jobs(), unbraked.jobs());
    for ((job, history), unbraked) in plan.jobs.iter().zip(histories.iter()).zip(unbraked.iter()) {
        let Some(usual) = wait_ms(unbraked).filter(|_| job.fate == Fate::Succeeds) else { continue };
        let waited = wait_ms(history).unwrap_or(u64::MAX);
        // In a deploy, a race decides which exclusive partition is without an owner until the next lease renewal.
        let is_near = |at_ms: u64| (at_ms..at_ms + 2 * LEASE_TICK_MS).contains(&history.sent_ms.unwrap());
        let is_in_deploy = plan.steps.iter().any(|(at_ms, step)| matches!(step, Step::Restart(_)) && is_near(*at_ms));
        let handover = if is_in_deploy && plan.is_exclusive(job.queue) { LEASE_TICK_MS } else { 0 };
        assert!(
            waited <= (2 * usual).max(handover) + 2_000,
            "{job:?} waited {waited} ms, and {usual} ms without the brake: {history:?}"
        );
    }
}
