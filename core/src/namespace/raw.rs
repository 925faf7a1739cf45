//! Finds the keys among the words of a [`Command::Raw`](crate::command::Command::Raw).
//!
//! A command that is not listed here is taken to have one key, its first argument, as most commands do. An omission
//! therefore makes a command fail rather than reach a key outside the namespace.

use alloc::boxed::Box;
use alloc::string::String;
use core::ops::Range;

use bytes::Bytes;

use super::Names;

/// Prefixes the keys and key patterns of a command, and returns where its reply will have prefixed names.
pub(super) fn add_prefix(prefix: &str, words: &mut Box<[Bytes]>) -> Option<Names> {
    let name = name(words);
    if name == "SCAN" && option(words, 2, "MATCH").is_none() {
        *words = words.iter().cloned().chain(["MATCH".into(), "*".into()]).collect();
    }
    for at in keys(&name, words) {
        words[at] = [prefix.as_bytes(), &words[at]].concat().into();
    }
    match &*name {
        "SCAN" => Some(Names::Scan),
        "KEYS" => Some(Names::All),
        "XREAD" | "XREADGROUP" => Some(Names::Streams),
        "BLPOP" | "BRPOP" | "BZPOPMIN" | "BZPOPMAX" | "LMPOP" | "ZMPOP" | "BLMPOP" | "BZMPOP" => Some(Names::First),
        "CLIENT" if is(words, 1, "LIST") => Some(Names::Clients),
        _ => None,
    }
}

/// The name of the command in upper case.
pub(super) fn name(words: &[Bytes]) -> String {
    words.first().and_then(|word| String::from_utf8(word.to_ascii_uppercase()).ok()).unwrap_or_default()
}

/// The positions of the keys and key patterns.
pub(super) fn keys(name: &str, words: &[Bytes]) -> impl Iterator<Item = usize> + use<> {
    let (range, step) = key_positions(name, words);
    let destination = (has_destination(name) && words.len() > 1).then_some(1);
    destination.into_iter().chain((range.start..range.end.min(words.len())).step_by(step))
}

/// The range of words that holds the keys, and the distance between two keys. The range may exceed the words.
fn key_positions(name: &str, words: &[Bytes]) -> (Range<usize>, usize) {
    let range = match name {
        "ACL" | "ASKING" | "AUTH" | "BGREWRITEAOF" | "BGSAVE" | "CLIENT" | "CLUSTER" | "COMMAND" | "COMMANDLOG"
        | "CONFIG" | "DBSIZE" | "DEBUG" | "DISCARD" | "ECHO" | "EXEC" | "FAILOVER" | "FLUSHALL" | "FLUSHDB"
        | "FUNCTION" | "HELLO" | "INFO" | "LASTSAVE" | "LATENCY" | "LOLWUT" | "MODULE" | "PING" | "PSUBSCRIBE"
        | "PUBLISH" | "PUBSUB" | "PUNSUBSCRIBE" | "REPLICAOF" | "ROLE" | "SAVE" | "SCRIPT" | "SELECT" | "SHUTDOWN"
        | "SLAVEOF" | "SLOWLOG" | "SPUBLISH" | "SUBSCRIBE" | "SWAPDB" | "TIME" | "UNSUBSCRIBE" | "WAIT" | "WAITAOF" => {
            0..0
        }
        "DEL" | "EXISTS" | "MGET" | "PFCOUNT" | "PFMERGE" | "SDIFF" | "SDIFFSTORE" | "SINTER" | "SINTERSTORE"
        | "SUNION" | "SUNIONSTORE" | "TOUCH" | "UNLINK" | "WATCH" => 1..words.len(),
        "BLMOVE" | "BRPOPLPUSH" | "COPY" | "GEOSEARCHSTORE" | "LCS" | "LMOVE" | "RENAME" | "RENAMENX" | "RPOPLPUSH"
        | "SMOVE" | "ZRANGESTORE" => 1..3,
        "BLPOP" | "BRPOP" | "BZPOPMAX" | "BZPOPMIN" => 1..words.len() - 1,
        "MSET" | "MSETNX" => return (1..words.len(), 2),
        "BITOP" => 2..words.len(),
        "MEMORY" | "OBJECT" | "PFDEBUG" | "XGROUP" | "XINFO" => 2..3,
        "LMPOP" | "SINTERCARD" | "ZDIFF" | "ZINTER" | "ZINTERCARD" | "ZMPOP" | "ZUNION" => counted(words, 1),
        "BLMPOP" | "BZMPOP" | "EVAL" | "EVALSHA" | "EVALSHA_RO" | "EVAL_RO" | "FCALL" | "FCALL_RO" | "ZDIFFSTORE"
        | "ZINTERSTORE" | "ZUNIONSTORE" => counted(words, 2),
        "XREAD" => streams(words, 1),
        // The group or the consumer may be called STREAMS.
        "XREADGROUP" => streams(words, 4),
        "SCAN" => option(words, 2, "MATCH").map_or(0..0, |at| at + 1..at + 2),
        _ => 1..2,
    };
    (range, 1)
}

/// Whether the first argument is a key in addition to the counted ones.
fn has_destination(name: &str) -> bool {
    matches!(name, "ZDIFFSTORE" | "ZINTERSTORE" | "ZUNIONSTORE")
}

/// The keys that follow their count.
fn counted(words: &[Bytes], count_at: usize) -> Range<usize> {
    let count = words.get(count_at).and_then(|word| core::str::from_utf8(word).ok()?.parse().ok()).unwrap_or(0);
    count_at + 1..(count_at + 1).saturating_add(count)
}

/// The first half of the words after `STREAMS`.
fn streams(words: &[Bytes], from: usize) -> Range<usize> {
    let Some(at) = (from..words.len()).find(|at| is(words, *at, "STREAMS")) else { return 0..0 };
    at + 1..at + 1 + (words.len() - at - 1) / 2
}

/// The position of an option's name, where the words from `from` on are pairs of name and value. The last one counts.
fn option(words: &[Bytes], from: usize, name: &str) -> Option<usize> {
    (from..words.len()).step_by(2).rfind(|at| is(words, *at, name))
}

fn is(words: &[Bytes], at: usize, name: &str) -> bool {
    words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
}
