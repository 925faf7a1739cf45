//! Delivers diagnostics to `tracing` and to the client's streams, and reports the client's health.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;

use super::{Client, Stopped};
use crate::diagnostic::{Diagnostic, Level, SignatureRefusals};
use crate::driver::message::{Completion, Events, FleetEvent, OutcomeListener, ToDriver, Watcher};
use crate::driver::reports::{Health, HealthStatus};
use crate::engine::{Engine, Obstacles};
use crate::machine::consumer::JobOutcome;
use crate::options::Options;
use crate::output::Warning;
use crate::sync::Arc;
use crate::time::Mono;

/// A refusal that recurs within this time is a repeat, and is not reported again.
const REPEAT_WINDOW: Duration = Duration::from_secs(90);
/// The number of distinct refusals remembered.
const REFUSALS: usize = 256;
/// The number of diagnostics kept for the first stream.
const EARLY: usize = 256;

impl Client {
    /// All diagnostics from now on, including the converted [`events`](Self::events). The first stream of a client
    /// also gets up to 256 earlier ones, so a call right after `connect` misses nothing.
    ///
    /// The driver also logs each one through `tracing`, so a program with a subscriber needs this only to react to them.
    ///
    /// `sends_repeated`, `sends_expired` and `sends_possibly_lost` carry a count, and are reported at most every 10 s.
    /// `announce_failed` is reported for three destinations each, and once for the rest.
    #[must_use]
    pub fn diagnostics(&self) -> Diagnostics {
        let events = Events::new();
        // A stopped driver drops the watcher, which ends the stream.
        let _ = self.inbox().push(ToDriver::WatchDiagnostics(Watcher::new(&events)));
        Diagnostics(events)
    }

    /// Makes the driver call `listener` with the outcomes of the topic subscriptions that start after this call. It must not
    /// block. Only for the Node and Python packages and the simulator.
    #[doc(hidden)]
    pub fn on_outcomes(&self, listener: impl Fn(&[JobOutcome]) + Send + Sync + 'static) {
        let _ = self.inbox().push(ToDriver::WatchOutcomes(OutcomeListener::new(Box::new(listener))));
    }

    /// The conditions that block sending, reading or announcing now, including those too recent to be reported.
    ///
    /// A reported stall ends with `recovered`, at the same level, after one second without a failure. If a read
    /// connection timed out, its replacement must first outlast that timeout. A broker that stops after a complete
    /// drain has no stall. If the process lacks a file descriptor only for a further connection to a broker, the code
    /// is `read_stalled` or `replication_stalled` instead of `out_of_descriptors`.
    ///
    /// # Errors
    ///
    /// When the driver has stopped.
    pub async fn stalls(&self) -> Result<Vec<Diagnostic>, Stopped> {
        match self.read(|engine, _| Completion::Stalls(engine.stalls().cloned().collect())).await {
            Ok(Completion::Stalls(stalls)) => Ok(stalls),
            _ => Err(Stopped),
        }
    }

    /// The time since an ordered group of this client last waited for a join or a drain, or zero while one waits. For
    /// `flota consume --idle`; it is not a stable API.
    #[doc(hidden)]
    pub async fn since_order_wait(&self) -> Option<Duration> {
        let read = self.read(|engine, now| {
            Completion::SinceOrderWait(engine.last_order_wait(now.mono).map(|at| now.mono.since(at)))
        });
        if let Ok(Completion::SinceOrderWait(time)) = read.await { time } else { None }
    }

    /// The announcements refused because of their signature since the client started, with one item per fault that has
    /// occurred. It is empty without [keys](crate::options::Options::announce_keys).
    ///
    /// # Errors
    ///
    /// When the driver has stopped.
    pub async fn signature_refusals(&self) -> Result<Vec<SignatureRefusals>, Stopped> {
        match self.read(|engine, _| Completion::SignatureRefusals(engine.signature_refusals().cloned().collect())).await
        {
            Ok(Completion::SignatureRefusals(refusals)) => Ok(refusals),
            _ => Err(Stopped),
        }
    }

    /// Reports whether this client can send and consume, and if not, why. It sends no command to a broker.
    ///
    /// An idle topic, a paused group, a rate-limited consumer and a member of an exclusive group that owns no partition
    /// are healthy.
    ///
    /// Call it regularly, as a probe does: the time for which the application has taken no message is measured from the
    /// first call that saw a message waiting. The driver task answers the call, so apply a timeout to detect a blocked
    /// runtime.
    ///
    /// ```
    /// # async fn example(client: flota_core::driver::Client) {
    /// let health = client.health().await;
    /// let status_code = if health.is_ready() { 200 } else { 503 };
    /// println!("{status_code} {health}");
    /// # }
    /// ```
    pub async fn health(&self) -> Health {
        if let Ok(Completion::Health(health)) = self.inbox().push_with_ticket(ToDriver::Health).await {
            return health;
        }
        let stopped = Diagnostic::warning("client_stopped", "the client was closed, or its driver task has stopped");
        Health::new(Obstacles::default(), [(HealthStatus::Failed, stopped.with_remedy("restart the process"))])
    }

