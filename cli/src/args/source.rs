//! The topic or stream that `consume` and `tail` read.

use clap::Args;
use flota_core::topic::TopicSpec;

use super::values::name;

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The topic to read
    #[arg(value_parser = source, required_unless_present = "stream")]
    topic: Option<String>,
    /// Read the existing stream KEY instead of a topic. Each entry is a JSON object of its fields, and the stream is not
    /// trimmed. A namespace does not apply to KEY. Other commands know the stream as the topic @KEY
    #[arg(long, value_name = "KEY", value_parser = stream, conflicts_with = "topic")]
    stream: Option<String>,
}

impl SourceArgs {
    /// The topic's name, which starts with `@` for a stream.
    pub(crate) fn topic(&self) -> &str {
        self.topic.as_deref().or(self.stream.as_deref()).unwrap_or_default()
    }
}

fn source(text: &str) -> Result<String, String> {
    name(text).map_err(|why| format!("{why}; use --stream to read an existing stream by its key"))
}

/// The name of the topic that stands for a stream.
pub(super) fn stream(key: &str) -> Result<String, String> {
    TopicSpec::adopted(key).map(|spec| spec.name().into()).map_err(|why| why.to_string())
}
