//! `flota publish`: broadcasts messages to a channel.

use bytes::Bytes;
use flota_core::topic::Message;

use crate::args::PublishArgs;
use crate::commands::send::{Format, Sending};
use crate::error::Outcome;
use crate::fleet::Fleet;
use crate::signal::Signals;

pub(crate) async fn run(args: &PublishArgs) -> Outcome {
    let signals = Signals::new()?;
    let sending = Sending::new(&args.channel, args.body.as_deref(), args.lines, Format::Bytes, args.json);
    let fleet = Fleet::connect(&args.fleet).await?;
    let channel = fleet.client.broadcast(&args.channel).keep(args.keep);
    sending.run(&fleet, signals, |body| message(args, body), |messages| channel.publish_stream(messages)).await
}

fn message(args: &PublishArgs, body: Bytes) -> Message {
    let message = Message::new(body);
    let message = args.key.iter().fold(message, |message, key| message.key(key.clone()));
    args.headers.iter().fold(message, |message, (name, value)| message.header(name.clone(), value.clone()))
}
