//! `--metrics`: serves the process's metrics and health over HTTP.
//!
//! The state is global, like the metrics recorder. Without the flag, the functions that report to it do nothing.

mod probes;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::OnceLock;
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use flota_core::driver::probes::{BUCKETS, NOT_FOUND, PROMETHEUS_TEXT, SAMPLE_PERIOD};
use flota_tokio::Client;
use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

pub(crate) use self::probes::{Probe, Probes};
use crate::error::Failure;
use crate::logs;
use crate::server::LimitedListener;

const MAX_CONNECTIONS: usize = 64;

static PROBES: OnceLock<Probes> = OnceLock::new();

/// Installs the metrics recorder and starts the server. Call it before connecting, because a client keeps its recorder.
///
/// The server has its own thread and runtime, so that it and the command cannot delay each other.
pub(crate) fn start(address: SocketAddr, json: bool) -> Result<(), Failure> {
    let listener = TcpListener::bind(address).map_err(|error| {
        let hint = "give --metrics an address of this host and a free port, or port 0 for any";
        Failure::of_system("bind", format!("cannot serve metrics on {address}"), &error, Some(hint))
    })?;
    let recorder = install_recorder().map_err(|error| Failure::new("internal", error.to_string()))?;
    let bound = spawn_server(listener, recorder).map_err(|error| Failure::io("cannot serve metrics", &error))?;
    logs::notice(&format!("serving /metrics, /healthz and /readyz on http://{bound}"), json);
    Ok(())
}

/// Makes the probes report the health of `client`.
pub(crate) fn watch(client: &Client) {
    PROBES.get().into_iter().for_each(|probes| probes.watch(client));
}

/// Makes the process unready because it is shutting down. It stays live, so that a drain is not interrupted.
pub(crate) fn on_shutdown() {
    PROBES.get().into_iter().for_each(Probes::on_shutdown);
}

/// Records the end of a handler of `--exec` or `--post`, whose `timeout` the client does not see.
pub(crate) fn on_handler_ended(timed_out: bool, timeout: Duration) {
    PROBES.get().into_iter().for_each(|probes| probes.on_handler_ended(timed_out, timeout));
}

/// Records why `--post` or the gateway cannot work, as `code: cause`, or that it can.
#[cfg(feature = "http")]
pub(crate) fn on_obstacle(problem: Option<String>) {
    if let Some(probes) = PROBES.get() {
        probes.on_obstacle(problem);
    }
}

/// Whether `--metrics` was given.
#[cfg(feature = "http")]
pub(crate) fn is_on() -> bool {
    PROBES.get().is_some()
}

/// Sets a gauge of the command itself.
pub(crate) fn set_gauge(name: &'static str, help: &'static str, value: u64) {
    describe_gauge!(name, help);
    gauge!(name).set(value as f64);
}

fn install_recorder() -> Result<PrometheusHandle, BuildError> {
    PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &BUCKETS)?.install_recorder()
}

fn spawn_server(listener: TcpListener, recorder: PrometheusHandle) -> io::Result<SocketAddr> {
    let bound = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = {
        let _context = runtime.enter();
        LimitedListener::new(tokio::net::TcpListener::from_std(listener)?, MAX_CONNECTIONS)
    };
    let probes = PROBES.get_or_init(Probes::default);
    drop(runtime.spawn(upkeep(recorder.clone(), probes)));
    let serve = move || {
        if let Err(error) = runtime.block_on(axum::serve(listener, router(recorder, probes)).into_future()) {
            tracing::error!("stopped serving metrics on {bound}: {error}");
        }
    };
    std::thread::Builder::new().name("metrics".into()).spawn(serve)?;
    Ok(bound)
}

fn router(recorder: PrometheusHandle, probes: &'static Probes) -> Router {
    let metrics = move || async move {
        probes.report().await.gauges().into_iter().for_each(|(name, help, value)| set_gauge(name, help, value));
        ([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], recorder.render())
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(move || answer(probes, Probe::Liveness)))
        .route("/readyz", get(move || answer(probes, Probe::Readiness)))
        .fallback(async || (StatusCode::NOT_FOUND, NOT_FOUND))
}

async fn answer(probes: &Probes, probe: Probe) -> (StatusCode, String) {
    let report = probes.report().await;
    (if report.passes(probe) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, report.to_string())
}

async fn upkeep(recorder: PrometheusHandle, probes: &Probes) {
    loop {
        tokio::time::sleep(SAMPLE_PERIOD).await;
        // Moves the recorded latencies into their buckets, which frees their memory.
        recorder.run_upkeep();
        probes.report().await;
    }
}
