//! The loop of the commands that print messages.

use std::time::Duration;

use tokio::time::timeout;

use crate::error::{End, Failure, Outcome};
use crate::fleet::Fleet;
use crate::idle;
use crate::printer::{self, Printer};
use crate::signal::Signals;

/// The most messages that a subscription prefetches by default.
pub(crate) const PREFETCH: u32 = 64;
/// How long a line that is being written may take after a signal.
const LAST_LINE: Duration = Duration::from_secs(1);

/// A subscription whose messages are printed.
pub(crate) trait Source {
    type Message;

    /// Waits for the rate limit, if there is one. Must be cancel safe.
    async fn ready(&mut self) {}

    /// The next message; `None` if the client has stopped. Must be cancel safe.
    async fn next(&mut self) -> Option<Self::Message>;

    /// Whether fetched messages wait for a shared limit.
    fn has_waiting(&self) -> bool {
        false
    }

    /// The output for a message, with its newline; `None` if the message cannot be decoded.
    fn line(&mut self, message: &Self::Message) -> Option<Vec<u8>>;

    /// Settles a message. Must not wait for the broker.
    fn settle(&mut self, message: Self::Message, printed: Printed);
}

/// The result of printing one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Printed {
    Yes,
    No,
    Undecodable,
}

/// `--max` as a limit on messages in flight, if it is at most `limit`. Any further messages would only be released again.
pub(crate) fn max_within(max: Option<u64>, limit: u32) -> Option<u32> {
    u32::try_from(max?).ok().filter(|max| *max <= limit)
}

/// Prints until `max` messages were taken, none came for `idle`, a signal arrives or standard output fails.
pub(crate) async fn print_messages(
    fleet: &Fleet,
    max: Option<u64>,
    idle: Option<Duration>,
    signals: &mut Signals,
    printer: &mut Printer,
    source: &mut impl Source,
) -> Outcome {
    let stop = async {
        tokio::select! {
            end = signals.next() => Ok(end),
            error = printer::closed() => Err::<_, Failure>(printer::write_failure(&error)),
        }
    };
    tokio::pin!(stop);
    for _ in 0..max.unwrap_or(u64::MAX) {
        let message = tokio::select! {
            biased;
            outcome = &mut stop => return outcome,
            message = next_unless_idle(source, fleet, idle) => message?,
        };
        let Some(message) = message else { return Ok(End::Done) };
        let Some(line) = source.line(&message) else {
            source.settle(message, Printed::Undecodable);
            continue;
        };
        let print = printer.print(line);
        tokio::pin!(print);
        let (printed, outcome) = tokio::select! {
            biased;
            result = &mut print => (result.is_ok(), result.err().map(Err)),
            outcome = &mut stop => (matches!(timeout(LAST_LINE, print).await, Ok(Ok(()))), Some(outcome)),
        };
        source.settle(message, if printed { Printed::Yes } else { Printed::No });
        if let Some(outcome) = outcome {
            return outcome;
        }
    }
    Ok(End::Done)
}

/// The next message, or `None` if none came for `idle`. Waiting for a limit is not idle time. Cancel safe.
pub(crate) async fn next_unless_idle<S: Source>(
    source: &mut S,
    fleet: &Fleet,
    idle: Option<Duration>,
) -> Result<Option<S::Message>, Failure> {
    loop {
        source.ready().await;
        tokio::select! {
            biased;
            message = source.next() => return Ok(Some(message.ok_or(flota_tokio::Stopped)?)),
            result = idle::elapsed(fleet, idle) => result?,
        }
        if !source.has_waiting() {
            return Ok(None);
        }
    }
}
