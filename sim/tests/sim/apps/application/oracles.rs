//! What the application may expect, judged by the ledger and the dead letters.

use std::collections::BTreeMap;

use flota_sim::apps::Env;

use super::plan::{Fate, Plan, Queue, Step};
use super::worker::{History, Ledger};

const DEFAULT_ATTEMPTS: u32 = 5;
/// In a failover, the old primary accepts settlements for this long, and then discards them.
const FAILOVER_MS: u64 = 11_000;
/// After a failover, the producer may store a second copy of what it has sent within this time before.
const RESEND_MS: u64 = 5_000;

/// Each run that ends by itself has its own attempt, within the limit, and knows whether that is the last.
pub(super) fn no_handler_runs_too_often(plan: &Plan, ledger: &Ledger) {
    for (job, History { runs, sent_ms }) in plan.jobs.iter().zip(ledger.jobs().iter()) {
        let most = plan.max_deliveries(job.queue).unwrap_or(DEFAULT_ATTEMPTS);
        let may_be_undone = |at_ms: u64| {
            let end_ms = at_ms + job.takes_ms + job.takes_ms / 20 + 10;
            plan.time_of(Step::FailOver).is_some_and(|from| from <= end_ms && at_ms <= from + FAILOVER_MS)
        };
        let ended = runs.iter().filter(|run| run.end.is_some() && !run.is_after_grace && !may_be_undone(run.at_ms));
        let is_within_limit = runs.iter().all(|run| run.attempt <= most && run.is_last == (run.attempt == most));
        let may_be_resent = plan
            .time_of(Step::FailOver)
            .zip(*sent_ms)
            .is_some_and(|(from, at_ms)| from <= at_ms + RESEND_MS && at_ms <= from + FAILOVER_MS);
        let counts_up = counts_up(ended.map(|run| run.attempt), 1 + usize::from(may_be_resent));
        assert!(is_within_limit && counts_up, "{job:?} ran too often: {runs:?}");
    }
}

/// Whether the attempts can be divided among the copies of a message, so that those of each copy increase.
fn counts_up(mut attempts: impl Iterator<Item = u32>, copies: usize) -> bool {
    let mut latest = vec![0; copies];
    attempts.all(|attempt| latest.iter_mut().find(|of| **of < attempt).map(|of| *of = attempt).is_some())
}

/// Every job ends. With the default attempts, a sound job ends with a success.
pub(super) fn only_bad_jobs_become_dead_letters(plan: &Plan, ledger: &Ledger, env: &Env) {
    let letters = Queue::ALL.iter().flat_map(|queue| env.dead_letters(&format!("{queue:?}")));
    let letters: BTreeMap<_, _> = letters.map(|letter| (letter.body().to_vec(), letter)).collect();
    for (number, (job, History { runs, .. })) in plan.jobs.iter().zip(ledger.jobs().iter()).enumerate() {
        let Some(letter) = letters.get(number.to_string().as_bytes()) else {
            assert!(runs.iter().any(|run| run.end == Some(Fate::Succeeds)), "{job:?} has not ended: {runs:?}");
            continue;
        };
        let may_die = job.fate != Fate::Succeeds || plan.max_deliveries(job.queue).is_some();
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
        assert!(
            waited <= 2 * usual + 2_000,
            "{job:?} waited {waited} ms, and {usual} ms without the brake: {history:?}"
        );
    }
}
