//! Generates the published tables and plots from the results in `benches/results/`.
//!
//! In a page, generated text stands between the markers `<!-- NAME -->` and `<!-- end of NAME -->`.

mod full;
mod plots;
mod saved;
mod summary;

use std::path::{Path, PathBuf};

use clap::Args;

use crate::e2e::job::Outcome;
use saved::Saved;

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The options of `publish`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The folder that holds README.md, docs and benches/results [default: this checkout]
    #[arg(long, value_name = "FOLDER", default_value = CHECKOUT, hide_default_value = true)]
    root: PathBuf,
}

/// Rewrites the tables and plots.
///
/// # Errors
///
/// A result is invalid, a recorded run lacks a published row, or a page lacks a marker. No file changes then.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    for (name, text) in generate(&options.root)? {
        std::fs::write(options.root.join(name), text).map_err(|error| format!("cannot write {name}: {error}"))?;
    }
    Ok(())
}

/// The name and the new text of each file that shows results.
fn generate(root: &Path) -> Outcome<Vec<(&'static str, String)>> {
    let saved = Saved::read(&root.join("benches/results"))?;
    let scores = full::one_broker(&saved);
    let mut files = vec![
        ("docs/performance/throughput.svg", plots::throughput(&scores)),
        ("docs/performance/latency.svg", plots::latency(&scores)),
        ("docs/performance/scaling.svg", plots::scaling(&saved["scale"].fleets)),
    ];
    for (name, parts) in [
        ("README.md", vec![("libraries", summary::readme(&saved)?)]),
        ("docs/performance.md", summary::tables(&saved)?),
        ("benches/results/README.md", full::tables(&saved)),
    ] {
        let page = std::fs::read_to_string(root.join(name)).map_err(|error| format!("cannot read {name}: {error}"))?;
        let page = parts.iter().try_fold(page, |page, (mark, text)| {
            replace(&page, mark, text).ok_or_else(|| format!("{name} lacks a marker of {mark:?}"))
        })?;
        files.push((name, page));
    }
    Ok(files)
}

/// Replaces the text between two markers.
fn replace(page: &str, mark: &str, text: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- {mark} -->\n"), format!("<!-- end of {mark} -->"));
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n{text}\n{end}{after}"))
}

/// A Markdown table, or nothing if there are no rows. A title that starts with `>` aligns its column to the right.
fn table<const N: usize>(titles: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: String = rows.into_iter().map(|cells| format!("| {} |\n", cells.join(" | "))).collect();
    if rows.is_empty() {
        return rows;
    }
    let rules = titles.map(|title| if title.starts_with('>') { "--:" } else { "---" }).join(" | ");
    format!("| {} |\n| {rules} |\n{rows}", titles.map(|title| title.trim_start_matches('>')).join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_and_plots_show_the_saved_results() {
        let root = Path::new(CHECKOUT);
        for (name, generated) in generate(root).expect("valid results and pages") {
            let found = std::fs::read_to_string(root.join(name)).expect("a published file");
            assert!(
                found == generated,
                "{name} differs from the saved results; run `cargo run -p flota-benches -- publish`\n{:#?}",
                found.lines().zip(generated.lines()).find(|(found, generated)| found != generated)
            );
        }
    }
}
