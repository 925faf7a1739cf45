//! Counters of an engine's activity.

use crate::announce::InvalidDatagram;

/// Counters of an engine's activity since it started. They only increase and are never reset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Datagrams received on the discovery socket.
    pub datagrams: u64,
    /// Datagrams that were not valid announcements, indexed by [`InvalidDatagram::index`].
    pub malformed: [u64; InvalidDatagram::ALL.len()],
    /// Announcements rejected because they have another fleet name.
    pub other_name: u64,
    /// Announcements rejected by the `allow`, `host_names` or `same_sender` setting of discovery.
    pub not_allowed: u64,
    /// Announcements rejected because the fleet had reached its size limit.
    pub fleet_full: u64,
    /// Announcements rejected because their sender announced new brokers too fast.
    pub too_fast: u64,
    /// Readings of the monotonic clock that were earlier than the previous reading.
    pub clock_reversals: u64,
    /// Connection attempts.
    pub dials: u64,
    /// Connections that closed or failed.
    pub closes: u64,
    /// Inputs ignored because their connection no longer existed.
    pub stale_inputs: u64,
    /// Replies with an unexpected structure. Each one closed its connection.
    pub misshapen: u64,
    /// RESP3 push messages received.
    pub pushes: u64,
    /// Commands sent.
    pub commands: u64,
    /// Replies matched to their commands.
    pub replies: u64,
    /// Scripts resent with `EVAL` after a `NOSCRIPT` error.
    pub noscript: u64,
    /// Operations accepted.
    pub ops: u64,
    /// Messages stored.
    pub stored: u64,
    /// Sends retried after an attempt that certainly had no effect.
    pub placed_again: u64,
    /// Sends retried after an ambiguous attempt. Each may have created a duplicate.
    pub ambiguous_again: u64,
    /// Service calls accepted.
    pub calls: u64,
    /// Service calls finished, with or without a reply. `calls - calls_ended` is the number in progress.
    pub calls_ended: u64,
    /// Replies that arrived after their call had finished.
    pub late_answers: u64,
    /// Requests that this process answered as a server.
    pub answered: u64,
    /// Reads that returned no messages.
    pub empty_reads: u64,
    /// Reads that returned messages.
    pub reads: u64,
    /// Messages and requests delivered to the application.
    pub delivered: u64,
    /// Broadcast messages delivered to listeners.
    pub heard: u64,
    /// Broadcast messages trimmed before a listener read them. Gaps of unknown size are not included.
    pub missed: u64,
    /// Messages that had expired when they were read.
    pub expired: u64,
    /// Duplicates skipped by a consumer group or a listener.
    pub duplicates: u64,
    /// Messages delivered without a duplicate check, because no broker answered the check.
    pub unchecked: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// `XACK` commands.
    pub acks: u64,
    /// Acknowledgements that had no effect because another consumer had already settled the message.
    pub acked_elsewhere: u64,
    /// Messages claimed from other consumers.
    pub claimed: u64,
    /// Retries scheduled on a broker.
    pub deferred: u64,
    /// Retries that stayed in flight during their backoff.
    pub blocked: u64,
    /// Due retries and scheduled messages that this process moved to their streams, including those that other
    /// processes scheduled.
    pub moved: u64,
    /// Messages dead-lettered by this process.
    pub dead: u64,
    /// Entries trimmed because every group had acknowledged them, or because of a retention limit.
    pub trimmed: u64,
    /// Trimmed entries that a group had not acknowledged. They are lost to that group.
    pub dropped: u64,
    /// Messages released unprocessed.
    pub released: u64,
    /// Messages in flight that another consumer had taken over.
    pub fenced: u64,
    /// Pending messages that were trimmed from their stream before they were settled.
    pub bodies_lost: u64,
}
