//! Sends the commands on the partition of an [adopted](crate::key::adopted_topic) topic to the stream's exact key.

use alloc::sync::Arc;

use bytes::Bytes;

use super::raw;
use crate::command::Command;
use crate::key::{Key, behind_marker};

/// Replaces each marker among the keys of a command, which already start with a namespace of `prefix` bytes.
///
/// Commands that search for keys or delete them reach the marker itself, so that deleting the topic leaves the stream.
pub(crate) fn redirect(command: &mut Command, prefix: usize) {
    let behind = |key: &[u8]| behind_marker(key.get(prefix..)?);
    let replace = |key: &mut Key| {
        if let Some(stream) = behind(key.as_str().as_bytes()) {
            *key = stream;
        }
    };
    match command {
        Command::Add(add) => replace(&mut add.key),
        Command::Ack(ack) => replace(&mut ack.key),
        Command::Consumers(key, _) => replace(key),
        Command::ReadGroup(read) => read.keys.iter_mut().for_each(replace),
        Command::Read(read) => read.from.iter_mut().for_each(|(key, _)| replace(key)),
        Command::Eval(eval, _) if eval.keys.iter().any(|key| behind(key.as_str().as_bytes()).is_some()) => {
            Arc::make_mut(eval).keys.iter_mut().for_each(replace);
        }
        Command::Raw(words) if words.iter().any(|word| behind(word).is_some()) => {
            let name = raw::name(words);
            if !matches!(&*name, "DEL" | "KEYS" | "SCAN" | "UNLINK") {
                for at in raw::keys(&name, words) {
                    if let Some(stream) = behind(&words[at]) {
                        words[at] = Bytes::copy_from_slice(stream.as_str().as_bytes());
                    }
                }
            }
        }
        _ => {}
    }
}
