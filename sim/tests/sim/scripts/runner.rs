//! Runs a case on one server, and compares the outcome with the expected lines.

use std::collections::BTreeSet;

use bytes::Bytes;
use flota_core::script::Lua;
use sha1::{Digest, Sha1};

use super::case::{Case, Output, Step};
use super::notation::Notation;
use super::servers::Server;
use crate::differential::generator::Trouble;
use crate::differential::wire::Wire;

/// The most changes that a step shows.
const CHANGES_MAX: usize = 32;
/// The most bytes that a line shows.
const LINE_MAX: usize = 400;

pub(super) struct Outcome {
    pub(super) output: Output,
    /// All data at the end.
    pub(super) data: BTreeSet<String>,
}

/// Describes the first difference from the expected lines, or from the final `data` of another run. Sets `data` if there
/// was no other run.
pub(super) fn check(case: &Case, server: &mut dyn Server, data: &mut Option<BTreeSet<String>>) -> Result<(), String> {
    for namespace in namespaces(case, server) {
        let mut outcome = run(case, server, namespace);
        let path = case.path.display();
        let context = format!("{}\non {} with the namespace '{namespace}'", case.title, server.name());
        for Step { line, text, expected } in &case.steps {
            let actual = outcome.output.remove(line).unwrap_or_default();
            if actual != *expected {
                let [expected, actual] = [expected, &actual].map(|lines| lines.join("\n  "));
                return Err(format!("{path}:{line}: {context}\n{text}\nexpected:\n  {expected}\nactual:\n  {actual}"));
            }
        }
        let data = data.get_or_insert_with(|| outcome.data.clone());
        let different: Vec<_> = data.symmetric_difference(&outcome.data).collect();
        if !different.is_empty() {
            return Err(format!("{path}: {context}\nthe final data differs from the first run's: {different:#?}"));
        }
    }
    Ok(())
}

/// Runs a case on the first server that it applies to.
pub(super) fn first_outcome(case: &Case, servers: &mut [Box<dyn Server>]) -> Option<Outcome> {
    servers.iter_mut().find_map(|server| {
        let namespace = *namespaces(case, &**server).first()?;
        Some(run(case, &mut **server, namespace))
    })
}

/// The key prefixes with which a case runs on a server.
pub(super) fn namespaces(case: &Case, server: &dyn Server) -> Vec<&'static str> {
    let applies = |own: &str| case.tags.iter().all(|tag| tag == own || server.tags().contains(&tag.as_str()));
    let runs = [("plain", ""), ("namespace", "shop:eu:")];
    runs.into_iter().filter_map(|(tag, prefix)| applies(tag).then_some(prefix)).collect()
}

fn run(case: &Case, server: &mut dyn Server, namespace: &'static str) -> Outcome {
    server.reset();
    let mut runner =
        Runner { server, notation: Notation::new(namespace), last: None, data: None, output: Output::new() };
    for step in &case.steps {
        if let Err(error) = runner.step(step) {
            panic!("{}:{}: {error}\non {}\n{}", case.path.display(), step.line, runner.server.name(), step.text);
        }
    }
    let data = runner.take_data().iter().map(|words| runner.notation.line(words)).collect();
    Outcome { output: runner.output, data }
}

struct Runner<'a> {
    server: &'a mut dyn Server,
    notation: Notation,
    /// The last step that named a script.
    last: Option<&'a Step>,
    /// The server's data, if the previous step has read it.
    data: Option<BTreeSet<Vec<Bytes>>>,
    output: Output,
}

