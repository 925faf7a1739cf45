//! Planted faults: one mistake each, of the kind a programmer makes, so that the simulator's oracles can be seen to fail.
//!
//! An oracle that nobody has ever seen fail is no evidence. Each fault here changes one decision where the right one is
//! made, and none of them crashes by itself. They exist only with the feature `mutants`, and even then an engine has one
//! only if its configuration names it; without the feature every question after one is `false` at compile time.

use core::fmt;
use core::str::FromStr;

use crate::script::Script;

macro_rules! mutants {
    ($($variant:ident, $name:literal, [$($invariant:literal),+], $what:literal;)*) => {
        /// A planted fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutant {
            $(#[doc = $what] $variant,)*
        }

        impl Mutant {
            /// Every one, in the order of the invariants they prove.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Its name on a command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// The invariants it is meant to break. The first is the one it proves; the others may be noticed before it.
            #[must_use]
            pub const fn invariants(self) -> &'static [u8] {
                match self {
                    $(Self::$variant => &[$($invariant),+],)*
                }
            }

            /// The mistake, in one line.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self {
                    $(Self::$variant => $what,)*
                }
            }
        }
    };
}

mutants! {
    // ---- sending ----
    LostIsStored, "lost-is-stored", [1], "a send whose connection died unanswered is reported as stored";
    DeadLetterSkipped, "dead-letter-skipped", [1, 27], "what is to become a dead letter is acknowledged without the copy";
    StartNow, "start-now", [1, 19], "a new group that is to start with the oldest message starts now";
    GiveUpForgetsDoubt, "give-up-forgets-doubt", [2], "a send that may be stored and finds no broker again is reported as not sent";
    CancelNotSent, "cancel-not-sent", [2], "a cancelled send is reported as not sent although it was";
    LostIsRefused, "lost-is-refused", [3], "a send whose connection died unanswered is reported as refused";
    RefusalHidesDoubt, "refusal-hides-doubt", [3], "a send that may be stored and was refused elsewhere later is reported as refused";
    CancelKeepsOp, "cancel-keeps-op", [4], "a cancelled operation is answered and kept: its answer answers it again";
    OrphanUnresolved, "orphan-unresolved", [4], "an operation of a connection that closes is forgotten without an answer";
    DeadlineSurvivesPlacement, "deadline-survives-placement", [4, 2, 41], "a placed operation still gives up when it would have waited for long enough";
    BodyShort, "body-short", [5], "the last byte of a body is cut off";
    OnceAgain, "once-again", [6], "a send at most once is placed again after a connection died unanswered";
    SentShort, "sent-short", [6, 2], "each report of sent commands counts one too few";
    OrphansUnsent, "orphans-unsent", [6, 2], "whatever is unanswered at a close counts as never sent";
    DeadlineUnarmed, "deadline-unarmed", [7], "no timer waits for the end of a waiting operation";
    DeadlineEarly, "deadline-early", [7], "a waiting operation gives up a second early";
    CancelRemovesSlot, "cancel-removes-slot", [8, 1, 41], "cancelling removes the place of the answer, so that answers shift";
    ErrorKeepsSlot, "error-keeps-slot", [8, 1], "an error leaves its place in the line of answers, so that answers shift";
    // ---- keys ----
    MovedKeysOvertake, "moved-keys-overtake", [54], "messages of a key that moves do not wait for those on their way to the broker before";
    KeysLeaveAtOnce, "keys-leave-at-once", [55], "a key leaves its home as soon as that cannot take messages";
    StrictPipelined, "strict-pipelined", [54], "where keys have fixed brokers, the next message of a key does not wait for the answer to the last";
    // ---- expiry and copies ----
    ExpiredDelivered, "expired-delivered", [56], "an expired message is handed out";
    CopyInHandAcked, "copy-in-hand-acked", [57], "a copy is acknowledged because another one is in somebody's hands";
    CopiesUnasked, "copies-unasked", [57], "a message is handed out before anybody said whether it was handled";
    // ---- broadcast ----
    ListenerJumps, "listener-jumps", [31], "a listener that lost its connection goes on from the end of the stream";
    LaterFromItsEnd, "later-from-its-end", [31], "a broker that a listener meets later is read from the end of the stream";
    BackUnnoticed, "back-unnoticed", [31], "a listener waits for ids that a broker with older data and a clock that is behind gives out much later";
    CopiesHeard, "copies-heard", [58], "a message that was stored twice is heard twice";
    ChannelUncapped, "channel-uncapped", [35], "whoever publishes does not say how many messages are to be kept";
    GapUnsaid, "gap-unsaid", [59], "nobody says that messages were removed before a listener had read them";
    // ---- the fleet ----
    GraceSkipped, "grace-skipped", [9, 12], "a silent broker expires after its interval, without the grace";
    HeardNotProlonged, "heard-not-prolonged", [9, 12], "an announcement of a known broker does not prolong it";
    LivenessNotRearmed, "liveness-not-rearmed", [10, 12], "the expiry timer that fired early is not armed again";
    ExpiryLate, "expiry-late", [10, 12], "a silent broker has the grace twice";
    DownKeepsRotation, "down-keeps-rotation", [11, 17], "a broker that said goodbye stays in the rotation";
    DownIgnored, "down-ignored", [12, 11], "a goodbye is ignored";
    DownOfAnyone, "down-of-anyone", [12, 11], "a goodbye counts whoever of an address says it";
    RejoinIgnored, "rejoin-ignored", [12], "a departed broker that is announced again stays departed";
    SecondAddressIgnored, "second-address-ignored", [12], "a known GUID at a new address is ignored";
    OtherFleetHeard, "other-fleet-heard", [13, 12], "announcements of another fleet's name are believed";
    MalformedProlongs, "malformed-prolongs", [13, 12, 10], "a malformed datagram prolongs every broker by a minute";
    NetworkUnchecked, "network-unchecked", [14, 13, 12], "announced addresses outside the allowed networks are dialled";
    HostNameDialled, "host-name-dialled", [14, 13, 12], "announced host names are dialled although they are not allowed";
    FullTableGrows, "full-table-grows", [15, 13, 12, 41], "a full fleet accepts newcomers";
    // ---- choosing a broker ----
    RunForGood, "run-for-good", [16], "whoever has got a message gets all that follow";
    RotationRestarts, "rotation-restarts", [16], "the rotation starts at its first broker with every burst";
    UnkeyedByHash, "unkeyed-by-hash", [16], "messages without a key are placed as if all had the same";
    DrainKeepsRotation, "drain-keeps-rotation", [17], "a broker that is being emptied stays in the rotation";
    RefusingKept, "refusing-kept", [17], "a connected broker that refuses everything stays in the rotation";
    OnePerFlush, "one-per-flush", [18, 38], "each burst places one operation";
    RoomForgotten, "room-forgotten", [18, 16], "a lane that has room again is not put back into the rotation";
    // ---- consuming ----
    ClaimNever, "claim-never", [19], "what other consumers left pending is never claimed";
    ReaderNotRedialled, "reader-not-redialled", [19], "a lost reader connection is not opened again";
    GroupPerProcess, "group-per-process", [20, 19], "each process reads under a group of its own";
    ClaimOwnInHand, "claim-own-in-hand", [20, 29], "recovery after a lost read claims back what is in hand or acknowledged already";
    LostAckIsTold, "lost-ack-is-told", [20, 45], "an acknowledgement whose answer was lost counts as done";
    AckAtDelivery, "ack-at-delivery", [21, 1], "a message is acknowledged when it is delivered";
    BatchIndex, "batch-index", [21, 1, 20], "a delivery shows the next entry of its batch";
    ReleaseAcks, "release-acks", [21, 1], "a message that is given back is acknowledged";
    ClaimAlive, "claim-alive", [26], "entries of consumers that are alive are claimed";
    LimitOffByOne, "limit-off-by-one", [27], "a message is delivered once more than the limit";
    BackoffHalved, "backoff-halved", [28], "a retry comes after half its delay";
    RetryNotDue, "retry-not-due", [28], "retries are due at once";
    RetryNever, "retry-never", [28, 19], "retries that are due are never moved";
    RetryStreamUnread, "retry-stream-unread", [19, 28, 48], "retry streams are never read";
    AttemptForgotten, "attempt-forgotten", [27, 28], "a retry does not say which attempt it is";
    ScheduledAtOnce, "scheduled-at-once", [53], "a message that is to wait is stored at once";
    ScheduledUnmoved, "scheduled-unmoved", [53, 19], "scheduled messages that are due are never moved";
    RetryForAll, "retry-for-all", [52], "retries that are due are moved to the partition, where every group gets them";
    RetryAsRelease, "retry-as-release", [28, 27], "a retry is given back at once and does not count";
    CapOnAll, "cap-on-all", [1, 19], "of a topic without a cap the newest ten messages of a partition are kept";
    CapHalved, "cap-halved", [35], "half as many messages are kept as a topic's cap allows";
    CreditNotReserved, "credit-not-reserved", [29], "a read reserves no credit for what it brings";
    CreditLeaked, "credit-leaked", [29, 41, 19], "an answered read keeps its credit";
    CreditFreedTwice, "credit-freed-twice", [29, 41], "a verdict frees the credit of two messages";
    OrphansForgotten, "orphans-forgotten", [45, 19], "what a lost read took is forgotten, and no survey explains it";
    ReadLossForgotten, "read-loss-forgotten", [45], "what a lost read took is left to the surveys";
    RetryOrphanDropped, "retry-orphan-dropped", [45], "a retry whose answer was lost is not put away again";
    // ---- exclusive partitions ----
    TakeoverSkipped, "takeover-skipped", [22, 45, 19], "new messages of a partition are read before what is pending there is taken over";
    NextAtOnce, "next-at-once", [22], "the next of a line is handed out at once";
    BlockPasses, "block-passes", [22], "a retry that blocks lets pass what is behind it";
    AckUnasked, "ack-unasked", [25], "messages are acknowledged without asking who has the partition";
    OldVerdictSent, "old-verdict-sent", [25], "what is said of a message whose partition was lost is said when it is back";
    FencedIsTold, "fenced-is-told", [25], "a verdict that came too late is told as one that took effect";
    LapseUnnoticed, "lapse-unnoticed", [46, 22, 25], "what has arrived is handed out before anybody looks whether its partition was lost";
    ReleasedInHand, "released-in-hand", [51], "a partition is given up without looking at what is in hand";
    // ---- what is kept ----
    NameWithPending, "name-with-pending", [36, 1, 19], "the script deletes a consumer with what is pending under its name";
    TrimAll, "trim-all", [47, 1], "the script trims everything, whoever has not done with it";
    // ---- leases: the member ----
    BeliefTooLong, "belief-too-long", [24, 23], "a lease is believed for its whole time from the answer on";
    BeliefByTimer, "belief-by-timer", [23, 24], "a lease is believed until a timer ends it, however late that fires";
    NewestUntold, "newest-untold", [23], "a member does not tell the newest token it has seen";
    ReleaseBelieved, "release-believed", [23], "a partition that is released is believed until the answer";
    SameAfterLapse, "same-after-lapse", [49], "after a lapse a member still agrees with the server's generation";
    SequenceRestarts, "sequence-restarts", [49], "a member counts its ticks anew on each connection";
    SurplusKept, "surplus-kept", [49], "a member keeps what is more than its share";
    DeafStays, "deaf-stays", [49], "a member that reads nothing stays in line";
    HoldingsForgotten, "holdings-forgotten", [50], "a member that loses its connection gives up what it holds";
    ReleaseBeforeDrain, "release-before-drain", [51], "a partition is released while its messages are in hand";
    // ---- leases: the script ----
    SequenceUnchecked, "sequence-unchecked", [23], "the script executes a tick that comes after a later one";
    GraceIgnored, "grace-ignored", [23], "the script grants at once what it may have granted before a restart";
    LossUnnoticed, "loss-unnoticed", [23], "the script does not notice that one of its keys is gone";
    ShareUnasked, "share-unasked", [23], "the script grants what somebody else owns";
    StepUnnoticed, "step-unnoticed", [49], "the script does not notice that the server's clock went back";
    ShareRoundedUp, "share-rounded-up", [49], "the script rounds each share up";
    LateKept, "late-kept", [49], "the script forgets nobody";
    TokenCounts, "token-counts", [46], "a token is one more than the last that the server remembers";
    TokenByClock, "token-by-clock", [46], "a token is the server's time";
    PlaceByTime, "place-by-time", [50], "the place in line is given by the time of the last full tick";
    OomStopsReads, "oom-stops-reads", [48, 19], "a broker whose memory is full is not read any more";
    // ---- list queues ----
    ListDoneAtDelivery, "list-done-at-delivery", [30], "a message of a list queue is done with when it is delivered";
    ListNotProlonged, "list-not-prolonged", [60], "messages of list queues are not held for longer than at first";
    ListSweepNever, "list-sweep-never", [30], "what dead consumers of a list queue held is never put back";
    ListCopied, "list-copied", [30], "the script that has a message of a list queue wait for its next try leaves it in hand, too";
    ListNameCut, "list-name-cut", [30], "it is put back into the queue that the first two parts of the name say";
    ListDeaf, "list-deaf", [61], "a consumer of a list queue that is told that a message is due waits for its next look";
    ListDelayIgnored, "list-delay-ignored", [61], "a message to a list queue that is to wait is stored at once";

    // ---- requests and replies ----
    AnswerToAnyCall, "answer-to-any-call", [32], "an answer resolves some call, and not the one that it names";
    OneMinuteServed, "one-minute-served", [33], "a server looks for requests of this minute alone, by its own clock";
    HeldForGood, "held-for-good", [34, 33], "a server waits for requests without having made the list that holds them";
    SilentWhileStopping, "silent-while-stopping", [65], "a server that stops does not say that it lives, although it has requests in hand";
    // ---- operators ----
    TakenIsGone, "taken-is-gone", [62], "what is moved from a broker that is emptied is acknowledged before it is elsewhere";
    MarkIgnored, "mark-ignored", [63], "whoever sends does not heed that a broker is being emptied";
    PausedReads, "paused-reads", [64], "a paused group reads on";
    // ---- hygiene ----
    LeaseForGood, "lease-for-good", [34], "the script lets what it keeps about a group's leases stay for ever";
    BackoffSkipped, "backoff-skipped", [37, 40], "a lost connection is dialled again at once";
    ReaderDoubled, "reader-doubled", [37, 41], "a reader connection is opened although there is one";
    FiresEarly, "fires-early", [38], "a timer fires up to 200 ms early if somebody asks";
    OneTimerPerTimeout, "one-timer-per-timeout", [39], "one timer fires at a time, however many are due";
    RenewSpins, "renew-spins", [40], "the renewal timer is due again a millisecond later";
    BacklogBytesLeaked, "backlog-bytes-leaked", [41], "an operation that gives up or is cancelled keeps its bytes of the backlog";
    ConnTimerLeaked, "conn-timer-leaked", [41], "a connection that ends leaves its timer behind";
    StopNever, "stop-never", [42], "a shutdown has no end of its own and waits for answers that do not come";
    StopsAtOnce, "stops-at-once", [42], "a shutdown does not wait for its grace";
    WaitAfterStop, "wait-after-stop", [42], "a stopped engine still names the time of its next timer";
    GlobalCounter, "global-counter", [43], "a counter of the whole process decides how long a dial may take";
    // ---- the driver ----
    DriverDropsDelivery, "driver-drops-delivery", [44, 19], "of the deliveries of one burst the driver hands out the last";
    DriverSentUnreported, "driver-sent-unreported", [6, 2, 44], "the driver does not report what it has written";
    // ---- permanent faults ----
    OutageKeepsCredit, "outage-keeps-credit", [66], "a verdict for an unavailable broker takes up all credit of its subscription";
    QuietNeverTrimmed, "quiet-never-trimmed", [67], "a stream is trimmed only after an acknowledgement";
    StallUnreported, "stall-unreported", [68], "a lasting stall produces no warning";
}

