//! Logging to standard error, as text or JSON.

use std::fmt;
use std::time::Duration;

use flota_core::output::Warning;
use flota_tokio::{Diagnostic, FleetEvent, FleetEvents};
use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::LogArgs;
use crate::error::Failure;
use crate::output::{self, Style};
use crate::sink::STDERR;
use crate::terminal;
use crate::variables::variable;

/// Installs the logger. The level comes from the flags, then from `RUST_LOG`, and is `warn` by default.
pub(crate) fn start(args: &LogArgs, json: bool) -> Result<(), Failure> {
    let level = match (args.quiet, args.verbose) {
        (true, _) => Some(LevelFilter::ERROR),
        (false, 0) => None,
        (false, 1) => Some(LevelFilter::INFO),
        (false, 2) => Some(LevelFilter::DEBUG),
        (false, _) => Some(LevelFilter::TRACE),
    };
    let filter = match level {
        Some(level) => Targets::new().with_default(level),
        None => filter_of(&variable("RUST_LOG").unwrap_or_default())?,
    };
    // `follow` logs these after a delay.
    let filter = filter.with_target("flota::settings", LevelFilter::OFF);
    // kube logs each failed request as an error. The announcer reports an outage once.
    let is_debug = filter.would_enable("kube_client", &tracing::Level::DEBUG);
    let filter = if is_debug { filter } else { filter.with_target("kube_client", LevelFilter::OFF) };
    let style = Style::for_stream(STDERR.is_terminal());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| &*STDERR)
        .with_ansi(style.colours())
        .with_target(false)
        .without_time();
    let lines = if STDERR.is_terminal() {
        lines.fmt_fields(debug_fn(escaped_field).delimited(" ")).boxed()
    } else {
        lines.boxed()
    };
    let (lines, objects) = if json { (None, Some(Objects)) } else { (Some(lines), None) };
    tracing_subscriber::registry().with(filter).with(lines).with(objects).init();
    Ok(())
}

/// Parses `RUST_LOG`, which may be meant for another program. Warnings stay on unless a level applies to Flota, and only an
/// invalid directive that names Flota is an error.
fn filter_of(text: &str) -> Result<Targets, Failure> {
    let mut filter = Targets::new().with_default(LevelFilter::WARN);
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        match directive.parse::<Targets>() {
            Ok(parsed) => {
                filter = parsed.default_level().into_iter().fold(filter, Targets::with_default).with_targets(parsed)
            }
            Err(error) if directive.starts_with("flota") => {
                return Err(Failure::usage(format!("RUST_LOG={text:?} is invalid: {error}"))
                    .hint("use a filter such as `info` or `flota=debug`"));
            }
            Err(_) => {}
        }
    }
    Ok(filter)
}

fn escaped_field(out: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = terminal::escape(format!("{value:?}").as_bytes());
    if field.name() == "message" { out.write_str(&value) } else { write!(out, "{field}={value}") }
}

/// Writes each log event as a JSON object.
struct Objects;

impl<S: Subscriber> Layer<S> for Objects {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut log = Log::new(event.metadata().level().as_str(), "");
        event.record(&mut log);
        output::show(format_args!("{}", log.line()));
    }
}

/// Logs a line about normal operation that is shown by default, unlike the level `info`.
pub(crate) fn notice(line: &str, json: bool) {
    if tracing::enabled!(tracing::Level::WARN) {
        let line = if json { object("info", line) } else { format!("{line}\n") };
        output::show(format_args!("{line}"));
    }
}

/// Formats a log message as a line of JSON.
pub(crate) fn object(level: &str, message: &str) -> String {
    Log::new(level, message).line()
}

#[derive(Serialize)]
struct Log {
    level: String,
    /// The event's text, followed by its fields other than `code`.
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
}

impl Log {
    fn new(level: &str, message: &str) -> Self {
        Self { level: level.to_lowercase(), message: message.into(), code: None }
    }

    fn line(self) -> String {
        #[derive(Serialize)]
        struct Object {
            log: Log,
        }
        output::to_json(&Object { log: self })
    }
}

impl Visit for Log {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "code" => self.code = Some(value.into()),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message.insert_str(0, &format!("{value:?}")),
            name => self.message.push_str(&format!(" {name}={value:?}")),
        }
    }
}

/// How long a command must run before it warns about risky server settings.
const MOMENT: Duration = Duration::from_secs(3);

/// Logs risky server settings once the command has run for [`MOMENT`], so that short commands do not repeat them for each
/// broker. The driver logs all other diagnostics itself.
pub(crate) fn follow(mut events: FleetEvents) {
    drop(tokio::spawn(async move {
        tokio::time::sleep(MOMENT).await;
        while let Some(event) = events.next().await {
            if let FleetEvent::Warning(warning) = event {
                warn_if_risky(&warning);
            }
        }
    }));
}

/// Logs a warning about a server's settings, and ignores other warnings.
pub(crate) fn warn_if_risky(warning: &Warning) {
    if let Warning::Risky { .. } = warning {
        let diagnostic = Diagnostic::from(warning);
        tracing::warn!(code = diagnostic.code(), "{diagnostic}");
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn only_a_level_that_applies_to_flota_hides_warnings() {
        let shows = |text, level| filter_of(text).unwrap().would_enable("flota::commands", &level);
        for text in
            ["", "warning", "myapp=debug", "myapp=off,", "myapp=loud", "app[span{a=b}]=debug", "off, flota=warn"]
        {
            assert!(shows(text, Level::WARN) && !shows(text, Level::INFO), "{text}");
        }
        for text in ["error", "OFF", "myapp=debug,error", "flota=error"] {
            assert!(!shows(text, Level::WARN), "{text}");
        }
        assert!(shows("myapp=loud, flota=debug", Level::DEBUG) && filter_of("flota=loud").is_err());
    }
}
