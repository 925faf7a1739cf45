//! `--yes` for the destructive commands that do not require it.

use clap::Args;

/// `topic delete` and `clear` require `--yes`, so people also pass it to the other commands that delete messages.
#[derive(Debug, Args)]
pub(crate) struct OptionalYes {
    /// Has no effect, because this command needs no confirmation
    #[arg(long = "yes", hide = true)]
    _yes: bool,
}
