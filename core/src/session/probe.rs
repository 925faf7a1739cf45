//! Proves that two connections reach one server when `INFO` is forbidden: one writes a unique key, the other finds it.

use alloc::string::String;
use core::fmt::Display;

use crate::command::Command;
use crate::script::Lua;

/// A short-lived key.
pub(crate) struct Probe(String);

impl Probe {
    /// `serial` must be unique within the process.
    pub(crate) fn new(process: &str, serial: impl Display) -> Self {
        Self(alloc::format!("streaming:mq:probe:{process}:{serial}"))
    }

    /// For a connection that does not add the namespace's `prefix` by itself.
    pub(crate) fn in_namespace(self, prefix: &str) -> Self {
        Self([prefix, &self.0].concat())
    }

    pub(crate) fn write(&self) -> Command {
        Command::script(Lua::WriteProbe, &[self.0.as_str().into()], &[])
    }

    /// The reply is 1 on the server that ran [`write`](Self::write) and 0 on any other.
    pub(crate) fn find(&self) -> Command {
        Command::words(["EXISTS", &self.0])
    }
}
