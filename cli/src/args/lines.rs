//! Flags of the commands that send each line of standard input as a message.

use clap::Args;

/// How lines become messages.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LineArgs {
    /// Keep input lines as they are; by default UTF-16 becomes UTF-8, and a leading byte order mark and the CR of each
    /// CRLF are removed
    #[arg(long)]
    pub(crate) raw: bool,
    /// Skip input lines that are empty or only white space; by default they are sent, with a warning
    #[arg(long)]
    pub(crate) skip_blank: bool,
}