impl<'a> Runner<'a> {
    fn step(&mut self, step: &'a Step) -> Result<(), String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is not a number"));
        match step.split() {
            ("", "") | ("#", _) => {}
            ("let", rest) => {
                let (name, text) = rest.split_once(' ').ok_or("expected a name and its text")?;
                self.notation.define(name, text)?;
            }
            ("run" | "run-sorted", _) => self.script(step, step.line)?,
            ("again", "") => self.script(self.last.ok_or("no script has run")?, step.line)?,
            ("wait", ms) => {
                self.data = None;
                self.server.wait(number(ms)?);
            }
            ("server", "full") => {
                // An empty model uses no memory, so it would be below any limit.
                self.commands(["SET ballast x".into()])?;
                self.server.set_trouble(Trouble::MemoryFull);
            }
            ("server", "read-only") => self.server.set_trouble(Trouble::NoReplicas),
            ("server", "healthy") => self.server.set_trouble(Trouble::None),
            ("repeat", rest) => {
                let (count, command) = rest.split_once(' ').ok_or("expected a count and a command")?;
                self.commands((1..=number(count)?).map(|i| command.replace("{i}", &format!("{i:04}"))))?;
            }
            (name, _) if name.starts_with(char::is_uppercase) => self.commands([step.text.clone()])?,
            _ => return Err("unknown step".into()),
        }
        Ok(())
    }

    /// Runs commands inside a script, where they have the case's clock.
    fn commands(&mut self, lines: impl IntoIterator<Item = String>) -> Result<(), String> {
        const SCRIPT: &str =
            "local i = 1 while ARGV[i] do redis.call(unpack(ARGV, i + 1, i + ARGV[i])) i = i + ARGV[i] + 1 end";
        let mut args = Vec::new();
        for line in lines {
            let words = self.notation.words(&line)?;
            args.push(words.len().to_string().into());
            args.extend(words);
        }
        self.data = None;
        match self.server.eval(SCRIPT, &[], &args) {
            Wire::Error(text) => Err(text),
            _ => Ok(()),
        }
    }

    fn script(&mut self, step: &'a Step, line: usize) -> Result<(), String> {
        let (verb, rest) = step.split();
        let words = self.notation.words(rest)?;
        let comma = words.iter().position(|word| word == ",").ok_or("expected a comma after the keys")?;
        let row = Lua::ALL.iter().find(|row| words[0] == row.name()).ok_or("the catalogue has no such row")?;
        let before = self.take_data();
        let mut reply = self.server.eval(row.text(), &words[1..comma], &words[comma + 1..]);
        if verb == "run-sorted" {
            sort_strings(&mut reply);
        }
        let after = self.take_data();
        let mut lines = vec![format!("= {}", self.notation.reply(&reply))];
        lines.extend(before.difference(&after).map(|words| format!("- {}", self.notation.line(words))));
        lines.extend(after.difference(&before).map(|words| format!("+ {}", self.notation.line(words))));
        // Keeps the changes of a key together, in an order that does not depend on the namespace.
        lines[1..].sort_by_cached_key(|line| line.split(' ').nth(1).map(String::from));
        self.output.insert(line, shorten(lines));
        self.data = Some(after);
        self.last = Some(step);
        Ok(())
    }

    fn take_data(&mut self) -> BTreeSet<Vec<Bytes>> {
        self.data.take().unwrap_or_else(|| {
            let reply = self.server.eval(include_str!("dump.lua"), &[], &[]);
            let words = |line: &Wire| line.items().unwrap().iter().map(|word| word.bytes().unwrap().clone()).collect();
            reply.items().unwrap_or_else(|| panic!("dump.lua failed: {reply:?}")).iter().map(words).collect()
        })
    }
}

fn sort_strings(reply: &mut Wire) {
    match reply {
        Wire::Array(items) if items.iter().all(|item| item.bytes().is_some()) => items.sort(),
        Wire::Array(items) => items.iter_mut().for_each(sort_strings),
        _ => {}
    }
}

/// Cuts long output, and adds a digest, so that all of it is still compared.
fn shorten(mut lines: Vec<String>) -> Vec<String> {
    let digest = |text: &str| Sha1::digest(text)[..4].iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    if lines.len() > 1 + CHANGES_MAX {
        let changes = lines.split_off(1);
        let removed = changes.iter().filter(|line| line.starts_with('-')).count();
        lines.push(format!("… {removed} removed, {} added, {}", changes.len() - removed, digest(&changes.join("\n"))));
    }
    for line in lines.iter_mut().filter(|line| line.len() > LINE_MAX) {
        *line = format!("{line:.100}… {}", digest(line));
    }
    lines
}
