//! Progress bars.

use std::io::{self, IsTerminal};
use std::time::Duration;
#[allow(clippy::disallowed_types, reason = "how fast it goes is real time")]
use std::time::Instant;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A stopwatch for real time.
#[allow(clippy::disallowed_types, reason = "how fast it goes is real time")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watch(Instant);

impl Watch {
    #[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "how fast it goes is real time")]
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// A progress bar on standard error, hidden unless that is a terminal.
pub(crate) struct Progress {
    bar: ProgressBar,
    since: Watch,
    simulated_us: u64,
}

impl Progress {
    /// Creates a bar for `length` items, labelled `what`.
    pub(crate) fn over(length: u64, what: &str) -> Self {
        let bar = if io::stderr().is_terminal() {
            ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr_with_hz(5))
        } else {
            ProgressBar::hidden()
        };
        let template = format!("{{bar:30}} {{pos}}/{{len}} {what}  {{msg}}  {{eta}} left");
        if let Ok(style) = ProgressStyle::with_template(&template) {
            bar.set_style(style);
        }
        Self { bar, since: Watch::start(), simulated_us: 0 }
    }

    /// Creates a spinner, for work of unknown length.
    pub(crate) fn endless() -> Self {
        let progress = Self::over(0, "");
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg}") {
            progress.bar.set_style(style);
        }
        progress
    }

    /// Records one finished item and the simulated time that it covered.
    pub(crate) fn one(&mut self, simulated_us: u64) {
        self.simulated_us += simulated_us;
        let seconds = self.since.elapsed().as_secs_f64().max(0.001);
        self.bar.inc(1);
        let seeds = self.bar.position() as f64 / seconds;
        let speed = self.simulated_us as f64 / 1e6 / seconds;
        self.bar.set_message(format!("{seeds:.1}/s, {speed:.0}x real time,"));
    }

    pub(crate) fn say(&self, text: String) {
        self.bar.set_message(text);
        self.bar.tick();
    }

    /// Hides the bar while `write` prints to standard output.
    pub(crate) fn above<R>(&self, write: impl FnOnce() -> R) -> R {
        self.bar.suspend(write)
    }

    pub(crate) fn end(self) {
        self.bar.finish_and_clear();
    }
}
