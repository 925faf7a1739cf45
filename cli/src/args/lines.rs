//! Flags of the commands that send each line of standard input as a message.

use clap::Args;

/// How lines become messages.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LineArgs {
    /// Keep a leading byte order mark and the CR of each CRLF; by default they are dropped from lines
    #[arg(long)]
    pub(crate) raw: bool,
    /// Skip lines that are empty or only white space; by default they are sent, with a warning
    #[arg(long)]
    pub(crate) skip_blank: bool,
}