/// What a mistake changes in a script: the text that stands there once, and what stands there instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The script.
    pub script: Script,
    /// What is replaced.
    pub from: &'static str,
    /// By what.
    pub to: &'static str,
}

impl Mutant {
    /// Whether it is in the lease machine or its script, which are run by themselves.
    #[must_use]
    pub const fn is_in_lease(self) -> bool {
        (self as u8) >= (Self::BeliefTooLong as u8) && (self as u8) <= (Self::PlaceByTime as u8)
    }

    /// What it changes in a script, for those that are there and not in the engine: whoever plays the server applies it.
    #[must_use]
    pub const fn patch(self) -> Option<Patch> {
        let (from, to) = match self {
            Self::SequenceUnchecked => ("if n(ARGV[12]) <= n(h[9]) then return { 'stale' } end", ""),
            Self::GraceIgnored => ("if upto > now then grace = math.max(grace, upto) end", ""),
            Self::LossUnnoticed => ("n(ARGV[7]) > fence or bare", "false"),
            Self::ShareUnasked => ("if not own[p] then", "if not own[p] or own[p][2] ~= me then"),
            Self::StepUnnoticed => ("local back = clock - now > 1000", "local back = false"),
            Self::ShareRoundedUp => ("(r < P % M and 1 or 0)", "(P % M > 0 and 1 or 0)"),
            Self::LateKept => ("if m ~= me then", "if false then"),
            Self::TokenCounts => ("fence = math.max(fence + 1, us); put", "fence = fence + 1; put"),
            Self::TokenByClock => ("fence = math.max(fence + 1, us); put", "fence = us; put"),
            Self::PlaceByTime => {
                ("redis.call('ZADD', KEYS[4], ARGV[2], me)", "redis.call('ZADD', KEYS[4], s(now), me)")
            }
            Self::NameWithPending => {
                return Some(Patch { script: Script::Leave, from: "if r.pending == 0 then", to: "if true then" });
            }
            Self::ListCopied => {
                let from = "for i = 3, #KEYS do redis.call('DEL', KEYS[i]) end";
                return Some(Patch { script: Script::ListDelay, from, to: "" });
            }
            Self::LeaseForGood => {
                let (from, to) = ("for i = 1, 4 do redis.call('PEXPIRE'", "for i = 2, 4 do redis.call('PEXPIRE'");
                return Some(Patch { script: Script::Tick, from, to });
            }
            Self::TakenIsGone => {
                let (from, to) = (
                    "out[#out + 1] = { p[1], f }",
                    "out[#out + 1] = { p[1], f }; redis.call('XACK', KEYS[1], g, p[1])",
                );
                return Some(Patch { script: Script::Take, from, to });
            }
            Self::TrimAll => {
                let (from, to) = (
                    "gone = redis.call('XTRIM', KEYS[1], 'MINID', '~', low, 'LIMIT', L)",
                    "gone = redis.call('XTRIM', KEYS[1], 'MAXLEN', 0)",
                );
                return Some(Patch { script: Script::Trim, from, to });
            }
            _ => return None,
        };
        Some(Patch { script: Script::Tick, from, to })
    }

