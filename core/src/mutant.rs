//! Mutants: deliberate bugs that show that the simulator's oracles can fail.
//!
//! A check that has never failed may not check anything. Each mutant changes one decision, at the place where the
//! engine or a script makes it, and none panics by itself. `flota-sim mutants` enables each in turn and expects the
//! invariant that it targets to be violated.
//!
//! Mutants take effect only with the `mutants` feature, and only in an engine whose configuration names one. Without
//! the feature, every check for a mutant is `false` at compile time.

use core::fmt;
use core::str::FromStr;

use crate::script::Lua;

macro_rules! mutants {
    ($($variant:ident $(in $part:ident)?, $name:literal, [$($invariant:literal),+], $what:literal;)* @controls $($control:ident, $label:literal, $bug:literal;)*) => {
        /// A deliberate bug that can be enabled in an engine.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutant {
            $(#[doc = $what] $variant,)*
            $(#[doc = $bug] $control,)*
        }

        impl Mutant {
            /// The mutants of the job controls and of other parts that no plan uses. The tests of `flota_sim::apps` catch them.
            pub const CONTROLS: &'static [Self] = &[$(Self::$control,)*];

            /// All other mutants, grouped by the part of Flota that they affect.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the name used on the command line, such as `ack-at-delivery`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                    $(Self::$control => $label,)*
                }
            }

            /// Returns the numbers of the invariants that the mutant violates. The first is its target; the others may
            /// be violated earlier in a run.
            #[must_use]
            pub const fn invariants(self) -> &'static [u8] {
                match self {
                    $(Self::$variant => &[$($invariant),+],)*
                    $(Self::$control)|* => &[],
                }
            }

            /// Returns a one-line description of the bug.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self {
                    $(Self::$variant => $what,)*
                    $(Self::$control => $bug,)*
                }
            }

            const fn part(self) -> Option<Part> {
                match self {
                    $($(Self::$variant => Some(Part::$part),)?)*
                    _ => None,
                }
            }
        }
    };
}

