//! The Lua scripts that run on brokers: their texts, their checksums, and what each is for.
//!
//! One text for every supported server. Functions that several scripts use are in `scripts/lib` and are prepended.
//! Every key is declared, except those with a constant name, which take their namespace from the first declared key.
//! A script checks first, writes last and acknowledges last of all, because an error in the middle keeps what was done
//! before. Each is safe to run again with the same arguments, because its reply may have been lost.

/// A script. [`Command::Eval`](crate::command::Command::Eval) runs one, by checksum where the broker has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Script {
    /// Acknowledges entries of partitions that are the caller's.
    Ack,
    /// Answers requests, gives them back, or drops them, and says how many more there are.
    CallAnswer,
    /// Puts one value into a list together with the list's time to live.
    CallAsk,
    /// Gives back the requests that a server held and nobody has in hand.
    CallRecover,
    /// Takes requests in hand, says that their holder lives, and names one that does not.
    CallTake,
    /// Takes scheduled messages out of their bucket.
    Cancel,
    /// Takes over pending entries page by page: from the dead, from `@free`, or one's own lost replies. Moves poison to the
    /// dead letters before any handler sees it.
    Claim,
    /// Copies entries to the dead letters, then acknowledges them.
    Dead,
    /// What waits in a group's buckets and when the first of it is due; which of its retry streams there are; what the
    /// registry says of the group.
    Due,
    /// Registers a topic and its groups, and creates what is missing. Groups of which it hears something later begin anew.
    Ensure,
    /// Removes a consumer's name where it holds nothing.
    Leave,
    /// Gives messages of a list queue back, to be read next.
    ListBack,
    /// Puts a message aside until it is due.
    ListDelay,
    /// Moves what is due to its list queue, and says when the next will be.
    ListDue,
    /// Prolongs the time that held messages of a list queue are safe from others.
    ListHold,
    /// Takes messages of a list queue, no more than one answer should have: each into a list of its own, or for good.
    ListTake,
    /// Moves what is due from a bucket to its stream.
    Move,
    /// Writes down how often an entry in hand has been delivered.
    Note,
    /// Claims messages for one of their copies, or notes that they are done with.
    Once,
    /// Adds entries that were taken from another broker.
    Put,
    /// Removes names of consumers that hold nothing and have been idle for long.
    Reap,
    /// Recreates a deleted group where it was, on a stream that has not been replaced.
    Rejoin,
    /// Hands entries to `@free`, claimable at once.
    Release,
    /// Keeps held entries from being claimed by others.
    Renew,
    /// Moves dead letters back.
    Replay,
    /// Copies entries to the group's bucket, until their retry is due, then acknowledges them.
    Retry,
    /// Puts a message into a topic's bucket until it is due.
    Schedule,
    /// Drops a group's retries of messages that it skips.
    Skip,
    /// Where channels' streams begin and end, and whether what was read last is still there.
    Start,
    /// The last generated id of each stream.
    Tail,
    /// Takes what a group that nobody consumes has not done with, to bring it to another broker.
    Take,
    /// A lease: heartbeat, expiry, renewal, release, sharing and granting of partitions in one call per group.
    Tick,
    /// Removes what every registered group has done with, and what is beyond the topic's caps.
    Trim,
    /// What waits in a bucket, with how long it still has to.
    Waits,
}

impl Script {
    /// All of them.
    pub const ALL: [Self; 34] = [
        Self::Ack,
        Self::CallAnswer,
        Self::CallAsk,
        Self::CallRecover,
        Self::CallTake,
        Self::Cancel,
        Self::Claim,
        Self::Dead,
        Self::Due,
        Self::Ensure,
        Self::Leave,
        Self::ListBack,
        Self::ListDelay,
        Self::ListDue,
        Self::ListHold,
        Self::ListTake,
        Self::Move,
        Self::Note,
        Self::Once,
        Self::Put,
        Self::Reap,
        Self::Rejoin,
        Self::Release,
        Self::Renew,
        Self::Replay,
        Self::Retry,
        Self::Schedule,
        Self::Skip,
        Self::Start,
        Self::Tail,
        Self::Take,
        Self::Tick,
        Self::Trim,
        Self::Waits,
    ];

