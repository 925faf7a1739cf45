//! Reads and rewrites case files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/scripts");
const TAGS: [&str; 6] = ["model", "real", "6.2", "7+", "namespace", "plain"];
/// The start of an expected line.
const INDENT: &str = "  ";

/// The lines that each script gave, by the line number of its step.
pub(super) type Output = BTreeMap<usize, Vec<String>>;

pub(super) struct CaseFile {
    path: PathBuf,
    steps: Vec<Step>,
}

pub(super) struct Case {
    pub(super) path: PathBuf,
    pub(super) title: String,
    pub(super) tags: Vec<String>,
    pub(super) steps: Vec<Step>,
}

/// A line of a file, with the expected lines that follow it.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) line: usize,
    pub(super) text: String,
    pub(super) expected: Vec<String>,
}

impl CaseFile {
    pub(super) fn all() -> Vec<Self> {
        let entries = fs::read_dir(Path::new(FOLDER).join("cases")).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
        paths.sort();
        paths.into_iter().map(Self::read).collect()
    }

    pub(super) fn cases(&self) -> Vec<Case> {
        let names = Self::read(Path::new(FOLDER).join("names.txt"));
        // The shared names have no line in this file.
        let mut preamble: Vec<_> = names.steps.into_iter().map(|step| Step { line: 0, ..step }).collect();
        let mut cases: Vec<Case> = Vec::new();
        for step in &self.steps {
            match (step.split(), cases.last_mut()) {
                (("case", title), _) => {
                    let (path, steps) = (self.path.clone(), preamble.clone());
                    cases.push(Case { path, title: title.into(), tags: Vec::new(), steps });
                }
                (("only", tags), Some(case)) => {
                    assert!(tags.split(' ').all(|tag| TAGS.contains(&tag)), "only {tags}: the tags are {TAGS:?}");
                    case.tags.extend(tags.split(' ').map(String::from));
                }
                (_, Some(case)) => case.steps.push(step.clone()),
                (_, None) => preamble.push(step.clone()),
            }
        }
        cases
    }

    /// Replaces the expected lines of each case for which `run` returns output.
    pub(super) fn rewrite(&self, run: impl FnMut(&Case) -> Option<Output>) {
        let output: Output = self.cases().iter().filter_map(run).flatten().collect();
        let mut lines = Vec::new();
        for step in &self.steps {
            lines.push(step.text.clone());
            lines.extend(output.get(&step.line).unwrap_or(&step.expected).iter().map(|line| format!("{INDENT}{line}")));
        }
        fs::write(&self.path, lines.join("\n") + "\n").unwrap();
    }

    fn read(path: PathBuf) -> Self {
        let mut steps: Vec<Step> = Vec::new();
        for (line, text) in (1..).zip(fs::read_to_string(&path).unwrap().lines()) {
            match (text.strip_prefix(INDENT), steps.last_mut()) {
                (Some(expected), Some(step)) => step.expected.push(expected.into()),
                _ => steps.push(Step { line, text: text.into(), expected: Vec::new() }),
            }
        }
        Self { path, steps }
    }
}

impl Case {
    /// The rows that the case expects to reply without an error.
    pub(super) fn successful_rows(&self) -> impl Iterator<Item = &str> {
        let succeeds = |step: &&Step| step.expected.first().is_some_and(|reply| !reply.starts_with("= error "));
        self.steps.iter().filter(succeeds).filter_map(|step| step.text.split(' ').nth(1))
    }
}

impl Step {
    /// The first word, and the rest.
    pub(super) fn split(&self) -> (&str, &str) {
        self.text.split_once(' ').unwrap_or((&self.text, ""))
    }
}