mutants! {
    // ---- sending ----
    LostIsStored, "lost-is-stored", [1], "a send whose connection closed before the reply is reported as stored";
    DeadLetterSkipped, "dead-letter-skipped", [1, 27], "a message to be dead-lettered is acknowledged without being copied";
    StartNow, "start-now", [1, 19], "a new group that should start at the oldest message starts at the end";
    GiveUpForgetsDoubt, "give-up-forgets-doubt", [2], "an ambiguous send that finds no other broker is reported as not sent";
    CancelNotSent, "cancel-not-sent", [2], "a cancelled send is reported as not sent although it was written";
    LostIsRefused, "lost-is-refused", [3], "a send whose connection closed before the reply is reported as refused";
    RefusalHidesDoubt, "refusal-hides-doubt", [3], "an ambiguous send that another broker refuses is reported as refused";
    CancelKeepsOp, "cancel-keeps-op", [4], "a cancelled operation is kept, so its reply resolves it a second time";
    OrphanUnresolved, "orphan-unresolved", [4], "an operation is dropped without a result when its connection closes";
    DeadlineSurvivesPlacement, "deadline-survives-placement", [4, 2, 41], "an operation that has a broker still fails at its deadline for finding one";
    BodyShort, "body-short", [5], "the last byte of a body is cut off";
    OnceAgain, "once-again", [6], "an at-most-once send is repeated after its connection closed before the reply";
    SentShort, "sent-short", [6, 2], "each report of written commands counts one too few";
    OrphansUnsent, "orphans-unsent", [6, 2], "commands that are unanswered when a connection closes count as never sent";
    WaitSkipped, "wait-skipped", [72], "a replicated send is confirmed by the primary's reply alone";
    WaitCountIgnored, "wait-count-ignored", [72], "a WAIT that timed out confirms its messages";
    WaitOutlivesConnection, "wait-outlives-connection", [72], "a WAIT on a new connection confirms the messages of the lost one";
    PromotionIgnored, "promotion-ignored", [74], "a primary stays in use after its replica has been promoted";
    ResendDropped, "resend-dropped", [74], "sends that a promoted replica lacks are neither sent again nor reported";
    WaitTimeoutRewrites, "wait-timeout-rewrites", [72], "after a WAIT timeout, messages are written to the same broker again";
    DeadlineUnarmed, "deadline-unarmed", [7], "no timer is set for the deadline of a waiting operation";
    DeadlineEarly, "deadline-early", [7], "a waiting operation fails one second before its deadline";
    CancelRemovesSlot, "cancel-removes-slot", [8, 1, 41], "cancelling removes the reply slot, so later replies match the wrong commands";
    ErrorKeepsSlot, "error-keeps-slot", [8, 1], "an error reply does not consume its slot, so later replies are mismatched";
    // ---- keys ----
    MovedKeysOvertake, "moved-keys-overtake", [54], "messages of a moved key do not wait for those sent to its previous broker";
    KeysLeaveAtOnce, "keys-leave-at-once", [55], "a key moves as soon as its broker cannot accept messages";
    StrictPipelined, "strict-pipelined", [54], "with pinned keys, a message does not wait for the reply to the previous one";
    // ---- expiry and deduplication ----
    ExpiredDelivered, "expired-delivered", [56], "an expired message is delivered";
    CopyInHandAcked, "copy-in-hand-acked", [57], "a duplicate is acknowledged while the other copy is still in flight";
    CopiesUnasked, "copies-unasked", [57], "a message is delivered before its deduplication check has finished";
    // ---- broadcast ----
    ListenerJumps, "listener-jumps", [31], "a subscriber that reconnects resumes at the end of the stream";
    LaterFromItsEnd, "later-from-its-end", [31], "a subscriber reads a newly discovered broker from the end of the stream";
    BackUnnoticed, "back-unnoticed", [31], "a subscriber keeps its cursor on a broker whose data and clock went back";
    CopiesHeard, "copies-heard", [58], "a subscriber receives a duplicate twice";
    ChannelUncapped, "channel-uncapped", [35], "a publisher omits the channel's length cap";
    GapUnsaid, "gap-unsaid", [59], "messages that were trimmed before a subscriber read them are not reported";
    // ---- the fleet ----
    GraceSkipped, "grace-skipped", [9, 12], "a silent broker expires after its interval, without the grace period";
    HeardNotProlonged, "heard-not-prolonged", [9, 12], "an announcement does not extend the lifetime of a known broker";
    LivenessNotRearmed, "liveness-not-rearmed", [10, 12], "an expiry timer that fired early is not set again";
    ExpiryLate, "expiry-late", [10, 12], "a silent broker gets twice the grace period";
    DownKeepsRotation, "down-keeps-rotation", [11, 17], "a withdrawn broker stays in the rotation";
    DownIgnored, "down-ignored", [12, 11], "a `down` announcement is ignored";
    DownOfAnyone, "down-of-anyone", [12, 11], "a `down` from any announcer of an address counts, not just from the newest";
    RejoinIgnored, "rejoin-ignored", [12], "a departed broker that is announced again does not rejoin";
    EmptyForgotten, "empty-forgotten", [12], "a consumer forgets a departed broker that is empty but reachable";
    SecondAddressIgnored, "second-address-ignored", [12], "a known GUID at a new address is ignored";
    OtherFleetHeard, "other-fleet-heard", [13, 12], "announcements with another fleet's name are accepted";
    MalformedProlongs, "malformed-prolongs", [13, 12, 10], "a malformed datagram extends every broker's lifetime by a minute";
    NetworkUnchecked, "network-unchecked", [14, 13, 12], "the client connects to announced addresses outside the allowed networks";
    HostNameDialled, "host-name-dialled", [14, 13, 12], "the client connects to announced host names although they are not allowed";
    FullTableGrows, "full-table-grows", [15, 13, 12, 41], "a full fleet accepts new brokers";
    // ---- routing ----
    RunForGood, "run-for-good", [16], "the broker that received a message also receives all later ones";
    RotationRestarts, "rotation-restarts", [16], "the rotation restarts at its first broker with every burst";
    LoadIgnored, "load-ignored", [70], "a slow broker gets the same share of sends and calls as the others";
    SlowNeverProbed, "slow-never-probed", [70], "a slow broker is never probed, so it does not regain its share";
    SlowBrokerHoardsCredit, "slow-broker-hoards-credit", [71], "a read on a slow broker reserves all available credit";
    UnkeyedByHash, "unkeyed-by-hash", [16], "unkeyed messages are routed as if they all had the same key";
    DrainKeepsRotation, "drain-keeps-rotation", [17], "a draining broker stays in the rotation";
    RefusingKept, "refusing-kept", [17], "a connected broker that refuses every command stays in the rotation";
    OnePerFlush, "one-per-flush", [18, 38], "each flush routes only one operation";
    RoomForgotten, "room-forgotten", [18, 16], "a connection that has capacity again does not return to the rotation";
    // ---- consuming ----
    ClaimNever, "claim-never", [19], "entries that other consumers left pending are never claimed";
    OutageIsSilence, "outage-is-silence", [78], "entries are claimed before their owners can reconnect after an outage";
    ReaderNotRedialled, "reader-not-redialled", [19], "a lost read connection is not reopened";
    GroupPerProcess, "group-per-process", [20, 19], "each process reads with its own consumer group";
    ClaimOwnInHand, "claim-own-in-hand", [20, 29], "recovery after a lost read reclaims entries that are in flight or already done";
    LostAckIsTold, "lost-ack-is-told", [20, 45], "an acknowledgement whose reply was lost counts as confirmed";
    AckAtDelivery, "ack-at-delivery", [21, 1], "a message is acknowledged when it is delivered";
    BatchIndex, "batch-index", [21, 1, 20], "a delivery carries the next entry of its batch";
    ReleaseAcks, "release-acks", [21, 1], "a released message is acknowledged";
    ClaimAlive, "claim-alive", [26], "entries are claimed from live consumers";
    LimitOffByOne, "limit-off-by-one", [27], "a message is delivered once more than the limit allows";
    BackoffHalved, "backoff-halved", [28], "a retry is due after half its delay";
    RetryNotDue, "retry-not-due", [28], "retries are due immediately";
    RetryNever, "retry-never", [28, 19], "due retries are never moved to the retry stream";
    RetryStreamUnread, "retry-stream-unread", [19, 28, 48], "retry streams are never read";
    AttemptForgotten, "attempt-forgotten", [27, 28], "a retry does not record its attempt number";
    ScheduledAtOnce, "scheduled-at-once", [53], "a scheduled message is stored without its delay";
    ScheduledUnmoved, "scheduled-unmoved", [53, 19], "due scheduled messages are never moved to their partition";
    IdlePollSkipped, "idle-poll-skipped", [73], "an idle consumer looks for scheduled messages only with each claim scan";
    ProbeIgnored, "probe-ignored", [73, 53, 19], "a quiet consumer does not poll when its probe finds something";
    RetryForAll, "retry-for-all", [52], "due retries are moved to the partition, where every group reads them";
    RetryAsRelease, "retry-as-release", [28, 27], "a retry is released immediately and not counted as an attempt";
    CapOnAll, "cap-on-all", [1, 19], "a topic without a cap keeps only the newest ten messages of each partition";
    CapHalved, "cap-halved", [35], "a topic keeps half as many messages as its cap allows";
    EveryoneWatches, "everyone-watches", [76], "every idle member of a large group waits with XREAD, so each message wakes all";
    EveryoneKeepsHouse, "everyone-keeps-house", [76], "every member of a large group scans, polls and trims by itself";
    WakeUpDropped, "wake-up-dropped", [77], "a watcher without credit does not pass its role to an idle member";
    ReleaseUnnoticed, "release-unnoticed", [77], "a released entry waits for the next claim scan";
    ShortageIgnored, "shortage-ignored", [77], "a consumer reads nothing while its free credit does not cover every stream";
    CreditNotReserved, "credit-not-reserved", [29], "a read reserves no credit for the entries that it fetches";
    CreditLeaked, "credit-leaked", [29, 41, 19], "a completed read keeps its reserved credit";
    CreditFreedTwice, "credit-freed-twice", [29, 41], "a verdict frees the credit of two messages";
    OrphansForgotten, "orphans-forgotten", [45, 19], "entries fetched by a lost read are never recovered, even by a claim scan";
    ReadLossForgotten, "read-loss-forgotten", [45], "entries fetched by a lost read are recovered only by a claim scan";
    RetryOrphanDropped, "retry-orphan-dropped", [45], "a retry is not scheduled again after its reply was lost";
    // ---- exclusive partitions ----
    TakeoverSkipped, "takeover-skipped", [22, 45, 19], "a new owner reads new messages before it claims the partition's pending ones";
    NextAtOnce, "next-at-once", [22], "the next message of an ordering queue is delivered without waiting";
    BlockPasses, "block-passes", [22], "later messages overtake a blocking retry";
    AckUnasked, "ack-unasked", [25], "messages are acknowledged without checking partition ownership";
    OldVerdictSent, "old-verdict-sent", [25], "a verdict from before a partition was lost is sent once it is reacquired";
    FencedIsTold, "fenced-is-told", [25], "a fenced verdict is reported as effective";
    LapseUnnoticed, "lapse-unnoticed", [46, 22, 25], "fetched messages are delivered before the lease is checked for expiry";
    ReleasedInHand, "released-in-hand", [51], "a partition is released without checking for messages in flight";
    // ---- retention ----
    NameWithPending, "name-with-pending", [36, 1, 19], "the script deletes a consumer that has pending entries";
    TrimAll, "trim-all", [47, 1], "the script trims all entries, including unacknowledged ones";
    // ---- leases: the member ----
    BeliefTooLong in Lease, "belief-too-long", [24, 23], "a member counts the lease TTL from the reply instead of the request";
    BeliefByTimer in Lease, "belief-by-timer", [23, 24], "a member treats a lease as valid until its timer fires, however late";
    NewestUntold in Lease, "newest-untold", [23], "a member does not send the newest token that it has seen";
    ReleaseBelieved in Lease, "release-believed", [23], "a member treats a released partition as its own until the reply arrives";
    SameAfterLapse in Lease, "same-after-lapse", [49], "after its lease expires, a member still claims to match the server's generation";
    SequenceRestarts in Lease, "sequence-restarts", [49], "a member restarts its tick sequence on each connection";
    SurplusKept in Lease, "surplus-kept", [49], "a member keeps more partitions than its share";
    DeafStays in Lease, "deaf-stays", [49], "a member whose reads have stopped keeps its membership";
    HoldingsForgotten in Lease, "holdings-forgotten", [50], "a member gives up its partitions when it loses its connection";
    ReleaseBeforeDrain in Lease, "release-before-drain", [51], "a partition is released while its messages are in flight";
    // ---- leases: the script ----
    SequenceUnchecked in Lease, "sequence-unchecked", [23], "the script executes a tick that arrives after a newer one";
    GraceIgnored in Lease, "grace-ignored", [23], "after a restart, the script grants partitions without a grace period";
    LossUnnoticed in Lease, "loss-unnoticed", [23], "the script does not notice that one of its keys is gone";
    ShareUnasked in Lease, "share-unasked", [23], "the script grants a partition that another member owns";
    StepUnnoticed in Lease, "step-unnoticed", [49], "the script does not notice that the server's clock went back";
    ShareRoundedUp in Lease, "share-rounded-up", [49], "the script rounds each share up";
    LateKept in Lease, "late-kept", [49], "the script never removes expired members";
    TokenCounts in Lease, "token-counts", [46], "a token is the server's last token plus one";
    TokenByClock in Lease, "token-by-clock", [46], "a token is the server's time";
    PlaceByTime in Lease, "place-by-time", [50], "members are ordered by the time of their last full tick";
    OomStopsReads, "oom-stops-reads", [48, 19], "a broker whose memory is full is no longer read";
    // ---- list queues ----
    ListDoneAtDelivery, "list-done-at-delivery", [30], "a list message is removed when it is delivered";
    ListNotProlonged, "list-not-prolonged", [60], "the hold on an in-flight list message is never extended";
    ListSweepNever, "list-sweep-never", [30], "list messages held by dead consumers are never requeued";
    ListCopied, "list-copied", [30], "the script that schedules a list retry also leaves the message in flight";
    ListNameCut, "list-name-cut", [30], "a list message is requeued under the first two parts of its queue's name";
    ListAwaitsTurn, "list-awaits-turn", [77], "a list consumer without the turn leaves overdue messages to the consumer that has it";
    ListDeaf, "list-deaf", [61], "a list consumer ignores the notification that a message is due";
    ListDelayIgnored, "list-delay-ignored", [61], "a delayed list message is stored without its delay";

    // ---- request-reply ----
    AnswerToAnyCall, "answer-to-any-call", [32], "a reply resolves a different call from the one that it names";
    OneMinuteServed, "one-minute-served", [33], "a server reads only the requests of the current minute on its own clock";
    HeldForGood, "held-for-good", [34, 33], "a server waits for requests before it has created the list that holds them";
    ChecksFindNothing, "checks-find-nothing", [33], "a server ignores the requests that a check finds between its polls";
    ChecksSilent, "checks-silent", [65], "a server's checks renew no deadline";
    CensusSparesDead, "census-spares-dead", [77], "a server ignores the dead servers that its census finds";
    SilentWhileStopping, "silent-while-stopping", [65], "a stopping server sends no heartbeats although it has requests in flight";
    // ---- operators ----
    TakenIsGone in Driver, "taken-is-gone", [62], "a drain acknowledges a message before it is stored on another broker";
    DrainSkipsWait in Driver, "drain-skips-wait", [74], "a drain writes to a primary that may have been replaced, and does not wait for replicas";
    DrainTrustsSource in Driver, "drain-trusts-source", [74], "a drain ignores the groups that only other brokers know";
    DrainForgetsAttempt in Driver, "drain-forgets-attempt", [75], "a moved message loses its delivery count";
    DrainForgetsDueTime in Driver, "drain-forgets-due-time", [75], "a moved message that is scheduled becomes due at once";
    DrainForgetsExpiry in Driver, "drain-forgets-expiry", [75], "a moved message no longer expires";
    DrainForgetsHandled in Driver, "drain-forgets-handled", [75], "a drain does not copy the records with which groups deduplicate";
    DrainIgnoresProducers in Driver, "drain-ignores-producers", [74, 63], "a drain on stop succeeds before producers have noticed it";
    DrainReusesKeys in Driver, "drain-reuses-keys", [63, 74, 75], "a drain on stop misses the keys that appear after its first walk";
    DrainSkipsReorder in Driver, "drain-skips-reorder", [75], "a drain leaves a key's newer messages before the moved ones";
    RequeueSkipsChosen in Driver, "requeue-skips-chosen", [75], "the script leaves a key's newer messages where they are";
    MarkIgnored, "mark-ignored", [63], "producers ignore that a broker is draining";
    PausedReads, "paused-reads", [64], "a paused group keeps reading";
    // ---- resources and shutdown ----
    LeaseForGood, "lease-for-good", [34], "the script sets no TTL on one of a group's lease keys";
    BackoffSkipped, "backoff-skipped", [37, 40], "a lost connection is reopened without backoff";
    ReaderDoubled, "reader-doubled", [37, 41], "a second read connection is opened";
    FiresEarly, "fires-early", [38], "a timer fires up to 200 ms early if the engine is polled";
    OneTimerPerTimeout, "one-timer-per-timeout", [39], "each timeout fires only one timer, however many are due";
    RenewSpins, "renew-spins", [40], "the renewal timer fires every millisecond";
    BacklogBytesLeaked, "backlog-bytes-leaked", [41], "an operation that times out or is cancelled keeps its backlog bytes";
    ConnTimerLeaked, "conn-timer-leaked", [41], "a closed connection leaves its timer behind";
    StopNever, "stop-never", [42], "a shutdown has no deadline and waits for replies that never come";
    StopsAtOnce, "stops-at-once", [42], "a shutdown skips its grace period";
    StopFailsBacklog, "stop-fails-backlog", [79], "a shutdown fails the sends and calls that wait for a broker at once";
    WaitAfterStop, "wait-after-stop", [42], "a stopped engine still returns a deadline";
    GlobalCounter, "global-counter", [43], "a process-wide counter affects the connect timeout";
    // ---- the driver ----
    DriverDropsDelivery in Driver, "driver-drops-delivery", [44, 19], "the driver passes on only the last delivery of a burst";
    FailingWorkerKeepsSpeed in Driver, "failing-worker-keeps-speed", [78], "a worker that fails every message fetches at full speed";
    DriverSentUnreported in Driver, "driver-sent-unreported", [6, 2, 44], "the driver does not report the commands that it has written";
    // ---- permanent faults ----
    OutageKeepsCredit, "outage-keeps-credit", [66], "a verdict for an unavailable broker takes up all credit of its subscription";
    QuietNeverTrimmed, "quiet-never-trimmed", [67], "a stream is trimmed only after an acknowledgement";
    StallUnreported, "stall-unreported", [68], "a lasting stall produces no warning";
    SignatureUnchecked, "signature-unchecked", [69], "a signature is accepted whatever its MAC";
    StaleAccepted, "stale-accepted", [69], "a signature is accepted whatever its time";
    ReplayAccepted, "replay-accepted", [69], "a fresh signature is accepted out of order";
    @controls
    CancellationIgnored, "cancellation-ignored", "a tracking consumer starts a job that has a cancel mark";
    CancellationCoversName, "cancellation-covers-name", "a cancellation also covers the later runs of a name";
    OldRecordKept, "old-record-kept", "records state no run, so an earlier success hides a later failure";
    EndUnrecorded, "end-unrecorded", "the script stores only the records of running jobs and quick successes";
    TurnKept, "turn-kept", "the script leaves a tenant that it has served at the front";
    OtherPermitsIgnored, "other-permits-ignored", "the script grants permits without counting those of other workers";
    TickUnclaimed, "tick-unclaimed", "a scheduler sends a tick without its claim";
    LostScheduleUnnoticed, "lost-schedule-unnoticed", "a heartbeat does not report that a broker has lost its schedules";
    WaitIgnoresMarks, "wait-ignores-marks", "a wait looks for cancel marks only in its lookups";
    TaskLimitIgnored, "task-limit-ignored", "every task gets the attempts of its set";
    TaskNameUnchecked, "task-name-unchecked", "a set of tasks runs every send of a unique name";
    PostponingUsesAttempt, "postponing-uses-attempt", "a worker retries a task that it does not know, as after a failure";
    DuplicateHasOutcome, "duplicate-has-outcome", "a skipped duplicate is reported as a job that is done";
    CrashHasNoOutcome, "crash-has-no-outcome", "a dead letter that a claim makes after crashes is not reported";
    HandoverForgetsDelay, "handover-forgets-delay", "the next consumer runs a blocking retry at once";
    OneRecordBroker, "one-record-broker", "limits, ticks and cancel marks are checked on one broker instead of two";
    TenantsShareQueue, "tenants-share-queue", "all tenants wait in one queue";
    PutBackOvertaken, "put-back-overtaken", "a message that waits for a limit is overtaken by the next of its key";
    ClaimKeepsTurn, "claim-keeps-turn", "a backlog is claimed to its end before other streams get credit";
    PriorityIgnored, "priority-ignored", "a strict pool gives a limit's grants to its members in turn";
    TenantPermitsLocal, "tenant-permits-local", "each worker counts a tenant's running jobs by itself";
    OtherViewsIgnored, "other-views-ignored", "a limit is checked only on the pair of this worker's brokers";
    CopyReplacesRoster, "copy-replaces-roster", "a process forgets the roster entries that the last copy lacks";
    RosterUnrepaired, "roster-unrepaired", "a stale copy of the roster is not repaired";
    OnlySeedsPolled, "only-seeds-polled", "a client follows the roster only at its bootstrap addresses";
    MissingReplicaIgnored, "missing-replica-ignored", "a new client uses a listed primary at once although it lacks a replica";
    ExpiredNotVisited, "expired-not-visited", "a client never returns to a listed broker that has expired";
    StrangerAdmitted, "stranger-admitted", "any server at a listed address counts as the listed broker";
    InheritedRosterFollowed, "inherited-roster-followed", "a reader follows the roster of a restored snapshot";
    InheritedRosterKept, "inherited-roster-kept", "an announcer keeps the roster of a restored snapshot";
    DepartedStoreUnchecked, "departed-store-unchecked", "a departed broker is read whatever its store id is";
    BrakeWithoutEvidence, "brake-without-evidence", "a failing worker pauses although no other worker succeeds";
    SuspectsOverlap, "suspects-overlap", "suspected poison messages of different subscriptions run together";
    LastAttemptShared, "last-attempt-shared", "the last attempt after a crash runs beside other jobs";
    PayloadPagesDropped, "payload-pages-dropped", "a read with separate payloads delivers only its first page";
    ConnectingUnasked, "connecting-unasked", "a new consumer looks for duplicates only on the brokers that were ready first";
    RecordAlwaysByDigest, "record-always-by-digest", "a final record goes by digest to a server that keeps losing its scripts";
    SwitchOnDiscovery, "switch-on-discovery", "a producer gives a new broker its keys as soon as it finds it";
    SwitchWithoutPause, "switch-without-pause", "moving keys use their old broker until the very moment of the switch";
    KeysBeforeDiscovery, "keys-before-discovery", "a new producer sends keys before it has heard every broker";
    GateSkipped, "gate-skipped", "an ordered group reads a new broker at once";
    GateOpensEarly, "gate-opens-early", "an ordered group reads a new broker once the older ones answer";
    GateTrustsFirstBroker, "gate-trusts-first-broker", "a new ordered consumer reads a broker before it has heard the older ones";
    GateNeverOpens, "gate-never-opens", "an ordered group waits without a bound for a blocked older broker";
    GateOpensSilently, "gate-opens-silently", "an ordered group stops waiting for an older broker without a report";
    NarrowReadHoardsCredit, "narrow-read-hoards-credit", "a reader of few streams takes the credit that another is waiting for";
    TakeoverOvertakesRetries, "takeover-overtakes-retries", "a new owner claims newer messages before a moved backlog";
    CatchUpHoardsCredit, "catch-up-hoards-credit", "a moved backlog is read to its end before any other partition";
    OnlySourceHeld, "only-source-held", "a drain holds an ordered group only on the draining broker";
    SourceNotHeld, "source-not-held", "a drain moves an ordered backlog while a consumer still owns its partition";
    BacklogsUnmerged, "backlogs-unmerged", "a drain leaves a moved backlog behind the whole backlog of its target";
    OwnLockPostpones, "own-lock-postpones", "a moved message that finds its own deduplication lock is overtaken";
    HoldKept, "hold-kept", "a drain does not release the groups that it has held";
    ReorderingForgotten, "reordering-forgotten", "a repeated drain does not restore the order of what was moved earlier";
    BacklogSkipsHome, "backlog-skips-home", "a drain moves a backlog to a key's latest broker, past one that has newer messages";
    OvertakingUnreported, "overtaking-unreported", "a drain does not report that a group has read newer messages elsewhere";
    OverlapUnreported, "overlap-unreported", "a drain does not report that its keys may go on to a broker that drains too";
    AbsentGroupUnreported, "absent-group-unreported", "the drain of a new broker overlooks an ordered group that has not run since the join";
}

