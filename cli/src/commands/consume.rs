//! `flota consume`: prints the messages of a topic, or runs a command for each.

mod worker;

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::{Job, Subscription};
use flota_core::op::{Order, Retry, Start};
use serde::Serialize;

use self::worker::Worker;
use crate::args::{ConsumeArgs, From, OrderBy};
use crate::error::{End, Failure, Outcome};
use crate::exec::{Exec, Output};
use crate::fleet::{Addresses, Fleet};
use crate::output;
use crate::print_loop::{PREFETCH, Printed, Source, max_within, print_messages};
use crate::printer::Printer;
use crate::receipts::{Receipts, SETTLE, settled};
use crate::signal::Signals;

const CLAIM_PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &ConsumeArgs) -> Outcome {
    if let Some(code) = args.snooze_exit.filter(|code| args.reject_exit == Some(*code)) {
        return Err(Failure::usage(format!("--snooze-exit and --reject-exit are both {code}")));
    }
    let mut signals = Signals::new()?;
    let output = if args.json { Output::Stderr } else { Output::Stdout };
    let exec = args.exec.as_ref().map(|script| Exec::new(script, args.handler_timeout, args.concurrency, output));
    let exec = exec.transpose()?;
    let options = args.fleet.options()?.max_poll_interval(args.handler_timeout.saturating_add(SETTLE));
    let fleet = Fleet::connect_as(options).await?;
    let jobs = subscribe(&fleet, args).await?;
    let mut consumer =
        Consumer { jobs, addresses: Addresses::of(&fleet.client), receipts: Receipts::new(), json: args.json };
    if let Some(exec) = exec {
        let exec = exec.in_namespace(fleet.client.namespace());
        let exec = exec.with_key_file(args.fleet.connection.announce_key_file.as_deref());
        return Worker::new(args, exec).run(&fleet, consumer, &mut signals).await;
    }
    let mut printer = Printer::default();
    let outcome = print_messages(&fleet, args.max, args.idle, &mut signals, &mut printer, &mut consumer).await;
    let closed = settled(consumer.jobs.close(SETTLE), &mut signals).await;
    consumer.receipts.close(&fleet).await;
    printer.report_unread(&outcome).await;
    outcome.map(|end| if end == End::Done { closed } else { end })
}

async fn subscribe(fleet: &Fleet, args: &ConsumeArgs) -> Result<Subscription, Failure> {
    let start = match args.from {
        From::Start => Start::Oldest,
        From::Now => Start::Now,
    };
    let group = fleet.client.topic(&args.topic).group(&args.group);
    let group = group
        .start(start)
        .concurrency(args.concurrency)
        .max_deliveries(args.max_deliveries)
        .on_retry(if args.block_retries { Retry::Block } else { Retry::Requeue });
    let group = match args.claim_after {
        // Scan at least once per `--claim-after`, or a short value would have no effect.
        Some(silence) => group.claim_after(silence).claim_period(silence.min(CLAIM_PERIOD)),
        None => group,
    };
    let group = in_flight(args).map_or(group.clone(), |limit| group.in_flight(limit));
    let group = if args.partitioned { group.partitioned() } else { group };
    let group = match args.order {
        Some(OrderBy::Key) => group.order(Order::Key),
        Some(OrderBy::Partition) => group.order(Order::Partition),
        None => group,
    };
    let group = args.dedupe.map_or(group.clone(), |window| group.dedupe(window));
    let group = match args.rate {
        Some(rate) => group.rate(rate).map_err(|why| Failure::usage(why.to_string()))?,
        None => group,
    };
    let subscribed = group.subscribe().await;
    subscribed.map_err(|why| {
        Failure::new("subscribe", format!("cannot consume topic {} as group {}: {why}", args.topic, args.group))
    })
}

/// The fixed limit on messages in flight. Without one, prefetch adapts to the concurrency and speed of the consumer.
fn in_flight(args: &ConsumeArgs) -> Option<u32> {
    match args.in_flight {
        Some(limit) => Some(max_within(args.max, limit).unwrap_or(limit)),
        None => max_within(args.max, if args.exec.is_some() { args.concurrency } else { PREFETCH }),
    }
}

/// One member of the group.
struct Consumer {
    jobs: Subscription,
    addresses: Addresses,
    receipts: Receipts,
    json: bool,
}

impl Source for Consumer {
    type Message = Job;

    async fn ready(&mut self) {
        self.jobs.ready().await;
    }

    async fn next(&mut self) -> Option<Job> {
        self.jobs.next().await
    }

    fn line(&mut self, job: &Job) -> Option<Vec<u8>> {
        Some(if self.json {
            output::to_json(&Line::new(job, &self.addresses.of_broker(job.broker()))).into_bytes()
        } else {
            [job.body(), b"\n"].concat()
        })
    }

    fn settle(&mut self, job: Job, printed: Printed) {
        if printed == Printed::Yes {
            self.receipts.track(self.addresses.of_broker(job.broker()), job.id().to_string(), job.done());
        } else {
            drop(job.release());
        }
    }
}

/// A message, as `--json` writes it.
#[derive(Debug, Serialize)]
struct Line<'a> {
    id: &'a str,
    entry: String,
    body: output::Bytes<'a>,
    topic: &'a str,
    group: &'a str,
    broker: &'a str,
    partition: u32,
    attempt: u32,
    deliveries: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<output::Bytes<'a>>,
    headers: BTreeMap<&'a str, output::Bytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit: Option<i32>,
}

impl<'a> Line<'a> {
    fn new(job: &'a Job, broker: &'a str) -> Self {
        Self {
            id: job.id(),
            entry: job.entry().to_string(),
            body: output::Bytes(job.body()),
            topic: job.topic(),
            group: job.group(),
            broker,
            partition: job.partition(),
            attempt: job.attempt(),
            deliveries: job.deliveries(),
            fence: job.fence().map(|fence| fence.token.0),
            key: job.key().map(output::Bytes),
            headers: output::headers(job.headers()),
            exit: None,
        }
    }
}
