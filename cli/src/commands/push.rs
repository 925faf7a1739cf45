//! `flota push`: sends messages to a list queue.

use bytes::Bytes;
use flota_core::topic::When;
use flota_tokio::List;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::args::{ListArgs, PushArgs};
use crate::commands::send::{Format, Sending};
use crate::error::Outcome;
use crate::fleet::Fleet;
use crate::signal::Signals;

pub(crate) async fn run(args: &PushArgs) -> Outcome {
    let signals = Signals::new()?;
    let sending = Sending::new(&args.of.list, args.body.as_deref(), args.lines, Format::Json, args.json);
    let fleet = Fleet::connect(&args.of.fleet).await?;
    let list = list(&fleet, &args.of);
    let list = args.from.as_ref().map_or(list.clone(), |from| list.from(from));
    let list = if args.gzip { list.gzip() } else { list };
    let when = args.delay.map_or(When::Now, When::After);
    sending.run(&fleet, signals, Body, |messages| list.push_stream(messages, when)).await
}

/// The queue that the flags identify.
pub(crate) fn list(fleet: &Fleet, args: &ListArgs) -> List {
    fleet.client.list(&args.list).prefix(&args.prefix)
}

/// A message in its envelope. JSON is not decoded, because that would change its numbers and the order of its keys.
struct Body(Bytes);

impl Serialize for Body {
    /// The body is UTF-8: [`Format::Json`] refuses other input.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serde_json::from_slice::<&RawValue>(&self.0) {
            Ok(json) => json.serialize(serializer),
            Err(_) => serializer.serialize_str(&String::from_utf8_lossy(&self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_is_not_json_is_pushed_as_a_string() {
        for (body, expected) in [(r#"{"n":1}"#, r#"{"n":1}"#), ("17", "17"), ("hello", r#""hello""#), ("", r#""""#)] {
            assert_eq!(serde_json::to_string(&Body(body.into())).unwrap(), expected, "{body}");
        }
    }
}
