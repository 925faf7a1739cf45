//! `flota subscribe`: prints the messages of a channel.

use std::collections::BTreeMap;

use flota_core::driver::{Listener, Overflow, Published};
use serde::Serialize;

use crate::args::SubscribeArgs;
use crate::error::{Failure, Outcome};
use crate::fleet::{Addresses, CLOSE, Fleet};
use crate::output;
use crate::print_loop::{Printed, Source, print_messages};
use crate::printer::Printer;
use crate::signal::Signals;

pub(crate) async fn run(args: &SubscribeArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.fleet).await?;
    let end = tokio::select! {
        end = signals.next() => Ok(end),
        listener = subscribe(&fleet, args) => listen(&fleet, args, listener?, &mut signals).await,
    };
    let _ = fleet.client.close(CLOSE).await;
    end
}

async fn subscribe(fleet: &Fleet, args: &SubscribeArgs) -> Result<Listener, Failure> {
    // Wait for discovery first. A broker found after subscribing is read from slightly earlier, which could print older
    // messages.
    fleet.wait_for_discovery().await?;
    let overflow = if args.drop_oldest { Overflow::DropOldest } else { Overflow::Block };
    let subscribed = fleet.client.broadcast(&args.channel).overflow(overflow).subscribe().await;
    subscribed.map_err(|why| Failure::new("subscribe", format!("cannot subscribe to channel {}: {why}", args.channel)))
}

async fn listen(fleet: &Fleet, args: &SubscribeArgs, listener: Listener, signals: &mut Signals) -> Outcome {
    tracing::info!("listening to {}", args.channel);
    let mut channel = Channel { listener, addresses: Addresses::of(&fleet.client), json: args.json };
    let heard = print_messages(fleet, args.max, args.idle, signals, &mut Printer::default(), &mut channel).await;
    if channel.listener.dropped() > 0 {
        let count = output::count(channel.listener.dropped(), "message");
        tracing::warn!("dropped {count} of channel {}: messages arrived faster than they were printed", args.channel);
    }
    heard
}

struct Channel {
    listener: Listener,
    addresses: Addresses,
    json: bool,
}

impl Source for Channel {
    type Message = Published;

    async fn next(&mut self) -> Option<Published> {
        self.listener.next().await
    }

    fn line(&mut self, message: &Published) -> Option<Vec<u8>> {
        Some(if self.json {
            output::to_json(&Line::new(message, &self.addresses.of_broker(message.broker()))).into_bytes()
        } else {
            [message.body(), b"\n"].concat()
        })
    }

    /// Broadcasts are not acknowledged.
    fn settle(&mut self, _: Published, _: Printed) {}
}

/// A message, as `--json` writes it. The field names match those of `flota consume`.
#[derive(Serialize)]
struct Line<'a> {
    id: &'a str,
    entry: String,
    body: output::Bytes<'a>,
    channel: &'a str,
    broker: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<output::Bytes<'a>>,
    headers: BTreeMap<&'a str, output::Bytes<'a>>,
}

impl<'a> Line<'a> {
    fn new(message: &'a Published, broker: &'a str) -> Self {
        Self {
            id: message.id(),
            entry: message.entry().to_string(),
            body: output::Bytes(message.body()),
            channel: message.channel(),
            broker,
            key: message.key().map(output::Bytes),
            headers: output::headers(message.headers()),
        }
    }
}
