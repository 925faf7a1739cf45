//! The topic that `consume` and `tail` read.

use clap::Args;

use super::values::name;

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The topic to read
    #[arg(value_parser = name)]
    topic: String,
}

impl SourceArgs {
    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }
}
