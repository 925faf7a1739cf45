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
    let store =
        async |bodies: Vec<Bytes>| channel.publish_all(bodies.into_iter().map(|body| message(args, body))).await;
    sending.run(&fleet, signals, store).await
}

fn message(args: &PublishArgs, body: Bytes) -> Message {
    let message = Message::new(body);
    let message = args.key.iter().fold(message, |message, key| message.key(key.clone()));
    args.headers.iter().fold(message, |message, (name, value)| message.header(name.clone(), value.clone()))
}
