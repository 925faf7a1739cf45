//! `flota watch`: shows changes of the fleet.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use anstyle::AnsiColor;
use flota_core::announce::Guid;
use flota_core::config::Endpoint;
use flota_core::diagnostic::{Level, SignatureFault, SignatureRefusals};
use flota_core::id::BrokerId;
use flota_core::output::{BrokerChange, BrokerEvent, Unready, UnreadyReason, Warning};
use flota_tokio::{BrokerInfo, Client, FleetEvent, Inspection};
use serde::Serialize;

use crate::args::WatchArgs;
use crate::error::{Failure, Outcome};
use crate::fleet::{CLOSE, why_unready};
use crate::output::{self, Cell, Style, Table, ago, one_line, wall_ms};
use crate::signal::Signals;
use crate::signatures;

/// How often brokers are polled for their draining state. Only producers are notified of it.
const DRAINING_POLL: Duration = Duration::from_secs(2);
/// How often the table is redrawn, or refused signatures are printed.
const REDRAW: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &WatchArgs) -> Outcome {
    let options = args.fleet.options()?;
    let mut view = View::new(args.json, options.config().discovery.is_some());
    let mut signals = Signals::new()?;
    let client = flota_tokio::connect_with(options).await?;
    crate::monitoring::watch(&client);
    // Subscribing before taking the snapshot ensures that no change is missed.
    let mut events = client.events();
    let mut diagnostics = client.diagnostics();
    let present = client.inspect().await?;

    view.begin(&present)?;
    let mut redraw = tokio::time::interval(REDRAW);
    let mut marks = Box::pin(draining(client.admin(), Duration::ZERO));
    let end = loop {
        tokio::select! {
            end = signals.next() => break end,
            event = events.next() => match event {
                Some(event) => view.change(&event)?,
                None => return Err(flota_tokio::Stopped.into()),
            },
            found = &mut marks => {
                marks.set(draining(client.admin(), DRAINING_POLL));
                found.map_or(Ok(()), |found| view.marks(&client, found))?;
            }
            Some(diagnostic) = diagnostics.next(), if view.is_table() => {
                // The driver has logged a warning below the table, and a redraw in place would erase it.
                if diagnostic.level() >= Level::Warn && tracing::enabled!(tracing::Level::WARN) {
                    view.drawn = 0;
                }
            }
            _ = redraw.tick() => view.refresh(&client).await?,
        }
    };
    client.close(CLOSE).await?;
    Ok(end)
}

/// The draining brokers after a pause. Unavailable brokers are left out: they have events of their own.
async fn draining(admin: flota_tokio::Admin, pause: Duration) -> Option<Vec<Endpoint>> {
    tokio::time::sleep(pause).await;
    admin.allow_partial().draining().await.ok()
}

/// One change, as `--json` writes it.
#[derive(Debug, Serialize)]
struct Change {
    at_ms: u64,
    event: &'static str,
    guid: Option<String>,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    silent_ms: Option<u64>,
}

impl Change {
    fn new(event: &'static str, guid: Option<Guid>, address: &Endpoint) -> Self {
        let guid = guid.map(|guid| guid.to_string());
        let address = address.to_string();
        Self { at_ms: wall_ms(), event, guid, address, reason: None, detail: None, silent_ms: None }
    }

    fn because(mut self, why: &Unready) -> Self {
        self.reason = Some(why.reason.to_string());
        self.detail = Some(why.detail.clone()).filter(|detail| !detail.is_empty());
        self
    }

    /// The state of a broker that was already known when the watch started.
    fn present(broker: &BrokerInfo) -> Self {
        let change = |event| Self::new(event, broker.guid, &broker.address);
        match &broker.unready {
            _ if broker.ready => change("ready"),
            Some(why) => change("unready").because(why),
            None => change("announced"),
        }
    }

    /// Converts an event. Returns `None` for internal events.
    fn of(event: &BrokerEvent) -> Option<Self> {
        let change = |name| Self::new(name, event.guid, &event.address);
        Some(match &event.change {
            BrokerChange::Announced => change("announced"),
            BrokerChange::Ready => change("ready"),
            BrokerChange::Unready(why) => change("unready").because(why),
            BrokerChange::Withdrawn => change("withdrawn"),
            BrokerChange::Expired { silent_ms } => Self { silent_ms: Some(*silent_ms), ..change("expired") },
            BrokerChange::Restarted => change("restarted"),
            BrokerChange::Forgotten => return None,
        })
    }

