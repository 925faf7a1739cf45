//! The application's tasks, in an old release and a new one.

use flota_core::driver::app::{
    Client, Group, HandlerResult, Job, Limit, MessageId, Order, Pool, Task, Tasks, TasksRun, Verdict,
};
use serde::{Deserialize, Serialize};

use super::SECOND;
use super::plan::{Kind, Plan, Queue, SET};
use super::worker::{self, Process};

#[derive(Deserialize, Serialize)]
struct Args {
    number: usize,
}

#[derive(Deserialize, Serialize)]
struct NewArgs {
    number: usize,
    locale: Option<String>,
}

fn task<A>(kind: Kind) -> Task<A, usize> {
    match kind {
        Kind::Mail | Kind::LocalMail => Task::new("mail"),
        Kind::Payment => Task::new("payment"),
        Kind::Export => Task::new("export").handler_timeout(SECOND),
        Kind::Invoice => Task::new("invoice"),
        Kind::Refund => Task::new("refund"),
    }
}

/// Returns the id of the task.
pub(super) async fn send(client: &Client, kind: Kind, number: usize) -> MessageId {
    let send = match kind {
        Kind::LocalMail => client.tasks(SET).send(task(kind), &NewArgs { number, locale: Some("de".into()) }),
        Kind::Invoice => client.tasks(SET).send(task(kind), &Args { number }).unique(&number.to_string()),
        _ => client.tasks(SET).send(task(kind), &Args { number }),
    };
    send.key(&(number % 20).to_string()).await.unwrap().id()
}

pub(super) fn run(set: Tasks, process: Process, is_new: bool) -> TasksRun {
    let plan = process.plan.clone();
    let declare = |kind| plan.max_deliveries(Queue::Task(kind)).into_iter().fold(task(kind), Task::max_deliveries);
    let set = set.with_group(|group| with_controls(&plan, group).retry(SECOND, 4 * SECOND)).with_state(process);
    let set = match is_new {
        true => set.handler(task(Kind::Mail), |process, args: NewArgs, job| handle(process, args.number, job)),
        false => set,
    };
    let kinds = [Kind::Payment, Kind::Export, Kind::Invoice, if is_new { Kind::Refund } else { Kind::Mail }];
    let handler = move |process, args: Args, job| async move {
        let Process { plan, .. } = &process;
        assert!(is_new || plan.jobs[args.number].queue != Queue::Task(Kind::LocalMail), "an argument was dropped");
        handle(process, args.number, job).await
    };
    kinds.into_iter().fold(set, |set, kind| set.handler(declare(kind), handler)).run()
}

fn with_controls(plan: &Plan, group: Group) -> Group {
    match plan.seed % 7 {
        1 => group.fair_by_header("flota-task").unwrap(),
        2 => group.limit(Limit::new("each").concurrency_each(3).per_header("flota-task")).unwrap(),
        3 => group.pool(&Pool::weighted(4), 1).unwrap(),
        _ if plan.is_exclusive(Queue::Task(Kind::Mail)) => group.order(Order::Key),
        _ => group,
    }
}

async fn handle(process: Process, number: usize, job: Job) -> HandlerResult<usize> {
    match worker::handle(number, &job, &process).await {
        Verdict::Retry { reason, after: None } => return Err(reason.to_string().into()),
        Verdict::Retry { reason, after: Some(after) } => drop(job.retry_after(reason, after)),
        _ => {}
    }
    Ok(number)
}
