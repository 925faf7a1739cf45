//! Draws the timeline: lanes from top to bottom, time from left to right.

use std::fmt::Write;

use super::film::{Film, Labels, Mark, State, View};
use super::scale::{LEFT, Scale, pack, spans};
use super::text::{escape, is_instant, place, seconds, trouble};
use crate::invariants;
use crate::plan::{Fault, Plan};
use crate::report::Report;
use crate::seen::{Host, Phase};

/// The most brokers, and the most services, that are drawn. More would be unreadable.
const HOSTS: usize = 24;
/// The most rows of faults in one lane. The page's table lists all faults.
const FAULT_ROWS: usize = 8;
/// The longest name that fits to the left of its lane. A longer one gets its own row.
const NAME_CHARS: usize = 11;
const FAULT_HEIGHT: f64 = 14.0;
const MARKS_HEIGHT: f64 = 22.0;
/// The height of one broker's row in a service's lane.
const VIEW_HEIGHT: f64 = 11.0;

/// The SVG elements of a timeline, without the enclosing `<svg>` element.
pub(super) struct Timeline {
    pub(super) elements: String,
    pub(super) height: f64,
}

/// Draws the legend and the lanes of a run, `width` units wide and with `bins` bars in each histogram.
pub(super) fn timeline(film: &Film, report: &Report, width: f64, bins: usize) -> Timeline {
    let scale = Scale::to(film.end, film.healed_at().unwrap_or(0), width - 12.0, bins).skipping(&film.skips);
    let canvas = |y| Canvas { svg: String::new(), y, scale, end: film.end, labels: &film.labels };
    let (mut back, mut over) = (canvas(0.0), canvas(0.0));
    let mut canvas = canvas(56.0);
    canvas.network(&report.plan);
    for (index, broker) in film.brokers.iter().enumerate().take(HOSTS) {
        canvas.begin_lane(&film.labels.broker(index));
        canvas.states(&broker.states);
        canvas.marks(&broker.moments, &["stored", "delivered", "acknowledged", "claimed", "dead letters"]);
        canvas.faults(&report.plan, |fault| {
            fault.what.clone().broker_mut().map(|broker| *broker as usize) == Some(index)
        });
    }
    for (index, service) in film.services.iter().enumerate().take(HOSTS) {
        canvas.begin_lane(&film.labels.service(index));
        canvas.states(&service.states);
        for (broker, views) in service.views.iter().take(HOSTS) {
            canvas.views(*broker, views);
        }
        canvas.marks(&service.moments, &["sent", "delivered", "handled", "retried", "rejected"]);
        let hit = |fault: &Fault| {
            let mut what = fault.what.clone();
            what.broker_mut().is_none() && what.service_mut().map(|service| *service as usize) == Some(index)
        };
        canvas.faults(&report.plan, hit);
    }
    canvas.y += 8.0;
    let bottom = canvas.y;
    back.phases(&film.phases, bottom);
    back.axis(bottom);
    over.skips(&film.skips, bottom);
    over.moments_of_failure(report, bottom);
    canvas.y += 10.0;
    let left_out = film.brokers.len().saturating_sub(HOSTS) + film.services.len().saturating_sub(HOSTS);
    if left_out > 0 {
        canvas.text(4.0, canvas.y + 10.0, "dim", &format!("{left_out} more hosts are not drawn"));
        canvas.y += LEGEND_HEIGHT;
    }
    canvas.legend();
    Timeline { elements: back.svg + &canvas.svg + &over.svg, height: canvas.y }
}

/// The rows of the legend: a heading, then the CSS class and meaning of each colour.
const LEGEND: [(&str, &[(&str, &str)]); 3] = [
    ("process", &[("up", "running"), ("pause", "paused or stopping"), ("downtime", "down"), ("trouble", "fault")]),
    ("sees broker", &[("ready", "ready"), ("member", "in the fleet, but not ready")]),
    (
        "messages",
        &[
            ("sent", "sent, stored"),
            ("given", "delivered"),
            ("acked", "acknowledged"),
            ("retried", "retried, claimed"),
            ("dead", "rejected, dead-lettered"),
        ],
    ),
];
const LEGEND_HEIGHT: f64 = 17.0;
const LEGEND_COLUMN: f64 = 150.0;

/// A drawing that grows downwards.
struct Canvas<'a> {
    svg: String,
    y: f64,
    scale: Scale<'a>,
    end: u64,
    labels: &'a Labels,
}

