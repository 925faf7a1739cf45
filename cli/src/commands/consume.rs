//! `flota consume`: prints the messages of a topic, or runs a handler for each.

mod acks;
mod body_field;
mod handler;
mod topics;
mod worker;

use std::collections::BTreeMap;

use flota_core::driver::Job;
use futures_util::future::OptionFuture;
use serde::Serialize;

use self::handler::Handler;
use self::topics::Topics;
use self::worker::Worker;
use crate::args::ConsumeArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{Addresses, Fleet};
use crate::output;
use crate::print_loop::{Printed, Source, print_messages};
use crate::printer::Printer;
use crate::receipts::{Receipts, SETTLE, settled};
use crate::signal::Signals;

pub(crate) async fn run(args: &ConsumeArgs) -> Outcome {
    if let Some(code) = args.snooze_exit.filter(|code| args.reject_exit == Some(*code)) {
        return Err(Failure::usage(format!("--snooze-exit and --reject-exit are both {code}")));
    }
    let mut signals = Signals::new()?;
    let options = args.fleet.options()?.max_poll_interval(args.handler_timeout.saturating_add(SETTLE));
    let fleet = Fleet::connect_as(options).await?;
    let handler = Handler::of(args, fleet.client.namespace())?;
    let jobs = Some(Topics::subscribe(&fleet, args).await?);
    let mut consumer =
        Consumer { jobs, addresses: Addresses::of(&fleet.client), receipts: Receipts::new(), json: args.json };
    if let Some(handler) = handler {
        return Worker::new(args, handler).run(&fleet, consumer, &mut signals).await;
    }
    let mut printer = Printer::default();
    let outcome = print_messages(&fleet, args.max, args.idle, &mut signals, &mut printer, &mut consumer).await;
    let closed = settled(OptionFuture::from(consumer.jobs.map(|jobs| jobs.close(SETTLE))), &mut signals).await;
    consumer.receipts.close(&fleet).await;
    printer.report_unread(&outcome).await;
    outcome.map(|end| if end == End::Done { closed } else { end })
}

/// One member of the group.
struct Consumer {
    /// `None` after the consumer has left the group.
    jobs: Option<Topics>,
    addresses: Addresses,
    receipts: Receipts,
    json: bool,
}

impl Source for Consumer {
    type Message = Job;

    async fn ready(&mut self) {
        OptionFuture::from(self.jobs.as_mut().map(Topics::ready)).await;
    }

    async fn next(&mut self) -> Option<Job> {
        self.jobs.as_mut()?.next().await
    }

    fn has_waiting(&self) -> bool {
        self.jobs.as_ref().is_some_and(Topics::has_waiting)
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
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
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
            status: None,
        }
    }
}
