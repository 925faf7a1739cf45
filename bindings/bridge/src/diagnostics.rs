//! Diagnostics, health and readiness.

use std::fmt::Debug;
use std::io::Write;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::diagnostic::Level;
use flota_tokio::{Client, Diagnostic, Diagnostics, ErrorKind, HealthStatus};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};

use crate::blocking::HUNG;
use crate::events::{Events, Kind};
use crate::losses::Losses;
use crate::options::Fields;
use crate::shared::Shared;
use crate::{Bridge, Dialect, Failure, Token, lock};

const READY_TIMEOUT: Duration = Duration::from_secs(10);
const WATCH_PERIOD: Duration = Duration::from_secs(2);
pub(crate) const WARNING_PAUSE: Duration = Duration::from_secs(60);

impl Bridge {
    /// Waits for a broker. Fails with the cause for each one after the option `timeout`.
    pub fn ready(&self, options: &str) -> Result<Token, Failure> {
        let timeout =
            Fields::read(self.shared.dialect, options, |fields| fields.of_host("signal").duration("timeout"))?;
        self.query(async move |shared| match shared.client.ready_within(timeout.unwrap_or(READY_TIMEOUT)).await {
            Ok(()) => Ok(((), Bytes::new())),
            Err(error) => Err(Failure::new(ErrorKind::NoBroker, shared.dialect.translate(&error.to_string()))),
        })
    }

    /// Resolves to `[status, is live, is ready, diagnostics]`.
    pub fn health(&self) -> Result<Token, Failure> {
        self.request(async |shared| {
            let health = shared.client.health().await;
            let mut reasons: Vec<_> = health.reasons().iter().map(|reason| describe(reason, shared.dialect)).collect();
            if shared.is_hung.load(Ordering::Relaxed) {
                reasons.insert(0, warning("consumer_stuck", HUNG));
                return Ok((HealthStatus::Failed.to_string(), false, false, reasons));
            }
            Ok((health.status().to_string(), health.is_live(), health.is_ready(), reasons))
        })
    }
}

/// The client's diagnostics, on their way to the host.
pub(crate) struct Log {
    diagnostics: tokio::sync::Mutex<Diagnostics>,
    doubt: Mutex<Option<String>>,
}

impl Log {
    pub(crate) fn new(client: &Client) -> Self {
        Self { diagnostics: client.diagnostics().into(), doubt: Mutex::default() }
    }

    /// Forwards diagnostics until the client has stopped. A second call ends after the first.
    pub(crate) async fn forward(&self, events: &Events, dialect: Dialect) {
        let mut diagnostics = self.diagnostics.lock().await;
        while let Some(diagnostic) = diagnostics.next().await {
            if diagnostic.code() == "sends_possibly_lost" {
                let report = dialect.translate(&diagnostic.to_string());
                events.note(Losses::doubted(report.clone()));
                *lock(&self.doubt) = Some(report);
            }
            events.push(Kind::Log, Token(0), describe(&diagnostic, dialect), b"");
        }
    }

    /// Returns the latest report since the last call that confirmed sends may be lost.
    pub(crate) fn take_doubt(&self) -> Option<String> {
        lock(&self.doubt).take()
    }
}

/// Reports handlers that never return. They keep their messages, and the client tells that only to a caller of `health`.
pub(crate) async fn watch_handlers(shared: Arc<Shared>) {
    loop {
        sleep(WATCH_PERIOD).await;
        if shared.handlers.is_empty() {
            continue;
        }
        let health = shared.client.health().await;
        let Some(stuck) = health.reasons().iter().find(|reason| reason.code() == "consumer_stuck") else { continue };
        report_stuck(&shared, &shared.dialect.translate(&stuck.to_string())).await;
        sleep(WARNING_PAUSE).await;
    }
}

pub(crate) async fn report_stuck(shared: &Shared, message: &str) {
    let taken = shared.events.taken();
    shared.events.push(Kind::Log, Token(0), warning("consumer_stuck", message), b"");
    sleep(WATCH_PERIOD).await;
    if shared.events.taken() == taken {
        // The host is blocked, and so is its logger. A full pipe must not block this thread too.
        let line = format!("flota: {message} [consumer_stuck]\n");
        let _ = spawn_blocking(move || std::io::stderr().write_all(line.as_bytes())).await;
    }
}

fn describe(diagnostic: &Diagnostic, dialect: Dialect) -> Value {
    let level = match diagnostic.level() {
        Level::Warn => "warn",
        Level::Error => "error",
        _ => "info",
    };
    let mut value =
        json!({ "level": level, "code": diagnostic.code(), "message": dialect.translate(&diagnostic.to_string()) });
    if let Some(broker) = diagnostic.broker() {
        value["broker"] = broker.to_string().into();
    }
    value
}

pub(crate) fn warning(code: &str, message: &str) -> Value {
    json!({ "level": "warn", "code": code, "message": message })
}

/// Returns the warnings that `action` logs. The settings are read before a client exists, so they have only `tracing`.
pub(crate) fn capture_warnings<T>(action: impl FnOnce() -> T) -> (T, Vec<Value>) {
    let captured = Arc::new(Captured::default());
    let result = tracing::subscriber::with_default(Arc::clone(&captured), action);
    (result, std::mem::take(&mut lock(&captured.0)))
}

#[derive(Default)]
struct Captured(Mutex<Vec<Value>>);

impl tracing::Subscriber for Captured {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut value = warning("setting_ignored", "");
        event.record(&mut |field: &Field, text: &dyn Debug| {
            value[field.name()] = format!("{text:?}").trim_matches('"').into();
        });
        lock(&self.0).push(value);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
