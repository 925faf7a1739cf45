//! An ordinary application: each worker consumes several topics and a set of tasks, whose jobs take from 1 ms to 10 minutes.
//!
//! In the first act, bursts of jobs fail and the workers are deployed, but no worker is broken. The second act adds a broken
//! worker, a job that crashes its process, another deploy and a change of the fleet.

mod oracles;
mod plan;
mod situations;
mod tasks;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Message};
use flota_core::options::Options;
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep, sleep_until};

use self::plan::{FIRST_ACT_MS, Plan, Queue, Step};
use self::worker::Ledger;
use super::{HOUR, SECOND, seeds};

fn application(seed: u64) -> Apps {
    application_of(Plan::draw(seed).with_tasks())
}

fn without_tasks(seed: u64) -> Apps {
    application_of(Plan::draw(seed))
}

fn application_of(plan: Plan) -> Apps {
    let plan = Arc::new(plan);
    let unbraked = first_act_without_brake(&plan);
    let ledger = Ledger::new(&plan);
    deployment(&plan, &ledger).test(async move |client, env| {
        play(&plan, &ledger, u64::MAX, &client, &env).await?;
        env.settle().await;
        oracles::sound_jobs_do_not_wait_for_the_brake(&plan, &ledger, &unbraked);
        oracles::a_unique_task_succeeds_once(&plan, &ledger);
        oracles::no_handler_runs_too_often(&plan, &ledger);
        oracles::only_bad_jobs_become_dead_letters(&plan, &ledger, &env);
        oracles::outcomes_agree_with_the_ledger(&plan, &ledger, &env);
        oracles::a_crashed_job_has_an_outcome(&plan, &ledger, &client, &env).await;
        oracles::each_task_has_its_final_status(&plan, &ledger, &client).await;
        Ok(())
    })
}

fn first_act_without_brake(plan: &Arc<Plan>) -> Ledger {
    let (plan, ledger) = (Arc::clone(plan), Ledger::new(plan));
    let (seed, result) = (plan.seed, ledger.clone());
    let apps = deployment(&plan, &ledger).options(move |usual| options(seed, usual).slow_when_failing(false));
    let test = async move |client, env| {
        play(&plan, &ledger, FIRST_ACT_MS, &client, &env).await?;
        while ledger.jobs().iter().any(|job| job.sent_ms.is_some() && job.runs.is_empty()) {
            sleep(SECOND).await;
        }
        Ok(())
    };
    apps.test(test).run().unwrap();
    result
}

fn deployment(plan: &Arc<Plan>, ledger: &Ledger) -> Apps {
    let (seed, plan, ledger) = (plan.seed, Arc::clone(plan), ledger.clone());
    let apps = Apps::new(seed).brokers(plan.brokers).time_limit(HOUR).options(move |usual| options(seed, usual));
    let apps = if plan.time_of(Step::FailOver).is_some() { apps.replicas() } else { apps };
    apps.service("worker", plan.workers, async move |client, env| {
        worker::run(Arc::clone(&plan), ledger.clone(), client, env).await
    })
}

fn options(seed: u64, usual: Options) -> Options {
    if seed.is_multiple_of(3) { usual.namespace("shop") } else { usual }
}

async fn play(plan: &Plan, ledger: &Ledger, until_ms: u64, client: &Client, env: &Env) -> HandlerResult {
    let began = Instant::now();
    ledger.begin(env);
    for (at_ms, step) in plan.steps.iter().copied().take_while(|(at_ms, _)| *at_ms < until_ms) {
        sleep_until(began + Duration::from_millis(at_ms)).await;
        match step {
            Step::Send(number) => {
                ledger.on_sent(number, env);
                tokio::spawn(send(client.clone(), ledger.clone(), number, plan.jobs[number]));
            }
            Step::Restart(worker) => env.stop("worker", worker, SECOND / 2),
            Step::Drain => env.drain(0),
            Step::FailOver => env.fail_over(0),
        }
    }
    Ok(())
}

async fn send(client: Client, ledger: Ledger, number: usize, job: plan::Job) {
    if let Queue::Task(kind) = job.queue {
        let id = tasks::send(&client, kind, number).await;
        ledger.jobs()[number].id = Some(id);
    } else {
        let message = Message::new(number.to_string()).key(job.customer.to_string());
        worker::topic(&client, job.queue).send(message).await.unwrap();
    }
}

#[test]
fn the_trouble_of_one_job_harms_no_other() {
    check(seeds(), application).unwrap();
}

/// In this seed, a deploy and a crash each restart the broken worker before it has failed 8 times.
#[test]
fn a_broken_worker_that_keeps_restarting_buries_no_job() {
    without_tasks(1509).run().unwrap();
}

/// In this seed, the healthy workers are idle, because the broken one gets every new job and retry.
#[test]
fn a_broken_worker_that_wins_every_read_buries_no_job() {
    without_tasks(84_000_499).run().unwrap();
}

/// In this seed, the broken worker gets a last attempt as its second job after a restart.
#[test]
fn a_broken_worker_that_has_just_started_buries_no_job() {
    without_tasks(482).run().unwrap();
}

/// In this seed, the worker crashes less than a millisecond after it has stored a dead letter.
#[test]
fn a_crash_can_lose_the_outcome_of_a_dead_letter() {
    application(17_995_803_300_013).run().unwrap();
}

#[cfg(feature = "mutants")]
mod mutants {
    use flota_core::mutant::Mutant;

    use super::super::controls::assert_caught;
    use super::application;

    #[test]
    fn a_further_attempt_is_caught() {
        assert_caught(Mutant::LimitOffByOne, application, "ran too often");
    }

    #[test]
    fn a_task_with_the_attempts_of_its_set_is_caught() {
        assert_caught(Mutant::TaskLimitIgnored, application, "ran too often");
    }

    #[test]
    fn a_unique_task_that_runs_for_each_send_is_caught() {
        assert_caught(Mutant::TaskNameUnchecked, application, "has succeeded twice");
    }

    #[test]
    fn postponing_that_uses_an_attempt_is_caught() {
        assert_caught(Mutant::PostponingUsesAttempt, application, "lost attempts before its first run");
    }

    #[test]
    fn a_duplicate_with_an_outcome_is_caught() {
        assert_caught(Mutant::DuplicateHasOutcome, application, "done more often than it has succeeded");
    }

    #[test]
    fn a_crashing_job_without_an_outcome_is_caught() {
        assert_caught(Mutant::CrashHasNoOutcome, application, "has no outcome");
    }

    #[test]
    fn suspects_that_crash_together_are_caught() {
        assert_caught(Mutant::SuspectsOverlap, application, "is a dead letter: deliveries");
    }

    #[test]
    fn a_broken_worker_at_full_speed_is_caught() {
        assert_caught(Mutant::FailingWorkerKeepsSpeed, application, "is a dead letter: no database");
    }

    #[test]
    fn a_brake_without_evidence_is_caught() {
        assert_caught(Mutant::BrakeWithoutEvidence, application, "without the brake");
    }
}