/// A part of Flota whose mutants need their own kind of simulation.
enum Part {
    Lease,
    Driver,
}

/// A mutant's change to a Lua script: one text substitution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The script to change.
    pub script: Lua,
    /// The text to replace, which occurs exactly once in the script.
    pub from: &'static str,
    /// The replacement.
    pub to: &'static str,
}

impl Mutant {
    /// Returns whether the mutant is in the lease machine or its script, which the simulator tests without an engine.
    #[must_use]
    pub const fn is_in_lease(self) -> bool {
        matches!(self.part(), Some(Part::Lease))
    }

    /// Returns the script change, if the mutant is in a script and not in the engine. The simulated broker applies it.
    #[must_use]
    pub const fn patch(self) -> Option<Patch> {
        let (script, from, to) = match self {
            Self::SequenceUnchecked => (Lua::Tick, "if n(ARGV[12]) <= n(h[9]) then return { 'stale' } end", ""),
            Self::GraceIgnored => (Lua::Tick, "if upto > now then grace = math.max(grace, upto) end", ""),
            Self::LossUnnoticed => (Lua::Tick, "n(ARGV[7]) > fence or bare", "false"),
            Self::ShareUnasked => (Lua::Tick, "if not own[p] then", "if not own[p] or own[p][2] ~= me then"),
            Self::StepUnnoticed => (Lua::Tick, "local back = clock - now > 1000", "local back = false"),
            Self::ShareRoundedUp => (Lua::Tick, "(r < P % M and 1 or 0)", "(P % M > 0 and 1 or 0)"),
            Self::LateKept => (Lua::Tick, "if m ~= me then", "if false then"),
            Self::TokenCounts => (Lua::Tick, "fence = math.max(fence + 1, us); put", "fence = fence + 1; put"),
            Self::TokenByClock => (Lua::Tick, "fence = math.max(fence + 1, us); put", "fence = us; put"),
            Self::PlaceByTime => {
                (Lua::Tick, "redis.call('ZADD', KEYS[4], ARGV[2], me)", "redis.call('ZADD', KEYS[4], s(now), me)")
            }
            Self::LeaseForGood => {
                (Lua::Tick, "for i = 1, 4 do redis.call('PEXPIRE'", "for i = 2, 4 do redis.call('PEXPIRE'")
            }
            Self::NameWithPending => (Lua::Leave, "if r.pending == 0 then", "if true then"),
            Self::ListCopied => (Lua::ListDelay, "for i = 3, #KEYS do redis.call('DEL', KEYS[i]) end", ""),
            Self::TrimAll => (
                Lua::Trim,
                "gone = xtrim(KEYS[1], 'MINID', '~', low, 'LIMIT', L)",
                "gone = redis.call('XTRIM', KEYS[1], 'MAXLEN', 0)",
            ),
            #[cfg(feature = "std")]
            Self::RequeueSkipsChosen => (Lua::Requeue, "ARGV[i])[1], true)", "ARGV[i])[1], false)"),
            #[cfg(feature = "std")]
            Self::EndUnrecorded => (Lua::Track, "elseif may_write then", "elseif may_write and is_running then"),
            Self::TurnKept => (Lua::TakeTurns, "if served[1] then", "if false then"),
            #[cfg(feature = "std")]
            Self::OtherPermitsIgnored => (Lua::Permits, "total = total + count", ""),
            #[cfg(feature = "std")]
            Self::LostScheduleUnnoticed => (Lua::Heartbeat, "return added", "return 0"),
            _ => return None,
        };
        Some(Patch { script, from, to })
    }

