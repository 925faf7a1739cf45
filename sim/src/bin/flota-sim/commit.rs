//! Identifies the build in failure reports.

/// Returns the version, and the commit if `FLOTA_COMMIT` was set at build time.
pub(crate) fn version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    option_env!("FLOTA_COMMIT")
        .map_or_else(|| format!("flota-sim {version}"), |commit| format!("flota-sim {version}, commit {commit}"))
}
