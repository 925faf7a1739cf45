//! The producers and the workers.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use flota_core::driver::app::{
    Client, Group, HandlerResult, Job, Limit, Message, Order, Retry, Topic, Verdict, Worker,
};
use flota_sim::apps::Env;
use tokio::time::sleep;

use super::super::{HOUR, SECOND};
use super::ledger::{Entry, Ledger};
use super::plan::{Companion, Plan};

const KEYS: u64 = 12;
/// The start of the simulated wall clock.
const EPOCH_MS: u64 = 1_700_000_000_000;

pub(super) fn now_ms(env: &Env) -> u64 {
    env.now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 - EPOCH_MS
}

/// Adds the client's reports of `order_at_risk` to the ledger.
pub(super) fn record_reports(client: &Client, ledger: &Ledger, env: &Env) {
    let (mut diagnostics, ledger, env) = (client.diagnostics(), ledger.clone(), env.clone());
    tokio::spawn(async move {
        while let Some(diagnostic) = diagnostics.next().await {
            ledger
                .lock()
                .reports
                .extend((diagnostic.code() == "order_at_risk").then(|| (now_ms(&env), diagnostic.to_string())));
        }
    });
}

fn topic(plan: &Plan, client: &Client) -> Topic {
    client.topic("payments").partitions(plan.partitions)
}

/// Sends messages of all keys, without waiting for the earlier ones.
pub(super) async fn produce(plan: Arc<Plan>, ledger: Ledger, client: Client, env: Env) -> HandlerResult {
    record_reports(&client, &ledger, &env);
    let (topic, producer) = (topic(&plan, &client), (env.instance(), now_ms(&env)));
    while now_ms(&env) < plan.end_ms {
        let (topic, ledger, client, clock) = (topic.clone(), ledger.clone(), client.clone(), env.clone());
        tokio::spawn(async move {
            let entry = Entry { key: clock.random() % KEYS, producer, began_ms: now_ms(&clock), ..Entry::default() };
            let number = {
                let messages = &mut ledger.lock().messages;
                messages.push(entry);
                messages.len() - 1
            };
            let message = Message::new(format!("m{number}")).key_str(&entry.key.to_string());
            let stored = topic.send(message.header("tenant", (entry.key % 3).to_string())).await.unwrap();
            let address =
                client.fleet().iter().find(|broker| broker.id == stored.broker).map(|it| it.address.to_string());
            let mut entries = ledger.lock();
            entries.messages[number].confirmed_ms = Some(now_ms(&clock));
            entries.used.extend(address);
        });
        sleep(Duration::from_millis(env.random() % 600)).await;
    }
    std::future::pending().await
}

pub(super) async fn work(plan: Arc<Plan>, ledger: Ledger, client: Client, env: Env) -> HandlerResult {
    record_reports(&client, &ledger, &env);
    let topic = topic(&plan, &client);
    let run = |group: Group, number: usize| {
        let (plan, ledger, env) = (Arc::clone(&plan), ledger.clone(), env.clone());
        group.run(move |job: Job| handle(job, number, Arc::clone(&plan), ledger.clone(), env.clone()))
    };
    let ordered = |name| topic.group(name).order(Order::Key).on_retry(Retry::Block).concurrency(16);
    let group = if plan.is_ordered { ordered("ledger") } else { topic.group("ledger").partitioned().concurrency(64) };
    let group = plan.in_flight.into_iter().fold(group, Group::in_flight);
    let group = match plan.seed % 2 {
        _ if !plan.is_fair => group,
        0 => group.fair_by_key(),
        _ => group.fair_by_header("tenant")?,
    };
    let group = if plan.has_controls {
        group.track(HOUR).dedupe(HOUR).limit(Limit::new("bank").concurrency(40))?
    } else {
        group
    };
    let worker = Worker::new().with(run(group, 0));
    let worker = match plan.companion {
        Companion::None => worker,
        Companion::Unordered => worker.with(topic.group("audit").run(async |_: Job| HandlerResult::Ok(()))),
        Companion::Ordered => worker.with(run(ordered("audit"), 1)),
        Companion::Late => {
            let (early, late, env) = (run(ordered("audit"), 1), run(ordered("audit"), 1), env.clone());
            let (end_ms, is_first) = (plan.end_ms, now_ms(&env) < 1_000);
            tokio::spawn(async move {
                if is_first {
                    Worker::new().with(early).run_until(sleep(3 * SECOND)).await?;
                }
                sleep(Duration::from_millis(end_ms.saturating_sub(now_ms(&env)))).await;
                Worker::new().with(late).run_until(env.stopping()).await
            });
            worker
        }
    };
    Ok(worker.run_until(env.stopping()).await?)
}

async fn handle(job: Job, group: usize, plan: Arc<Plan>, ledger: Ledger, env: Env) -> Verdict {
    let number: usize = job.text().unwrap()[1..].parse().unwrap();
    let is_stuck = {
        let mut entries = ledger.lock();
        entries.messages[number].start(&job, group, now_ms(&env));
        let is_stuck = entries.stuck.is_none() && plan.stuck_ms.is_some_and(|ms| ms <= now_ms(&env));
        entries.stuck = entries.stuck.or(is_stuck.then_some(number));
        is_stuck
    };
    // The second group is quicker, so the two differ in what they have handled.
    sleep(Duration::from_millis(env.random() % (2 * plan.handler_ms)) / (1 + group as u32)).await;
    if is_stuck || (plan.has_failures && number.is_multiple_of(23) && job.attempt() == 1) {
        return Verdict::Retry {
            reason: "declined".into(),
            after: Some(if is_stuck { 150 * SECOND } else { 2 * SECOND }),
        };
    }
    ledger.lock().messages[number].finished_ms[group].get_or_insert(now_ms(&env));
    Verdict::Done
}
