//! Declares each script once: its name, its file, and the files of `scripts/lib` that are prepended to it, in order.
//!
//! A script that runs by `EVAL` is sent as text each time, so it must be short or rare. One that runs by `EVALSHA` is repeated
//! after `NOSCRIPT`, so its caller must allow for later commands that overtake it.
//!
//! After a change to a row or to a Lua file, `.ci/quick scripts` rewrites the digests.

use bytes::Bytes;

use super::digests::DIGESTS;

macro_rules! catalogue {
    ($(#[$cfg:meta] $folder:literal by $verb:ident { $($row:ident: $file:literal $(uses $($library:ident),+)?;)+ })+) => {
        /// A row of the catalogue. It is public only for Flota's own crates, and any release may change the rows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        #[doc(hidden)]
        pub enum Lua {
            $($(#[$cfg] $row,)+)+
        }

        impl Lua {
            /// All rows.
            pub const ALL: &'static [Self] = &[$($(#[$cfg] Self::$row,)+)+];
        }

        static ROWS: &[Row] = &[$($(#[$cfg] Row {
            name: stringify!($row),
            verb: stringify!($verb),
            files: &[$($(concat!("scripts/lib/", stringify!($library), ".lua"),)+)? concat!($folder, "/", $file, ".lua")],
            text: concat!(
                $($(include_str!(concat!("../scripts/lib/", stringify!($library), ".lua")),)+)?
                include_str!(concat!("../", $folder, "/", $file, ".lua"))
            ),
        },)+)+];
    };
}

catalogue! {
    // The variants of `Script`, in its order.
    #[cfg(true)]
    "scripts" by EVALSHA {
        Ack: "ack";
        CallAnswer: "call_answer";
        CallAsk: "call_ask";
        CallRecover: "call_recover";
        CallTake: "call_take";
        Cancel: "cancel" uses run, ended;
        Claim: "claim" uses fold, payload, foreign, clock, dead_letter, run, record, marks, padded, last_attempt;
        Dead: "dead" uses fold, payload, foreign, clock, dead_letter;
        Due: "due" uses namespace, memory;
        Ensure: "ensure" uses namespace, clock;
        Leave: "leave" uses delete_consumer;
        ListBack: "list_back";
        ListDelay: "list_delay" uses score;
        ListDue: "list_due";
        ListHold: "list_hold";
        ListTake: "list_take";
        Move: "move" uses fold, clock;
        Note: "note";
        Once: "once" uses namespace, memory;
        Put: "put";
        Reap: "reap" uses delete_consumer;
        Rejoin: "rejoin";
        Release: "release" uses turn_record;
        Renew: "renew" uses ownership;
        Replay: "replay" uses payload;
        Retry: "retry" uses fold, namespace, memory, score, payload, foreign;
        Schedule: "schedule" uses fold, score, run, ended, marks;
        Skip: "skip" uses clock;
        Start: "start" uses clock;
        Tail: "tail";
        Take: "take" uses payload, foreign;
        Tick: "tick";
        Trim: "trim" uses namespace, memory, clock, payload, payload_trim;
        Waits: "waits";
        // Those of fair groups and of crowds.
        FreeHandled: "free_handled" uses namespace, memory, padded, payload, payload_trim;
        TakeTurns: "take_turns" uses namespace, memory, fold, payload, json, tenant_queues, tenant_sort, last_attempt;
        Turn: "turn" uses turn_record;
        // If `NOSCRIPT` reorders two heartbeats, that costs at most a full scan.
        ListHeartbeat: "list_heartbeat";
        // Polled while an ordered group waits for older stores.
        Progress: "progress" uses namespace, clock;
    }
    // The other scripts of the engine. Those of the handshake, and the cursor of list recovery, must not be reordered.
    #[cfg(true)]
    "scripts" by EVAL {
        CallCensus: "call_census";
        CheckScripts: "check_scripts";
        Gate: "gate";
        ListCursor: "list_cursor";
        Listings: "listings";
        Payloads: "payloads" uses payload;
        Positions: "positions";
        Wake: "wake";
        WriteProbe: "write_probe";
    }
    // The job controls.
    #[cfg(feature = "std")]
    "driver/controls/scripts" by EVALSHA {
        CountWaiting: "count" uses ownership;
        Expiring: "expiring";
        Heartbeat: "heartbeat";
        Marked: "marked" uses marks;
        NewMarks: "new_marks";
        Permits: "permits" uses forced;
        Recur: "recur";
        Refund: "refund";
        Tokens: "tokens" uses forced;
        Track: "track" uses namespace, memory, run, record, marks;
        Views: "views";
    }
    // Lookups of jobs are polled.
    #[cfg(feature = "std")]
    "driver/admin/scripts" by EVALSHA {
        FindJob: "find_job" uses namespace, memory, padded, run;
    }
    // The rest of the admin API, and the command.
    #[cfg(feature = "std")]
    "driver/admin/scripts" by EVAL {
        Added: "added";
        BucketPut: "bucket_put" uses run;
        CheckAcl: "check_acl";
        CheckWrite: "check_write";
        Continuity: "continuity";
        CountEntries: "count";
        DeadReasons: "dead_reasons";
        DelayedPut: "delayed_put";
        DeleteEntries: "delete_entries" uses payload, payload_trim;
        EndSkipped: "end_skipped" uses padded, run, ended;
        Failures: "failures" uses clock;
        HandledGet: "handled_get";
        HandledPut: "handled_put";
        Hold: "hold";
        JobsPage: "jobs_page" uses padded, payload;
        Lag: "lag";
        LastBefore: "last_before" uses clock;
        Mark: "mark";
        MarkAgain: "mark_again";
        MarkMoved: "mark_moved";
        MarkShutdown: "mark_shutdown";
        NoteOrder: "note_order";
        Oldest: "oldest" uses clock;
        Page: "page" uses payload;
        ProbeQueues: "probe_queues";
        ProbeStreams: "probe_streams";
        QueuePage: "queue_page";
        QueueRemove: "queue_remove";
        RecordsGet: "records_get";
        RecordsPut: "records_put" uses run, record;
        ReleaseBacklog: "release_backlog" uses delete_consumer;
        RemoveBacklog: "remove_backlog" uses payload, payload_trim;
        ReorderLock: "reorder_lock";
        Requests: "requests";
        Requeue: "requeue" uses clock, fold, padded;
        RetryOrigins: "retry_origins" uses clock;
        Roster: "roster";
        RunNow: "run_now" uses fold, clock;
        ScanDatabase: "scan_database";
        TakeBacklog: "take_backlog" uses payload, foreign, padded;
        Tenants: "tenants" uses namespace, clock, json, tenant_queues;
        TopicSettings: "topic_settings";
        Unlock: "unlock";
        UnmarkShutdown: "unmark_shutdown";
        Walk: "walk" uses namespace;
    }
}

struct Row {
    name: &'static str,
    verb: &'static str,
    files: &'static [&'static str],
    text: &'static str,
}

impl Lua {
    /// The script that a command runs, if the command is `EVAL` or `EVALSHA` of a row.
    #[must_use]
    pub fn run_by(command: &[Bytes]) -> Option<Self> {
        let mut rows = Self::ALL.iter().copied();
        match command {
            [verb, text, ..] if verb == "EVAL" => rows.find(|row| text == row.text()),
            [verb, sha1, ..] if verb == "EVALSHA" => rows.find(|row| sha1 == row.sha1()),
            _ => None,
        }
    }

    /// The name in traces and reports, such as `TakeTurns`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        ROWS[self as usize].name
    }

    /// The paths of the libraries and then of the script, under `core/src`.
    #[must_use]
    pub const fn files(self) -> &'static [&'static str] {
        ROWS[self as usize].files
    }

    /// The Lua source, with its libraries.
    #[must_use]
    pub const fn text(self) -> &'static str {
        ROWS[self as usize].text
    }

    /// The SHA-1 digest of the source in hexadecimal.
    #[must_use]
    pub const fn sha1(self) -> &'static str {
        DIGESTS[self as usize]
    }

    pub(crate) fn is_sent_by_digest(self) -> bool {
        ROWS[self as usize].verb == "EVALSHA"
    }
}