    fn human(&self, style: Style) -> String {
        let event = match self.event {
            "ready" => style.good("ready"),
            "unready" | "expired" | "withdrawn" => style.bad(self.event),
            event => event.to_string(),
        };
        let mut line = format!("{} {event}", self.address);
        for more in [&self.reason, &self.detail].into_iter().flatten() {
            line.push_str(&format!(": {}", one_line(more)));
        }
        if let Some(silent) = self.silent_ms {
            line.push_str(&format!(", silent for {}", ago(Duration::from_millis(silent))));
        }
        line
    }
}

/// Refused datagrams, as `--json` writes them.
#[derive(Debug, Serialize)]
struct RefusedDatagrams<'a> {
    at_ms: u64,
    event: &'static str,
    reason: String,
    count: u64,
    example: &'a str,
    #[serde(flatten)]
    signature: Option<RefusedSignature<'a>>,
}

/// The further fields of datagrams that were refused because of their signature.
#[derive(Debug, Serialize)]
struct RefusedSignature<'a> {
    sender: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset_ms: Option<i64>,
    detail: &'a str,
    hint: Option<&'a str>,
}

/// The output format and display state.
#[derive(Debug)]
struct View {
    shape: Shape,
    /// The client listens for datagrams.
    listens: bool,
    style: Style,
    /// The initial event printed for each broker in the snapshot. The event stream may repeat it once.
    present: BTreeMap<BrokerId, &'static str>,
    /// The brokers that are draining.
    draining: Vec<Endpoint>,
    /// The number of refused signatures printed so far.
    refused: BTreeMap<SignatureFault, u64>,
    /// The number of table lines on the screen.
    drawn: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    Json,
    Lines,
    Table,
}

impl View {
    fn new(json: bool, listens: bool) -> Self {
        let terminal = io::stdout().is_terminal();
        let shape = match (json, terminal) {
            (true, _) => Shape::Json,
            (false, true) => Shape::Table,
            (false, false) => Shape::Lines,
        };
        Self {
            shape,
            listens,
            style: Style::for_stream(terminal),
            present: BTreeMap::new(),
            draining: Vec::new(),
            refused: BTreeMap::new(),
            drawn: 0,
        }
    }

    fn is_table(&self) -> bool {
        self.shape == Shape::Table
    }

    fn begin(&mut self, inspection: &Inspection) -> Result<(), Failure> {
        for broker in &inspection.fleet {
            let change = Change::present(broker);
            self.present.insert(broker.id, change.event);
            self.print(&change)?;
        }
        Ok(())
    }

    fn change(&mut self, event: &FleetEvent) -> Result<(), Failure> {
        match event {
            FleetEvent::Broker(event) => {
                let Some(change) = Change::of(event) else { return Ok(()) };
                if self.present.remove(&event.broker).is_some_and(|known| known == change.event) {
                    return Ok(());
                }
                self.print(&change)
            }
            FleetEvent::Warning(warning) => self.warning(warning),
            // A watcher consumes nothing.
            FleetEvent::Partition(_) | FleetEvent::Gap(_) => Ok(()),
            FleetEvent::Skipped(count) => {
                tracing::warn!("skipped {}: the output is read too slowly", output::count(*count, "event"));
                Ok(())
            }
        }
    }

