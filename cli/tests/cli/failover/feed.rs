//! Numbered messages: a command that sends them, and the check that all arrive.

use std::collections::BTreeSet;
use std::io::{PipeWriter, Write};
use std::time::Duration;

use crate::support::{Running, Said, eventually, flota};

/// A command that sends the numbers from 0 as lines.
pub(super) struct Feed {
    command: Running,
    input: PipeWriter,
    lines: u64,
}

impl Feed {
    pub(super) fn start(args: &[&str]) -> Self {
        let (reader, input) = std::io::pipe().unwrap();
        Self { command: Running::reading(flota(&[args, &["--json"]].concat()), reader), input, lines: 0 }
    }

    pub(super) fn write(&mut self, lines: u64) {
        for _ in 0..lines {
            writeln!(self.input, "{}", self.lines).unwrap();
            self.lines += 1;
        }
    }

    pub(super) fn until_said(&self, text: &str) {
        self.command.until_said(text);
    }

    pub(super) fn interrupt(self) -> Said {
        self.command.signal("INT");
        self.command.ended()
    }

    pub(super) fn end(self) -> (u64, Said) {
        drop(self.input);
        (self.lines, self.command.ended_after(Duration::from_secs(25)))
    }
}

/// Waits until the command has printed every number below `lines`.
pub(super) fn assert_consumed(args: &[&str], lines: u64) {
    let consumer = Running::start(args);
    let missing = || {
        let printed: BTreeSet<String> = consumer.lines().into_iter().collect();
        (0..lines).filter(|n| !printed.contains(&n.to_string())).collect::<Vec<_>>()
    };
    eventually(missing, Vec::is_empty);
}
