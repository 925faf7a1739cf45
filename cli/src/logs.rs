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

/// Installs the logger. The level comes from the flags, then from `RUST_LOG`, and is `warn` by default.
pub(crate) fn start(args: &LogArgs, json: bool) -> Result<(), Failure> {
    let level = match (args.quiet, args.verbose) {
        (true, _) => Some(LevelFilter::ERROR),
        (false, 0) => None,
        (false, 1) => Some(LevelFilter::INFO),
        (false, 2) => Some(LevelFilter::DEBUG),
        (false, _) => Some(LevelFilter::TRACE),
    };
    let filter = match (level, std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty())) {
        (Some(level), _) => Targets::new().with_default(level),
        (None, None) => Targets::new().with_default(LevelFilter::WARN),
        (None, Some(text)) => text.parse().map_err(|error| {
            Failure::usage(format!("RUST_LOG={text:?} is invalid: {error}"))
                .hint("use a filter such as `info` or `flota=debug`")
        })?,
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