    /// Whether it is in the driver, so that an engine that is driven by something else never shows it.
    #[must_use]
    pub const fn is_in_driver(self) -> bool {
        matches!(self, Self::DriverDropsDelivery | Self::DriverSentUnreported)
    }
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A name that is no planted fault's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoSuchMutant;

impl fmt::Display for NoSuchMutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no planted fault has this name")
    }
}

impl core::error::Error for NoSuchMutant {}

impl FromStr for Mutant {
    type Err = NoSuchMutant;

    fn from_str(name: &str) -> Result<Self, NoSuchMutant> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name).ok_or(NoSuchMutant)
    }
}

/// A number that no two calls in a process get: what an engine must never depend on.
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
    fn what_a_fault_changes_in_a_script_stands_there_once() {
        for patch in Mutant::ALL.iter().filter_map(|mutant| mutant.patch()) {
            assert_eq!(patch.script.text().matches(patch.from).count(), 1, "{}", patch.from);
        }
    }

    #[test]
    fn every_invariant_of_the_core_has_a_fault_that_proves_it() {
        let proved: BTreeSet<u8> = Mutant::ALL.iter().map(|mutant| mutant.invariants()[0]).collect();
        let all: BTreeSet<u8> = (1..=68).collect();
        assert_eq!(proved, all);
    }
}