    /// The Lua text.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Ack => include_str!("scripts/ack.lua"),
            Self::CallAnswer => include_str!("scripts/call_answer.lua"),
            Self::CallAsk => include_str!("scripts/call_ask.lua"),
            Self::CallRecover => include_str!("scripts/call_recover.lua"),
            Self::CallTake => include_str!("scripts/call_take.lua"),
            Self::Cancel => include_str!("scripts/cancel.lua"),
            Self::Claim => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/claim.lua")
            ),
            Self::Dead => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/dead.lua")
            ),
            Self::Due => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/due.lua")
            ),
            Self::Ensure => concat!(include_str!("scripts/lib/namespace.lua"), include_str!("scripts/ensure.lua")),
            Self::Leave => include_str!("scripts/leave.lua"),
            Self::ListBack => include_str!("scripts/list_back.lua"),
            Self::ListDelay => concat!(include_str!("scripts/lib/score.lua"), include_str!("scripts/list_delay.lua")),
            Self::ListDue => include_str!("scripts/list_due.lua"),
            Self::ListHold => include_str!("scripts/list_hold.lua"),
            Self::ListTake => include_str!("scripts/list_take.lua"),
            Self::Move => concat!(include_str!("scripts/lib/fold.lua"), include_str!("scripts/move.lua")),
            Self::Note => include_str!("scripts/note.lua"),
            Self::Once => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/once.lua")
            ),
            Self::Put => include_str!("scripts/put.lua"),
            Self::Reap => include_str!("scripts/reap.lua"),
            Self::Rejoin => include_str!("scripts/rejoin.lua"),
            Self::Release => include_str!("scripts/release.lua"),
            Self::Renew => include_str!("scripts/renew.lua"),
            Self::Replay => include_str!("scripts/replay.lua"),
            Self::Retry => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/lib/score.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/retry.lua")
            ),
            Self::Schedule => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/score.lua"),
                include_str!("scripts/schedule.lua")
            ),
            Self::Skip => include_str!("scripts/skip.lua"),
            Self::Start => include_str!("scripts/start.lua"),
            Self::Tail => include_str!("scripts/tail.lua"),
            Self::Take => concat!(include_str!("scripts/lib/foreign.lua"), include_str!("scripts/take.lua")),
            Self::Tick => include_str!("scripts/tick.lua"),
            Self::Trim => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/trim.lua")
            ),
            Self::Waits => include_str!("scripts/waits.lua"),
        }
    }

    /// The SHA-1 of the text, as `EVALSHA` takes it.
    #[must_use]
    pub const fn sha1(self) -> &'static str {
        match self {
            Self::Ack => "face3bd5dfa5f7281e6a33f5f6df64a805ad992d",
            Self::CallAnswer => "4a978f2d29a4bfb82fbd75d11e8042f2f27d5445",
            Self::CallAsk => "6081eb5d6b805b229d63b097ce1601c82ba863e3",
            Self::CallRecover => "b6fa0f9ca844287ae2c38983ead849e73c1abeb9",
            Self::CallTake => "3dd098331d2a09c7f68f972d6e85f32aad01d75f",
            Self::Cancel => "4624270bf163e7f94508de537cfda8d8ea756e88",
            Self::Claim => "bfbe45017ccd86a7168a632504be24c26e7607f3",
            Self::Dead => "0ff7e07a400d173139a98d3b0bc62230d6df9a29",
            Self::Due => "8332858b041c99d383ea317d851789f8613bc7c3",
            Self::Ensure => "2f15547fee78266bedad5ef8537e9770fa0663cd",
            Self::Leave => "f812d03c0da5bc9fb2b8b47ef1ccea4aeed1b4b8",
            Self::ListBack => "09e0b043e55dcffaa1dd311a28fe043e13b9c637",
            Self::ListDelay => "aa10b4ec47d21f466830371a50da5f8c5f670f2d",
            Self::ListDue => "b578c9a29b3f87bd9683cef92dc91b4c320e5843",
            Self::ListHold => "9a3e02202bf41e003ccc954335c3d27084e9eb56",
            Self::ListTake => "7d1ee2f941820e177076388b15afbc766bfee23e",
            Self::Move => "9387cd5c0300c7fd230c337e07f9b71b7ba63de9",
            Self::Note => "b0349b3a7d253bbe0fa79ec4706bff63c645fd2b",
            Self::Once => "8d0bb8d361d85539e0b555e8a2bfe58b328dc4e3",
            Self::Put => "cdebfb8d884e1942b217282f45a3f9d7fc2a4095",
            Self::Reap => "30c9b16370be8dc223ccde008926dea5449a85e0",
            Self::Rejoin => "292580b80f9d5c29efd9f040cf0e8ef15a5f8de5",
            Self::Release => "56904f4f6465af4154fd7c0d05a97d5526d089bc",
            Self::Renew => "852cf392361157adbabfb2b2a2649f849f0c888a",
            Self::Replay => "c5a15d99607e8c3df0806af7b0441efe091b1634",
            Self::Retry => "e7a6362e20637adbf4898ebf52a9daab3e0ef40b",
            Self::Schedule => "56672be246a1692428ccee97a42e7697dd1ac93e",
            Self::Skip => "a379d221b34738a382ecb59a5ee736ca6707a491",
            Self::Start => "02cded2478bd60c4f1b17f1d7d315182c304e7e1",
            Self::Tail => "5676994c293ad0058782b202f44a10b567a08828",
            Self::Take => "1e6ae59bb1eb18b53f969d118228543c5de5d202",
            Self::Tick => "7fed29bc5f04f088e3922fde0b776de497e2c8db",
            Self::Trim => "80b6d26ecc1d47146a7fd1278025b95c272d85e2",
            Self::Waits => "7eb5a3710af8d4fc31f5419e35e5f0d83a909666",
        }
    }

    pub(crate) const fn bit(self) -> u64 {
        1 << self as u32
    }
}

/// The consumer that holds entries given back; anybody claims from it at once.
pub const FREE: &str = "@free";

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use core::fmt::Write;
    use sha1::{Digest, Sha1};

    #[test]
    fn checksums_are_those_of_the_texts() {
        for script in Script::ALL {
            let hex = Sha1::digest(script.text()).iter().fold(String::new(), |mut hex, byte| {
                write!(hex, "{byte:02x}").unwrap();
                hex
            });
            assert_eq!(script.sha1(), hex, "{script:?}");
        }
    }
}
