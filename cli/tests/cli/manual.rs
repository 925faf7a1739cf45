//! The manual agrees with the code. `.ci/book` checks its links, and `examples/src/lib.rs` compiles its Rust examples.

mod codes;
mod errors;
mod features;
mod flags;
mod metrics;
mod options;
mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

type Names = BTreeSet<String>;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file, given its path from the repository's root.
fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The files at or below `path` whose names end with `suffix`, as paths from the repository's root.
fn files(path: &str, suffix: &str) -> Vec<String> {
    let Ok(entries) = fs::read_dir(repository().join(path)) else {
        return path.ends_with(suffix).then(|| path.to_string()).into_iter().collect();
    };
    entries.flat_map(|entry| files(&format!("{path}/{}", entry.unwrap().file_name().display()), suffix)).collect()
}

/// The pages of the book, and the README.
fn pages() -> Vec<String> {
    let mut pages = files("docs", ".md");
    pages.push("README.md".into());
    pages
}

/// The text of each Rust file at or below `paths`, without tests.
fn sources(paths: &[&str]) -> Vec<String> {
    let unit_tests = Regex::new(r"(?m)^#\[cfg\((all\()?test.*\n(#\[.*\n)*mod \w+ \{").unwrap();
    let files = paths.iter().flat_map(|path| files(path, ".rs"));
    let texts = files.filter(|file| !file.contains("/tests")).map(|file| read(&file));
    texts.map(|text| unit_tests.split(&text).next().unwrap().to_string()).collect()
}

/// The first capture group of every match.
fn captures(pattern: &str, text: &str) -> Names {
    Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_string()).collect()
}

/// The section of a page under a second-level heading.
fn section(page: &str, heading: &str) -> String {
    let text = read(page);
    let found = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
    found.unwrap_or_else(|| panic!("{page} has no section {heading}")).to_string()
}

/// The cells of every table row, by their column's heading in lower case. Tables may be in doc comments.
fn rows(text: &str) -> Vec<BTreeMap<String, String>> {
    let (mut rows, mut headings) = (Vec::new(), Vec::new());
    for line in text.lines().map(|line| line.trim_start_matches("//!").trim()) {
        let cells = line.split('|').map(str::trim);
        if !line.starts_with('|') {
            headings.clear();
        } else if headings.is_empty() {
            headings.extend(cells.map(str::to_lowercase));
        } else if line.contains(char::is_alphanumeric) {
            rows.push(headings.iter().cloned().zip(cells.map(String::from)).collect());
        }
    }
    rows
}

/// The code spans of every table column whose heading ends with `heading`, in any case.
fn column(text: &str, heading: &str) -> Names {
    let cells = rows(text).into_iter().flatten().filter(|(column, _)| column.ends_with(heading));
    captures("`([^`]+)`", &cells.map(|(_, cell)| cell + "\n").collect::<String>())
}

/// Fails unless `place` lists all of `required`, and only names that are `known`.
#[track_caller]
fn assert_lists(place: &str, listed: &Names, required: &Names, known: &Names) {
    assert!(!required.is_empty(), "found no names in the code to compare {place} with");
    let missing: Vec<_> = required.difference(listed).collect();
    let stale: Vec<_> = listed.difference(known).collect();
    assert!(missing.is_empty() && stale.is_empty(), "{place} omits {missing:?}, and lists the unknown {stale:?}");
}
