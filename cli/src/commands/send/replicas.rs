//! Explains sends that failed because `--replicas` could not be met.

use crate::error::Failure;
use crate::fleet::Fleet;
use crate::output;

/// The failure for `summary`, if a broker lacks replicas or refuses the connection for replicated sends. `unwritten`
/// counts the messages that reached no broker, and `ambiguous` is whether any other message may be stored.
pub(super) async fn explain(
    fleet: &Fleet,
    summary: &str,
    unwritten: u64,
    ambiguous: bool,
) -> Result<Option<Failure>, Failure> {
    if unwritten == 0 && !ambiguous {
        return Ok(None);
    }
    let stalls = fleet.client.stalls().await?;
    let find = |code| stalls.iter().find(|stall| stall.code() == code);
    let Some(cause) = find("replicas_missing").or_else(|| find("replication_stalled")) else { return Ok(None) };
    let mut failure = Failure::new("not_replicated", summary);
    for stall in &stalls {
        let broker = stall.broker().map(|broker| format!("{broker}: ")).unwrap_or_default();
        failure = failure.detail(broker + &output::one_line(stall.message()));
    }
    if unwritten > 0 {
        failure =
            failure.detail(format!("{}: not stored, and safe to send again", output::count(unwritten, "message")));
    }
    Ok(Some(cause.remedy().into_iter().fold(failure, Failure::hint)))
}