    /// Returns whether the mutant is in the driver, so that only a full-fidelity run can catch it.
    #[must_use]
    pub const fn is_in_driver(self) -> bool {
        matches!(self.part(), Some(Part::Driver))
    }
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for parsing an unknown mutant name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoSuchMutant;

impl fmt::Display for NoSuchMutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("unknown mutant name")
    }
}

impl core::error::Error for NoSuchMutant {}

impl FromStr for Mutant {
    type Err = NoSuchMutant;

    fn from_str(name: &str) -> Result<Self, NoSuchMutant> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name).ok_or(NoSuchMutant)
    }
}

/// Returns a different number on each call: the kind of process-wide state that an engine must not depend on.
#[cfg(feature = "mutants")]
pub(crate) fn global_count() -> u64 {
    use core::sync::atomic::{AtomicU64, Ordering};
    static COUNT: AtomicU64 = AtomicU64::new(0);
    COUNT.fetch_add(1, Ordering::Relaxed)
}

#[cfg(not(feature = "mutants"))]
pub(crate) const fn global_count() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn names_are_kebab_case_unique_and_read_back() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        for mutant in Mutant::ALL {
            assert_eq!(mutant.name().parse(), Ok(*mutant));
            let debug: alloc::string::String = alloc::format!("{mutant:?}");
            assert_eq!(mutant.name().replace('-', ""), debug.to_lowercase());
        }
        assert_eq!("".parse::<Mutant>(), Err(NoSuchMutant));
    }

    #[test]
    fn each_patch_matches_its_script_exactly_once() {
        for patch in Mutant::ALL.iter().chain(Mutant::CONTROLS).filter_map(|mutant| mutant.patch()) {
            assert_eq!(patch.script.text().matches(patch.from).count(), 1, "{}", patch.from);
        }
    }

    #[test]
    fn every_invariant_has_a_mutant() {
        let proved: BTreeSet<u8> = Mutant::ALL.iter().map(|mutant| mutant.invariants()[0]).collect();
        let all: BTreeSet<u8> = (1..=79).collect();
        assert_eq!(proved, all);
    }
}
