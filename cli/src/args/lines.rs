//! Flags of the commands that send each line of standard input as a message.

use clap::Args;

/// How lines become messages.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LineArgs {
    /// Keep a leading byte order mark and the CR of each CRLF in input lines; by default they are removed
    #[arg(long)]
    pub(crate) raw: bool,
    /// Skip input lines that are empty or only white space; by default they are sent, with a warning
    #[arg(long)]
    pub(crate) skip_blank: bool,
}
