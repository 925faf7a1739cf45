//! Catches a typing error in `--body-field`, which would dead-letter a whole stream.

use std::collections::BTreeSet;

use flota_core::key;
use flota_core::reply::EntriesBuilder;
use flota_tokio::{Client, Command};

use crate::error::Failure;

/// The entries that are read at each end of a stream. Fewer prove nothing: programs create a stream with a placeholder entry.
const SAMPLE: usize = 10;
/// The most field names in the error.
const LISTED: usize = 20;

/// Fails if neither the oldest nor the newest entries have the field. Brokers that cannot be read are left out.
pub(super) async fn check(client: &Client, topic: &str, field: &str) -> Result<(), Failure> {
    let (stream, count) = (key::partition(topic, 0), SAMPLE.to_string());
    let (mut names, mut is_enough) = (BTreeSet::new(), false);
    for broker in client.fleet().iter().filter(|broker| broker.ready) {
        for [read, from, to] in [["XREVRANGE", "+", "-"], ["XRANGE", "-", "+"]] {
            let words = [read, stream.as_str(), from, to, "COUNT", &count].map(|word| word.to_string().into());
            let Ok(reply) = client.command(broker.id, Command::Raw(words.into())).await else { break };
            let mut builder = EntriesBuilder::new();
            let entries = builder.range(reply.view()).map(|()| builder.finish()).unwrap_or_default();
            let fields = (0..entries.len()).flat_map(|at| entries.fields(at));
            names.extend(fields.map(|(name, _)| String::from_utf8_lossy(name).into_owned()));
            if names.contains(field) {
                return Ok(());
            }
            is_enough |= entries.len() == SAMPLE;
        }
    }
    if !is_enough {
        return Ok(());
    }
    let names: Vec<_> = names.iter().take(LISTED).collect();
    Err(Failure::usage(format!("--body-field: the stream's oldest and newest entries have no field {field:?}"))
        .hint(format!("their fields are {names:?}")))
}
