//! The list commands used by list queues and by request and reply.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::ArgSink;
use crate::key::Key;

/// A Redis list command.
#[derive(Clone)]
pub enum OnList {
    /// `LPUSH list message`.
    Push(Key, Bytes),
    /// `BRPOP list seconds`: pops the oldest message of a list queue, waiting if there is none.
    Pop {
        /// The list to pop from.
        from: Key,
        /// How long to wait, in milliseconds.
        block_ms: u32,
    },
    /// `BLMOVE list holder RIGHT LEFT seconds`: moves the oldest message of a list queue to an in-flight list, waiting
    /// if there is none.
    Take {
        /// The source list.
        from: Key,
        /// The list that holds the message until it is settled.
        to: Key,
        /// How long to wait, in milliseconds.
        block_ms: u32,
    },
    /// `DEL key…`: acknowledges messages by deleting their in-flight lists.
    Delete(Vec<Key>),
    /// `BLPOP list… seconds`: pops the head of the first non-empty list, waiting if all are empty.
    Left {
        /// The lists to pop from.
        from: Vec<Key>,
        /// How long to wait, in milliseconds.
        block_ms: u32,
    },
    /// `LPOP list count`: pops up to `count` values from the head.
    LeftMany(Key, u32),
    /// `BLMOVE list holder LEFT LEFT seconds`: moves the head of a list to an in-flight list, waiting if there is none.
    TakeLeft {
        /// The source list.
        from: Key,
        /// The list that holds the value until it is settled.
        to: Key,
        /// How long to wait, in milliseconds.
        block_ms: u32,
    },
}

impl OnList {
    pub(crate) fn args(&self, sink: &mut impl ArgSink) {
        let key = |sink: &mut _, key: &Key| ArgSink::bytes(sink, key.as_str().as_bytes());
        match self {
            Self::Push(list, message) => {
                sink.count(3);
                sink.word("LPUSH");
                key(sink, list);
                sink.body(message);
            }
            Self::Pop { from, block_ms } => {
                sink.count(3);
                sink.word("BRPOP");
                key(sink, from);
                sink.bytes(seconds(*block_ms).as_bytes());
            }
            Self::Take { from, to, block_ms } => {
                sink.count(6);
                sink.word("BLMOVE");
                key(sink, from);
                key(sink, to);
                sink.word("RIGHT");
                sink.word("LEFT");
                sink.bytes(seconds(*block_ms).as_bytes());
            }
            Self::Delete(keys) => {
                sink.count(1 + keys.len());
                sink.word("DEL");
                keys.iter().for_each(|of| key(sink, of));
            }
            Self::Left { from, block_ms } => {
                sink.count(2 + from.len());
                sink.word("BLPOP");
                from.iter().for_each(|of| key(sink, of));
                sink.bytes(seconds(*block_ms).as_bytes());
            }
            Self::LeftMany(list, most) => {
                sink.count(3);
                sink.word("LPOP");
                key(sink, list);
                sink.int(i64::from(*most));
            }
            Self::TakeLeft { from, to, block_ms } => {
                sink.count(6);
                sink.word("BLMOVE");
                key(sink, from);
                key(sink, to);
                sink.word("LEFT");
                sink.word("LEFT");
                sink.bytes(seconds(*block_ms).as_bytes());
            }
        }
    }

    pub(crate) fn block_ms(&self) -> Option<u32> {
        match self {
            Self::Pop { block_ms, .. }
            | Self::Take { block_ms, .. }
            | Self::Left { block_ms, .. }
            | Self::TakeLeft { block_ms, .. } => Some(*block_ms),
            Self::Push(..) | Self::Delete(_) | Self::LeftMany(..) => None,
        }
    }
}

/// Formats a timeout as fractional seconds. The minimum is 1 ms, because 0 would block forever.
fn seconds(ms: u32) -> alloc::string::String {
    let ms = ms.max(1);
    format!("{}.{:03}", ms / 1_000, ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_timeout_is_never_sent_as_block_forever() {
        assert_eq!([0, 50, 2_000].map(seconds), ["0.001", "0.050", "2.000"]);
    }
}
