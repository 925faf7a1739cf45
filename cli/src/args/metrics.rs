//! The `--metrics` flag of long-running commands.

use std::net::SocketAddr;

use clap::Args;
use flota_core::parse::listen_address;

#[derive(Debug, Args)]
pub(crate) struct MetricsArgs {
    /// Serve /metrics, /healthz and /readyz over HTTP on this address, such as 127.0.0.1:9464 [default: off]
    ///
    /// /metrics has the Prometheus text format. /healthz fails only if the process should be restarted. /readyz also
    /// fails while the command cannot do its work, for example without a broker. There is no authentication. Port 0
    /// picks a free port, which is logged.
    #[arg(help_heading = "Monitoring", long, value_name = "ADDR:PORT", value_parser = listen_address)]
    pub(crate) metrics: Option<SocketAddr>,
}
