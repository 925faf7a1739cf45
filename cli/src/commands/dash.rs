//! `flota dash`: a web page, a JSON API and fleet-wide metrics.
//!
//! `poll` reads the brokers and stores the result. Requests read that result, or the cache in `listings`, so the load on
//! the brokers does not depend on the number of viewers.
//!
//! # Working on the page
//!
//! The page is plain ES modules in `cli/assets/dash/`, with `JSDoc` types and no build step, and loads nothing from
//! other hosts. `assets` lists the files to embed. The command below runs eslint, `tsc` and the browser tests in
//! `cli/tests/browser/` against real servers. It needs Node 26, redis-server and Chromium.
//!
//! ```sh
//! cargo build -p flota && FLOTA_BIN=target/debug/flota .ci/dash
//! ```

mod assets;
mod auth;
mod changes;
mod guard;
mod history;
mod jobs;
mod listings;
mod messages;
mod metrics;
mod poll;
mod replay_all;
mod routes;
mod schedules;
mod text;
mod topics;
mod tracked;
mod verdict;
mod views;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::serve::ListenerExt;
use flota_tokio::Client;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::auth::Auth;
use self::listings::Listings;
use self::poll::{Readings, Sources};
use crate::args::DashArgs;
use crate::error::{Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::output;
use crate::server::token::Token;
use crate::server::{Hosts, LimitedListener, bind, refusal};
use crate::signal::Signals;

/// A browser opens up to six connections.
const MAX_CONNECTIONS: usize = 512;
/// The demo's faults last a few seconds, so its dashboard reads the brokers more often than the default.
const DEMO_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &DashArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let auth = Token::for_server("dash", args.listen, args.token_file.as_deref())?.map(Auth::new);
    let listener = bind(args.listen).await?;
    let fleet = Fleet::connect(&args.fleet).await?;
    let access =
        Access { hosts: Hosts::new("dash", &args.allow_host, auth.is_some()), auth, allow_changes: args.allow_changes };
    let doctor = fleet.doctor(&args.fleet).expect_brokers(args.expect_brokers.unwrap_or(0));
    let sources = Sources { monitor: fleet.monitor(&args.prefix)?, doctor };
    let mut dashboard = Dashboard::start(listener, &fleet.client, sources, access, args.interval)?;
    if args.json {
        output::json(&json!({ "event": "listening", "url": dashboard.url(), "address": dashboard.address }))?;
    } else {
        let mode = if args.allow_changes { "changes allowed" } else { "read-only" };
        output::line(&format!("dashboard at {} ({mode}, listening on {})", dashboard.url(), dashboard.address))?;
    }
    let end = tokio::select! {
        end = signals.next() => end,
        failure = dashboard.failed() => return Err(failure),
    };
    drop(dashboard);
    fleet.client.close(CLOSE).await?;
    Ok(end)
}

/// A running dashboard. It stops when dropped.
pub(crate) struct Dashboard {
    address: SocketAddr,
    app: Arc<App>,
    tasks: JoinSet<Failure>,
}

impl Dashboard {
    /// Starts a read-only dashboard on a free loopback port.
    pub(crate) async fn for_demo(client: &Client) -> Result<Self, Failure> {
        let access = Access { hosts: Hosts::new("dash", &[], false), auth: None, allow_changes: false };
        let sources = Sources { monitor: client.admin().monitor(), doctor: client.admin().doctor() };
        Self::start(bind((Ipv4Addr::LOCALHOST, 0).into()).await?, client, sources, access, DEMO_INTERVAL)
    }

    fn start(
        listener: TcpListener,
        client: &Client,
        sources: Sources,
        access: Access,
        interval: Duration,
    ) -> Result<Self, Failure> {
        let address =
            listener.local_addr().map_err(|error| Failure::io("cannot read the listening address", &error))?;
        let (readings, poller) = Readings::new(client, interval);
        let (client, listings, viewed) = (client.clone(), Listings::new(client), watch::Sender::new(false));
        let app = Arc::new(App { client, access, readings, listings, viewed });
        let service = routes::router(&app).into_make_service_with_connect_info::<SocketAddr>();
        // axum passes the peer address of a custom listener only through `tap_io`.
        let listener = LimitedListener::new(listener, MAX_CONNECTIONS).tap_io(|_| ());
        let mut tasks = JoinSet::new();
        tasks.spawn(poller.run(sources));
        tasks.spawn(async move {
            let cause = axum::serve(listener, service).await.err().map(|error| format!(": {error}"));
            Failure::new("io", format!("the dashboard's HTTP server stopped{}", cause.unwrap_or_default()))
        });
        Ok(Self { address, app, tasks })
    }

    /// The URL for a browser on this machine.
    pub(crate) fn url(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        format!("http://{address}/")
    }

    /// Waits until a viewer has requested data.
    pub(crate) async fn viewed(&self) {
        // `self` keeps the sender alive, so this cannot fail.
        let _ = self.app.viewed.subscribe().wait_for(|viewed| *viewed).await;
    }

    /// Waits until the poller or the HTTP server stops.
    async fn failed(&mut self) -> Failure {
        self.tasks.join_next().await.and_then(Result::ok).unwrap_or_else(|| {
            Failure::new("internal", "a task of the dashboard stopped unexpectedly")
                .hint("this is a bug in Flota; please report it with the output above")
        })
    }
}

/// The state that all requests share.
struct App {
    client: Client,
    access: Access,
    readings: Readings,
    listings: Listings,
    viewed: watch::Sender<bool>,
}

/// Which requests the dashboard accepts.
struct Access {
    hosts: Hosts,
    auth: Option<Auth>,
    allow_changes: bool,
}