    /// Reports a diagnostic that arose outside the engine.
    pub(crate) fn report(&self, diagnostic: Diagnostic) {
        let _ = self.inbox().push(ToDriver::Report(diagnostic.into()));
    }
}

/// A client's diagnostics as a stream, which ends when the driver stops.
///
/// A reader that falls 4,096 behind loses the oldest and gets one with the code `skipped`.
#[derive(Debug)]
pub struct Diagnostics(Arc<Events<Diagnostic>>);

impl Diagnostics {
    /// The next diagnostic, or `None` once the driver has stopped.
    pub async fn next(&mut self) -> Option<Diagnostic> {
        poll_fn(|cx| self.0.poll_next(cx)).await
    }
}

impl Stream for Diagnostics {
    type Item = Diagnostic;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Diagnostic>> {
        self.0.poll_next(cx)
    }
}

/// The driver's end of all diagnostic streams.
pub(crate) struct Reporter {
    tracing: bool,
    namespace: Option<String>,
    watchers: Vec<Watcher<Diagnostic>>,
    /// The newest diagnostics, until the first stream opens.
    early: Option<VecDeque<Diagnostic>>,
    /// Recent refusals with their latest time, oldest first.
    refusals: VecDeque<(Diagnostic, Mono)>,
}

impl Reporter {
    pub(crate) fn new(options: &Options) -> Self {
        let (tracing, namespace) = (options.settings().tracing, options.settings().namespace.clone());
        Self { tracing, namespace, watchers: Vec::new(), early: Some(VecDeque::new()), refusals: VecDeque::new() }
    }

    pub(crate) fn watch(&mut self, watcher: Watcher<Diagnostic>) {
        self.watchers.retain(Watcher::has_audience);
        self.early.take().into_iter().flatten().for_each(|diagnostic| watcher.push(diagnostic));
        self.watchers.push(watcher);
    }

    pub(crate) fn report_event(&mut self, event: &FleetEvent, engine: &Engine, now: Mono) {
        let mut diagnostic = Diagnostic::from(event);
        if let FleetEvent::Warning(warning) = event
            && let Warning::Refused { broker, error, .. } = warning.as_ref()
        {
            if self.is_repeat(&diagnostic, now) {
                return;
            }
            // A refusal that stalls reading gets its warning from the stall.
            if engine.stalls().any(|stall| stall.broker() == Some(broker) && stall.message().ends_with(error)) {
                diagnostic = diagnostic.with_level(Level::Info);
            }
        }
        // The engine also reports each of these dead letters by name.
        if diagnostic.code() == "dead_lettered" {
            return;
        }
        // Moving the keys is the purpose of a drain.
        if diagnostic.code() == "keys_moved" && diagnostic.broker().is_some_and(|broker| engine.is_draining(broker)) {
            diagnostic = diagnostic.with_level(Level::Info);
        }
        self.report(&diagnostic);
    }

    pub(crate) fn report(&mut self, diagnostic: &Diagnostic) {
        let in_namespace = self.namespace.as_ref().map(|name| diagnostic.clone().in_namespace(name));
        let diagnostic = in_namespace.as_ref().unwrap_or(diagnostic);
        if self.tracing {
            log(diagnostic);
        }
        if let Some(early) = &mut self.early {
            if early.len() == EARLY {
                early.pop_front();
            }
            early.push_back(diagnostic.clone());
        }
        self.watchers.retain(Watcher::has_audience);
        self.watchers.iter().for_each(|watcher| watcher.push(diagnostic.clone()));
    }

    fn is_repeat(&mut self, refusal: &Diagnostic, now: Mono) -> bool {
        let index = self.refusals.iter().position(|(known, _)| known == refusal);
        let previous = index.and_then(|index| self.refusals.remove(index));
        if self.refusals.len() == REFUSALS {
            self.refusals.pop_front();
        }
        self.refusals.push_back((refusal.clone(), now));
        previous.is_some_and(|(_, at)| now.since(at) < REPEAT_WINDOW)
    }
}

fn log(diagnostic: &Diagnostic) {
    let code = diagnostic.code();
    match diagnostic.level() {
        // Advice on server settings has its own target, so that a deployment that accepts the risk can filter it out.
        Level::Warn if code == "risky_setting" => tracing::warn!(target: "flota::settings", code, "{diagnostic}"),
        Level::Info => tracing::info!(target: "flota", code, "{diagnostic}"),
        Level::Warn => tracing::warn!(target: "flota", code, "{diagnostic}"),
        Level::Error => tracing::error!(target: "flota", code, "{diagnostic}"),
    }
}
