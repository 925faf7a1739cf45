//! Grouped bar charts and line charts, as SVG.

use std::fmt::Write;

/// The values of one contender, one per group or step.
pub(crate) struct Series {
    /// The label in the legend.
    pub(crate) name: String,
    /// The values in group order. A zero is not drawn.
    pub(crate) values: Vec<f64>,
}

const WIDTH: f64 = 760.0;
const COLOURS: [&str; 8] = ["#9a9a9a", "#c2410c", "#f59e0b", "#1d4ed8", "#0f766e", "#7c3aed", "#be185d", "#4d7c0f"];

/// A chart of labelled horizontal bars, with the groups from top to bottom.
pub(crate) fn bars(title: &str, groups: &[String], series: &[Series]) -> String {
    const LEFT: f64 = 160.0;
    const BAR: f64 = 13.0;
    let most = largest(series);
    let (mut body, mut y) = (String::new(), 64.0);
    for (at, group) in groups.iter().enumerate() {
        text(&mut body, LEFT - 10.0, y + BAR, "end", group);
        for (series, colour) in series.iter().zip(COLOURS) {
            let value = series.values.get(at).copied().unwrap_or(0.0);
            if value > 0.0 {
                let width = value / most * (WIDTH - LEFT - 60.0);
                let _ = writeln!(
                    body,
                    r#"<rect x="{LEFT}" y="{y:.0}" width="{width:.1}" height="{:.0}" fill="{colour}"/>"#,
                    BAR - 2.0
                );
                text(&mut body, LEFT + width + 5.0, y + BAR - 3.0, "start", &number(value));
                y += BAR;
            }
        }
        y += 12.0;
    }
    frame(title, series, y, &body)
}

/// A chart with one line per series, on a logarithmic scale.
pub(crate) fn lines(title: &str, steps: &[String], series: &[Series]) -> String {
    const LEFT: f64 = 70.0;
    const TOP: f64 = 80.0;
    const HEIGHT: f64 = 300.0;
    let least = series.iter().flat_map(|series| &series.values).copied().filter(|value| *value > 0.0);
    let (least, most) = (least.fold(f64::MAX, f64::min).log10().floor(), largest(series).log10().ceil());
    let y = |value: f64| TOP + HEIGHT * (most - value.log10()) / (most - least).max(1.0);
    let x = |step: usize| LEFT + 60.0 + (WIDTH - LEFT - 140.0) * step as f64 / (steps.len().max(2) - 1) as f64;
    let mut body = String::new();
    for power in least as i32..=most as i32 {
        let value = 10f64.powi(power);
        let _ = writeln!(body, r##"<path d="M{LEFT} {0:.1}H{WIDTH}" stroke="#ddd"/>"##, y(value));
        text(&mut body, LEFT - 8.0, y(value) + 4.0, "end", &number(value));
    }
    for (step, label) in steps.iter().enumerate() {
        text(&mut body, x(step), TOP + HEIGHT + 20.0, "middle", label);
    }
    for (series, colour) in series.iter().zip(COLOURS) {
        let points: Vec<String> = (series.values.iter().enumerate())
            .filter(|(_, value)| **value > 0.0)
            .map(|(step, value)| format!("{:.1},{:.1}", x(step), y(*value)))
            .collect();
        let points = points.join(" ");
        let _ = writeln!(body, r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2.5"/>"#);
    }
    frame(title, series, TOP + HEIGHT + 30.0, &body)
}

fn largest(series: &[Series]) -> f64 {
    series.iter().flat_map(|series| &series.values).copied().fold(f64::MIN_POSITIVE, f64::max)
}

fn number(value: f64) -> String {
    if value >= 10.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

fn text(body: &mut String, x: f64, y: f64, anchor: &str, text: &str) {
    let _ = writeln!(body, r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{text}</text>"#);
}

/// Adds the title, the legend and a white background, which keeps the chart readable on dark pages.
fn frame(title: &str, series: &[Series], height: f64, body: &str) -> String {
    let mut legend = String::new();
    let mut x = 14.0;
    for (series, colour) in series.iter().zip(COLOURS) {
        let _ = writeln!(legend, r#"<rect x="{x:.0}" y="36" width="10" height="10" fill="{colour}"/>"#);
        text(&mut legend, x + 14.0, 45.0, "start", &series.name);
        x += 30.0 + 7.0 * series.name.len() as f64;
    }
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height:.0}" font-family="sans-serif" font-size="12" fill="#222">
<rect width="100%" height="100%" fill="#fff"/>
<text x="14" y="22" font-size="14" font-weight="bold">{title}</text>
{legend}{body}</svg>
"##
    )
}