impl Canvas<'_> {
    fn rect(&mut self, (from, to): (f64, f64), (y, height): (f64, f64), class: &str, title: &str) {
        let width = (to - from).max(1.2);
        let _ = writeln!(
            self.svg,
            "<rect class=\"{class}\" x=\"{from:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"><title>{}\
             </title></rect>",
            escape(title)
        );
    }

    fn text(&mut self, x: f64, y: f64, class: &str, text: &str) {
        let _ = writeln!(self.svg, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", escape(text));
    }

    fn legend(&mut self) {
        for (heading, entries) in LEGEND {
            let y = self.y;
            self.text(4.0, y + 10.0, "dim", heading);
            for (column, (class, meaning)) in entries.iter().enumerate() {
                let x = LEFT + column as f64 * LEGEND_COLUMN;
                self.rect((x, x + 12.0), (y + 1.0, 10.0), class, meaning);
                self.text(x + 17.0, y + 10.0, "dim", meaning);
            }
            self.y += LEGEND_HEIGHT;
        }
    }

    fn phases(&mut self, phases: &[(u64, Phase)], bottom: f64) {
        for (n, (from, to, phase)) in spans(phases, self.end).enumerate() {
            let name = match phase {
                Phase::WarmUp => "warm-up",
                Phase::Safety => "workload and faults",
                Phase::Liveness if self.scale.is_bent() => "recovery (compressed)",
                Phase::Liveness => "recovery",
                Phase::Quiesce => "shutdown",
                Phase::End => continue,
            };
            let (from, to) = (self.scale.x(from), self.scale.x(to));
            if n % 2 == 0 {
                self.rect((from, to), (30.0, bottom - 30.0), "band", name);
            }
            if to - from > name.len() as f64 * 7.0 {
                self.text(from + 4.0, 26.0, "dim", name);
            }
        }
    }

    fn axis(&mut self, bottom: f64) {
        for at in self.scale.ticks() {
            let x = self.scale.x(at);
            let _ =
                writeln!(self.svg, "<line class=\"grid\" x1=\"{x:.1}\" y1=\"46\" x2=\"{x:.1}\" y2=\"{bottom:.0}\"/>");
            let label = format!("{} s", at / 1_000_000);
            if x + 3.0 + label.len() as f64 * 7.0 < self.scale.right() + 12.0 {
                self.text(x + 3.0, 43.0, "dim", &label);
            }
        }
    }

    fn skips(&mut self, skips: &[(u64, u64)], bottom: f64) {
        let mut free_from = 0.0;
        for (from, to) in skips {
            let (label, x) = (format!("{} s skipped", (to - from) / 1_000_000), self.scale.x(*from));
            self.rect((x, self.scale.x(*to)), (46.0, bottom - 46.0), "downtime", &label);
            if x >= free_from {
                self.text(x, 26.0, "dim", &label);
                free_from = x + label.len() as f64 * 6.5;
            }
        }
    }

    fn begin_lane(&mut self, name: &str) {
        self.y += 8.0;
        let (y, right) = (self.y, self.scale.right());
        let _ = writeln!(self.svg, "<line class=\"edge\" x1=\"0\" y1=\"{y:.1}\" x2=\"{right}\" y2=\"{y:.1}\"/>");
        self.y += 6.0;
        self.text(4.0, self.y + 10.0, "name", name);
        if name.chars().count() > NAME_CHARS {
            self.y += 14.0;
        }
    }

    fn states(&mut self, states: &[(u64, State)]) {
        let (y, begins) = (self.y, states.first().map_or(self.end, |(at, _)| *at));
        self.rect((self.scale.x(0), self.scale.x(begins)), (y, 11.0), "downtime", "not started yet");
        for (from, to, state) in spans(states, self.end) {
            let (class, word) = match state {
                State::Up => ("up", "running"),
                State::Down => ("downtime", "down"),
                State::Paused => ("pause", "paused"),
                State::Stopping => ("stopping", "stopping"),
            };
            let title = format!("{word} from {} to {}", seconds(from), seconds(to));
            self.rect((self.scale.x(from), self.scale.x(to)), (y, 11.0), class, &title);
        }
        self.y += 14.0;
    }

    fn views(&mut self, broker: u32, views: &[(u64, View)]) {
        let (y, broker) = (self.y, self.labels.broker(broker as usize));
        self.text(12.0, y + 8.0, "dim small", &format!("sees {broker}"));
        for (from, to, view) in spans(views, self.end) {
            let (class, word) = match view {
                View::Unknown => continue,
                View::Member => ("member", "is not ready"),
                View::Ready => ("ready", "is ready"),
            };
            let title = format!("{broker} {word} from {} to {}", seconds(from), seconds(to));
            self.rect((self.scale.x(from), self.scale.x(to)), (y + 2.0, 6.0), class, &title);
        }
        self.y += VIEW_HEIGHT;
    }

    /// Draws message events as a stacked histogram, scaled so that the tallest bar fills the strip.
    fn marks(&mut self, moments: &[(u64, Mark)], names: &[&str; 5]) {
        let mut bins = vec![[0u32; 5]; self.scale.bins()];
        for (at, mark) in moments {
            if let Some(bin) = bins.get_mut(self.scale.bin(*at)) {
                bin[*mark as usize] += 1;
            }
        }
        let most = bins.iter().map(|bin| bin.iter().sum::<u32>()).max().unwrap_or(0).max(8);
        let (top, bottom) = (self.y, self.y + MARKS_HEIGHT);
        self.text(12.0, bottom - 2.0, "dim small", "messages");
        for (n, bin) in bins.iter().enumerate() {
            let counts = bin.iter().zip(names).filter(|(count, _)| **count > 0);
            let said: Vec<String> = counts.map(|(count, name)| format!("{count} {name}")).collect();
            if said.is_empty() {
                continue;
            }
            let ((from, begins), (to, ends)) = (self.scale.bin_begins(n), self.scale.bin_begins(n + 1));
            let title = format!("{} to {}: {}", seconds(begins), seconds(ends), said.join(", "));
            let mut y = bottom;
            for (count, class) in bin.iter().zip(["sent", "given", "acked", "retried", "dead"]) {
                if *count > 0 {
                    // A minimum height keeps rare events visible.
                    let height = (f64::from(*count) / f64::from(most) * MARKS_HEIGHT).max(2.5);
                    y = (y - height).max(top);
                    self.rect((from, to - 0.6), (y, height.min(bottom - y)), class, &title);
                }
            }
        }
        self.y = bottom + 2.0;
    }

    /// Draws the faults that affect no single host.
    fn network(&mut self, plan: &Plan) {
        let common = |fault: &Fault| {
            let mut what = fault.what.clone();
            what.broker_mut().is_none() && what.service_mut().is_none()
        };
        if plan.faults.iter().any(|fault| common(fault) && fault.at_ms * 1000 <= self.end) {
            self.begin_lane("network");
            self.faults(plan, common);
            self.y += 4.0;
        }
    }

    fn faults(&mut self, plan: &Plan, here: impl Fn(&Fault) -> bool) {
        let shown = plan.faults.iter().enumerate().filter(|(_, fault)| here(fault) && fault.at_ms * 1000 <= self.end);
        let (shown, bars): (Vec<_>, Vec<_>) = shown.map(|(index, fault)| (fault, self.bar(plan, index, fault))).unzip();
        let room: Vec<(f64, f64)> = bars
            .iter()
            .map(|(from, to, label)| (*from, to.max(from + 8.0 + label.chars().count() as f64 * 5.4)))
            .collect();
        let rows = pack(&room);
        for ((fault, (from, to, label)), row) in shown.iter().zip(&bars).zip(&rows) {
            if *row >= FAULT_ROWS {
                continue;
            }
            let y = self.y + *row as f64 * FAULT_HEIGHT;
            let permanent = fault.for_ms == Fault::PERMANENT_MS;
            let until = if permanent { "the end".to_string() } else { seconds(fault.until_ms() * 1000) };
            let title = format!("{}: {label}, {} to {until}", place(fault), seconds(fault.at_ms * 1000));
            self.rect((*from, *to), (y, FAULT_HEIGHT - 2.0), "trouble", &title);
            // Shift a label left if it would run off the right edge.
            let x = (from + 4.0).min(self.scale.right() - label.chars().count() as f64 * 5.4);
            let inside = to - from > 8.0 + label.chars().count() as f64 * 5.4;
            self.text(x, y + 9.0, if inside { "fault" } else { "small" }, label);
        }
        let rows = rows.iter().map(|row| row + 1).max().unwrap_or(0);
        self.y += rows.min(FAULT_ROWS) as f64 * FAULT_HEIGHT;
    }

    fn bar(&self, plan: &Plan, index: usize, fault: &Fault) -> (f64, f64, String) {
        let label = self.labels.faults.get(index).cloned().unwrap_or_else(|| trouble(&fault.what));
        let from = fault.at_ms.max(plan.warm_up_ms);
        let until = if is_instant(&fault.what) { from } else { fault.until_ms().min(plan.heal_at_ms) };
        let from_x = self.scale.x(from * 1000);
        if fault.for_ms == Fault::PERMANENT_MS {
            return (from_x, self.scale.right(), label);
        }
        (from_x, self.scale.x(until * 1000).max(from_x + 3.0), label)
    }

    fn moments_of_failure(&mut self, report: &Report, bottom: f64) {
        for violation in &report.violations {
            let x = self.scale.x(violation.at);
            let _ = writeln!(
                self.svg,
                "<line class=\"moment-line\" x1=\"{x:.1}\" y1=\"16\" x2=\"{x:.1}\" y2=\"{bottom:.0}\"><title>{}</title></line>",
                escape(&violation.text)
            );
            let host = match violation.host {
                Host::World => String::new(),
                host => format!(", {host}"),
            };
            let label = format!("{}{host}", invariants::title(violation.invariant));
            let x = (x + 4.0).min(self.scale.right() - label.chars().count() as f64 * 6.0);
            self.text(x, 12.0, "moment", &label);
        }
    }
}
