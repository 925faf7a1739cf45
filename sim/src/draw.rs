//! Draws a run as a timeline with one lane per host, in an HTML page or an SVG image.
//!
//! Both are self-contained: they have no scripts and load nothing. At most 24 brokers and 24 services are drawn.

mod film;
mod lanes;
mod scale;
mod text;

use std::cell::RefCell;
use std::rc::Rc;

use crate::plan::{ExtendedPlan, Plan};
use crate::report::Report;
use crate::seen::Seen;
use crate::trial::Trial;
pub(crate) use film::Film;
#[cfg(feature = "apps")]
pub(crate) use film::{Labels, Mark};
use lanes::Timeline;

/// Runs a plan and returns its result with an HTML page that shows the timeline, the end of the trace and the faults.
#[must_use]
pub fn run(plan: Plan) -> (Trial, String) {
    run_extended(&plan.into())
}

/// Like [`run`], for a plan with extensions.
#[must_use]
pub fn run_extended(plan: &ExtendedPlan) -> (Trial, String) {
    record(plan, page)
}

/// Runs a plan and returns its result with the timeline alone, as a self-contained SVG image 900 pixels wide.
#[must_use]
pub fn run_svg(plan: &ExtendedPlan) -> (Trial, String) {
    record(plan, image)
}

fn record(plan: &ExtendedPlan, render: fn(&Film, &Report) -> String) -> (Trial, String) {
    let film = Rc::new(RefCell::new(Film::new(&plan.plan)));
    let watcher = Rc::clone(&film);
    let see = move |seen: &Seen| watcher.borrow_mut().see(seen);
    let trial = Trial::extended(plan, |world| world.watch(see));
    let drawing = render(&film.borrow(), &trial.report);
    (trial, drawing)
}

fn page(film: &Film, report: &Report) -> String {
    page_between(film, report, &text::header(report), &text::details(report))
}

/// Returns an HTML page with the timeline of a recorded run, and `text` below it.
#[cfg(feature = "apps")]
pub(crate) fn page_with_text(film: &Film, report: &Report, text: &str) -> String {
    page_between(
        film,
        report,
        &format!("<h1>{}</h1>\n", title(report)),
        &format!("<pre>{}</pre>\n", text::escape(text)),
    )
}

fn page_between(film: &Film, report: &Report, above: &str, below: &str) -> String {
    const WIDTH: f64 = 1_342.0;
    let Timeline { elements, height } = lanes::timeline(film, report, WIDTH, 300);
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\"><title>{}</title>\n<style>{TIMELINE_STYLE}{PAGE_STYLE}</style></head>\n\
         <body>\n{above}<div class=\"scroll\"><svg viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" \
         aria-label=\"timeline of the run\">\n{elements}</svg></div>\n{below}</body></html>\n",
        title(report),
    )
}

/// The image paints its own background, so that it is legible whatever the colour of the page around it.
fn image(film: &Film, report: &Report) -> String {
    const WIDTH: f64 = 900.0;
    const MARGIN: f64 = 8.0;
    const HEADING: f64 = 22.0;
    let Timeline { elements, height } = lanes::timeline(film, report, WIDTH - MARGIN, 64);
    let (title, sizes, height) = (title(report), text::sizes(&report.plan), height + HEADING + MARGIN);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height:.0}\" \
         viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\">\n<title>{title}</title>\n<style>{TIMELINE_STYLE}</style>\n\
         <rect class=\"paper\" width=\"100%\" height=\"100%\" rx=\"6\"/>\n\
         <g transform=\"translate({MARGIN} {HEADING})\">\n<text class=\"name\" x=\"4\" y=\"0\">{title} ({sizes})</text>\n\
         {elements}</g></svg>\n"
    )
}

fn title(report: &Report) -> String {
    let outcome = if report.is_ok() { "passed" } else { "failed" };
    format!("{} seed {}: {outcome}", text::escape(&report.scenario), report.seed)
}

const TIMELINE_STYLE: &str = include_str!("draw/timeline.css");
const PAGE_STYLE: &str = include_str!("draw/page.css");

#[cfg(test)]
mod tests;
