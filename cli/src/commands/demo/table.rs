//! The demo's progress display: a live table on a terminal, and plain lines otherwise.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anstyle::AnsiColor;
use tokio::sync::Notify;
use tokio::time::interval;

use super::board::{Board, State};
use crate::logs;
use crate::output::{Cell, Style, Table, total};

/// The refresh interval of the display.
const DRAW_EVERY: Duration = Duration::from_millis(200);
/// The interval between progress lines if the output is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(2);

/// The progress display.
#[derive(Debug)]
pub(crate) struct Screen {
    board: Arc<Board>,
    start: Instant,
    live: bool,
    /// Whether progress goes to standard error as JSON, leaving standard output for the report.
    json: bool,
    style: Style,
    drawn_lines: usize,
    next_line: Instant,
}

impl Screen {
    /// Timestamps are shown relative to `start`.
    pub(crate) fn new(board: Arc<Board>, json: bool, start: Instant) -> Self {
        let live = !json && io::stdout().is_terminal();
        let style = Style::for_stream(live);
        Self { board, start, live, json, style, drawn_lines: 0, next_line: Instant::now() + LINE_EVERY }
    }

    /// Draws until `end` is notified. The last frame stays on the screen.
    pub(crate) async fn show(mut self, end: Arc<Notify>) {
        let mut draw = interval(DRAW_EVERY);
        loop {
            let last = tokio::select! {
                _ = draw.tick() => false,
                () = end.notified() => true,
            };
            self.draw(last);
            if last {
                return;
            }
        }
    }

    fn draw(&mut self, last: bool) {
        let text = {
            let mut state = self.board.lock();
            let news: Vec<_> = state.news.drain(..).collect();
            let mut text = String::new();
            for (at, what) in news {
                text.push_str(&format!(
                    "{}  {}\n",
                    self.style.dim(&self.clock(at)),
                    crate::terminal::escape(what.as_bytes())
                ));
            }
            if self.live {
                let begun = !state.brokers.is_empty();
                let table = if begun { self.tables(&state) } else { String::new() };
                text.insert_str(0, &erase(self.drawn_lines));
                self.drawn_lines = table.lines().count();
                text.push_str(&table);
            } else if last || Instant::now() >= self.next_line {
                self.next_line = Instant::now() + LINE_EVERY;
                text.push_str(&format!("{}  {}\n", self.clock(Instant::now()), totals(&state)));
            }
            text
        };
        // The demo continues if its output is closed.
        let _ = if self.json {
            let lines: String = text.lines().map(|line| logs::object("info", line)).collect();
            io::stderr().write_all(lines.as_bytes())
        } else {
            let mut out = io::stdout().lock();
            out.write_all(text.as_bytes()).and_then(|()| out.flush())
        };
    }

    fn clock(&self, at: Instant) -> String {
        format!("{:6.2} s", at.saturating_duration_since(self.start).as_secs_f64())
    }

    fn tables(&self, state: &State) -> String {
        let mut brokers = Table::new(&["BROKER", "ADDRESS", "STATE", "STORED", "PENDING"]);
        for row in &state.brokers {
            let status = if row.killed && !row.state.starts_with("expired") {
                format!("killed ({})", row.state)
            } else {
                row.state.clone()
            };
            brokers.row(vec![
                Cell::number(row.number),
                Cell::text(row.address),
                Cell::text(status).painted(if row.ready { AnsiColor::Green } else { AnsiColor::Red }),
                Cell::number(state.placed_at(row.address).map_or(0, |placed| placed.count)),
                Cell::number(row.pending.filter(|_| row.ready).map_or("-".into(), |n| n.to_string())),
            ]);
        }
        let mut workers = Table::new(&["WORKER", "PID", "STATE", "HANDLED"]);
        for row in &state.workers {
            let colour = if row.state == "running" { AnsiColor::Green } else { AnsiColor::Red };
            workers.row(vec![
                Cell::number(row.number),
                Cell::number(row.pid),
                Cell::text(row.state).painted(colour),
                Cell::number(row.handled),
            ]);
        }
        let line = format!("{}  {}\n", self.clock(Instant::now()), totals(state));
        format!("\n{}\n{}\n{line}", brokers.render(self.style), workers.render(self.style))
    }
}

fn totals(state: &State) -> String {
    // The pending count of an unavailable broker is unknown.
    let pending = total(state.brokers.iter().filter(|row| row.ready).filter_map(|row| row.pending));
    format!(
        "sent {} of {}, handled {}, pending {pending}, handled more than once {}",
        state.ledger.sent_count(),
        state.messages,
        state.ledger.handled_count(),
        state.ledger.redelivered_count()
    )
}

/// The escape sequence that erases the last `lines` lines.
fn erase(lines: usize) -> String {
    if lines == 0 { String::new() } else { format!("\x1b[{lines}A\r\x1b[J") }
}
