//! `flota demo --dash`: holds the demo until its page is open, and keeps the page up after the demo has ended.

use std::time::Duration;

use flota_tokio::Client;
use tokio::time::timeout;

use crate::commands::dash::Dashboard;
use crate::error::Failure;
use crate::{logs, output};

/// The demo starts after this long even if the page was not opened.
const WAIT_FOR_VIEWER: Duration = Duration::from_secs(60);

/// The demo's dashboard.
pub(super) struct Page {
    dashboard: Dashboard,
    json: bool,
}

impl Page {
    /// Starts the dashboard, prints its URL and waits for a viewer.
    pub(super) async fn open(client: &Client, json: bool) -> Result<Self, Failure> {
        let page = Self { dashboard: Dashboard::for_demo(client).await?, json };
        let (url, seconds) = (page.dashboard.url(), WAIT_FOR_VIEWER.as_secs());
        page.print(&format!("open {url} to start the demo; otherwise it starts in {seconds} s"))?;
        let _ = timeout(WAIT_FOR_VIEWER, page.dashboard.viewed()).await;
        Ok(page)
    }

    pub(super) fn print_end(&self) -> Result<(), Failure> {
        self.print(&format!("the dashboard stays at {}; press Ctrl-C to stop", self.dashboard.url()))
    }

    /// With `--json`, standard output holds only the report.
    fn print(&self, message: &str) -> Result<(), Failure> {
        if self.json {
            output::show(format_args!("{}", logs::object("info", message)));
            return Ok(());
        }
        output::line(message)
    }
}
