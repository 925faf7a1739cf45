//! Tracks the scripts that a server has cached, and repeats a call as text after `NOSCRIPT`.
//!
//! A repeated call runs after the commands that followed it. So the first call of a script on a server carries the text, and
//! only `SCRIPT FLUSH` or the eviction of a script changes the order.

use alloc::boxed::Box;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::command::{By, Command, Eval};
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;

/// A set of rows of the catalogue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scripts([u64; Lua::ALL.len().div_ceil(64)]);

impl Scripts {
    pub(super) fn contains(self, script: Lua) -> bool {
        self.0[script as usize / 64] >> (script as usize % 64) & 1 == 1
    }

    pub(super) fn set(&mut self, script: Lua, is_member: bool) {
        self.0[script as usize / 64] ^= u64::from(self.contains(script) != is_member) << (script as usize % 64);
    }

    /// Updates a server's cached scripts from its reply to `call`. Returns the command to send if the call must be repeated.
    pub(super) fn on_reply(&mut self, call: ScriptCall, reply: &Reply) -> Option<Command> {
        match reply {
            Reply::Error(error) if error.class() == ErrorClass::NoScript => {
                // `SCRIPT FLUSH` removes all scripts, so assume that none is left.
                *self = Self::default();
                return call.repeat();
            }
            Reply::Error(_) => {}
            _ => self.set(call.script(), true),
        }
        None
    }
}

/// An unanswered call of a script. A call by digest keeps its keys and arguments.
#[derive(Clone, Debug)]
pub(super) enum ScriptCall {
    Text(Lua),
    Eval(Arc<Eval>),
    Raw(Lua, Box<[Bytes]>),
}

impl ScriptCall {
    /// Returns the call that `command` makes, if any. Replaces the digest with the text unless the script `is_cached`.
    pub(super) fn prepare(command: &mut Command, is_cached: impl FnOnce(Lua) -> bool) -> Option<Self> {
        let (script, by) = command.lua()?;
        let by_digest = by == By::Sha1 && is_cached(script);
        match command {
            Command::Eval(eval, _) if by_digest => return Some(Self::Eval(eval.clone())),
            Command::Raw(words) if by_digest => return Some(Self::Raw(script, words.clone())),
            Command::Eval(_, by) => *by = By::Text,
            Command::Raw(words) => words[..2].clone_from_slice(&script.head(By::Text)),
            _ => {}
        }
        Some(Self::Text(script))
    }

    pub(super) fn script(&self) -> Lua {
        match self {
            Self::Text(script) | Self::Raw(script, _) => *script,
            Self::Eval(eval) => eval.script.into(),
        }
    }

    fn repeat(self) -> Option<Command> {
        match self {
            Self::Text(_) => None,
            Self::Eval(eval) => Some(Command::Eval(Arc::unwrap_or_clone(eval).repeated().into(), By::Text)),
            Self::Raw(script, mut words) => {
                words[..2].clone_from_slice(&script.head(By::Text));
                Some(Command::Raw(words))
            }
        }
    }
}