    /// Reports the brokers that have started or stopped draining since the last poll.
    fn marks(&mut self, client: &Client, draining: Vec<Endpoint>) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.draining, draining.clone());
        for broker in client.fleet().iter().filter(|broker| broker.ready) {
            let change = |event| Change::new(event, broker.guid, &broker.address);
            match (before.contains(&broker.address), draining.contains(&broker.address)) {
                (false, true) => {
                    let detail = "receives no new messages; consumers still read from it".to_string();
                    let why = Unready { reason: UnreadyReason::Draining, detail };
                    self.print(&change("unready").because(&why))?;
                }
                (true, false) => self.print(&change("ready"))?,
                _ => {}
            }
        }
        Ok(())
    }

    fn print(&mut self, change: &Change) -> Result<(), Failure> {
        match self.shape {
            Shape::Json => output::json(change),
            Shape::Lines => output::styled(&(change.human(self.style) + "\n")),
            // The next redraw shows the change.
            Shape::Table => Ok(()),
        }
    }

    fn warning(&mut self, warning: &Warning) -> Result<(), Failure> {
        let Warning::NotAdmitted { why, count, example } = warning else {
            crate::logs::warn_if_risky(warning);
            return Ok(());
        };
        let reason = why.to_string();
        match self.shape {
            Shape::Json => output::json(&RefusedDatagrams {
                at_ms: wall_ms(),
                event: "refused",
                reason,
                count: *count,
                example,
                signature: None,
            }),
            Shape::Lines => output::line(&format!(
                "refused {}: {reason}, for example {}",
                output::count(*count, "datagram"),
                one_line(example)
            )),
            Shape::Table => Ok(()),
        }
    }

    async fn refresh(&mut self, client: &Client) -> Result<(), Failure> {
        let refusals = client.signature_refusals().await?;
        if self.is_table() {
            return self.draw(&client.inspect().await?, &refusals);
        }
        refusals.iter().try_for_each(|refused| self.print_refusals(refused))
    }

    /// Prints the refusals that are new since the last call.
    fn print_refusals(&mut self, refused: &SignatureRefusals) -> Result<(), Failure> {
        let count = refused.count() - self.refused.insert(refused.fault(), refused.count()).unwrap_or(0);
        if count == 0 {
            return Ok(());
        }
        let diagnostic = refused.diagnostic();
        if self.shape == Shape::Lines {
            return output::line(&diagnostic.to_string());
        }
        let signature = Some(RefusedSignature {
            sender: refused.sender().to_string(),
            offset_ms: refused.offset_ms(),
            detail: diagnostic.message(),
            hint: diagnostic.remedy(),
        });
        let (reason, example) = (refused.fault().to_string(), &refused.example());
        output::json(&RefusedDatagrams { at_ms: wall_ms(), event: "refused", reason, count, example, signature })
    }

    fn draw(&mut self, inspection: &Inspection, refusals: &[SignatureRefusals]) -> Result<(), Failure> {
        let text = table(inspection, &self.draining, refusals, self.listens, self.style);
        // Move the cursor to the top of the previous table and erase it.
        let back = if self.drawn > 0 { format!("\x1b[{}A\x1b[J", self.drawn) } else { String::new() };
        self.drawn = text.lines().count();
        output::styled(&format!("{back}{text}"))
    }
}

fn table(
    inspection: &Inspection,
    draining: &[Endpoint],
    refusals: &[SignatureRefusals],
    listens: bool,
    style: Style,
) -> String {
    let columns: &[&str] = if listens { &["ANNOUNCEMENTS", "GUID"] } else { &[] };
    let mut table = Table::new(&[&["ADDRESS", "STATE", "AGE"], columns, &["REASON"]].concat());
    for broker in &inspection.fleet {
        let (state, colour) = match (broker.ready, broker.leaving) {
            (_, true) => ("leaving", AnsiColor::Yellow),
            (true, false) if draining.contains(&broker.address) => ("draining", AnsiColor::Yellow),
            (true, false) => ("ready", AnsiColor::Green),
            (false, false) => ("unready", AnsiColor::Red),
        };
        let mut row = vec![
            Cell::text(&broker.address),
            Cell::text(state).painted(colour),
            Cell::number(ago(inspection.at.since(broker.joined))),
        ];
        if listens {
            row.push(Cell::number(broker.announcements));
            row.push(Cell::text(broker.guid.map_or("-".to_string(), |guid| guid.to_string())));
        }
        row.push(Cell::text(if broker.ready { String::new() } else { why_unready(broker) }));
        table.row(row);
    }
    let stats = &inspection.stats;
    let refused =
        stats.malformed.iter().sum::<u64>() + stats.other_name + stats.not_allowed + stats.fleet_full + stats.too_fast;
    let refused = refused + refusals.iter().map(SignatureRefusals::count).sum::<u64>();
    let datagrams = format!("{} received, {refused} refused; ", output::count(stats.datagrams, "datagram"));
    let summary = format!(
        "{} of {} ready; {}press Ctrl-C to stop",
        inspection.fleet.iter().filter(|broker| broker.ready).count(),
        output::count(inspection.fleet.len() as u64, "broker"),
        if listens { &datagrams } else { "" }
    );
    let line = |refused| {
        format!("refused {}, last from {}\n", signatures::summary(refused), SignatureRefusals::sender(refused))
    };
    format!("{}{}{}\n", table.render(style), refusals.iter().map(line).collect::<String>(), style.dim(&summary))
}
