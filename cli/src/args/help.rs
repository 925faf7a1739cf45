//! The parts of the help that clap lacks: headings in the list of commands, and examples.

use std::fmt::Write as _;

use clap::builder::{StyledStr, Styles};
use clap::{Command, CommandFactory};

use super::Cli;

/// The first command of each section, and the section's heading.
const SECTIONS: [(&str, &str); 7] = [
    ("demo", "Try Flota"),
    ("send", "Send and run jobs"),
    ("topics", "Inspect and manage jobs"),
    ("publish", "Broadcast, request-reply and HTTP"),
    ("push", "List queues"),
    ("doctor", "Operate brokers"),
    ("completion", "Other"),
];

/// The command `flota`, whose help lists the subcommands in sections.
pub(super) fn with_sections() -> Command {
    let styles = Styles::default();
    let (header, literal) = (*styles.get_header(), *styles.get_literal());
    let list = Cli::command().help_template("Commands:\n{subcommands}").render_help();
    // The list has no blank line, because scripts take that for its end.
    let mut template = format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}\n");
    for line in list.ansi().to_string().lines().skip(1) {
        let starts = |(first, _): &&(&str, &str)| line.starts_with(&format!("  {literal}{first}{literal:#} "));
        if let Some((_, heading)) = SECTIONS.iter().find(starts) {
            let _ = writeln!(template, " {header}{heading}{header:#}");
        }
        let _ = writeln!(template, "{line}");
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    Cli::command().help_template(template)
}

/// Formats pairs of a description and a shell command. Tests parse each command and check that it fits in 80 columns.
pub(crate) fn examples(examples: &[(&str, &str)]) -> StyledStr {
    let header = *Styles::default().get_header();
    let mut text = StyledStr::new();
    let _ = write!(text, "{header}Examples:{header:#}");
    for (description, command) in examples {
        let _ = write!(text, "\n  # {description}\n  {command}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory};

    use crate::args::{Cli, with_discover_joined};

    /// Every command that the help lists, with its subcommand names. The first is `flota` itself.
    fn commands() -> Vec<(Vec<String>, Command)> {
        fn visit(path: &[String], command: &Command, all: &mut Vec<(Vec<String>, Command)>) {
            all.push((path.to_vec(), command.clone()));
            for child in command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help") {
                visit(&[path, &[child.get_name().to_string()]].concat(), child, all);
            }
        }
        let (mut root, mut all) = (Cli::command(), Vec::new());
        root.build();
        visit(&[], &root, &mut all);
        assert!(all.len() > 30, "{}", all.len());
        all
    }

    /// The arguments that a shell passes to `flota` in this line: up to the next pipe, redirection or parenthesis.
    fn arguments(line: &str) -> Vec<String> {
        let line = line.replace("$id", "01a2c050-f300-76f5-89fa-b92776d4fe15");
        let start = line.find("flota ").unwrap_or_else(|| panic!("{line:?} does not run flota"));
        let (mut words, mut quote) = (vec![String::new()], None);
        for c in line[start..].chars() {
            match (quote, c) {
                (None, '|' | '<' | '>' | '&' | ';' | ')') => break,
                (None, '\'' | '"') => quote = Some(c),
                (None, ' ') => words.push(String::new()),
                (Some(open), _) if c == open => quote = None,
                _ => words.last_mut().unwrap().push(c),
            }
        }
        assert_eq!(quote, None, "{line}");
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        for (path, mut command) in commands() {
            for help in [command.render_help(), command.render_long_help()] {
                assert!(help.to_string().contains("\nExamples:\n"), "{path:?} has no examples");
            }
            let section = command.get_after_help().unwrap().to_string();
            let lines: Vec<&str> = section.lines().skip(1).filter(|line| !line.is_empty()).collect();
            assert!(lines.iter().all(|line| line.len() < 80), "a wrapped example cannot be pasted: {section}");
            let examples: Vec<_> = lines.into_iter().filter(|line| !line.starts_with("  # ")).map(arguments).collect();
            assert!(!examples.is_empty(), "{path:?} has no examples");
            for words in examples {
                assert!(words[1..].starts_with(&path), "{words:?} is not an example of {path:?}");
                let parsed = <Cli as clap::Parser>::try_parse_from(with_discover_joined(words.iter().map(Into::into)));
                assert!(parsed.is_ok(), "{words:?}: {}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn every_command_and_flag_is_described_within_100_columns() {
        let mut summaries = std::collections::BTreeSet::new();
        for (path, mut command) in commands() {
            // A command without a doc comment would inherit that of a flattened struct.
            let summary = command.get_about().unwrap().to_string();
            assert!(summary.split(' ').count() > 2 && summaries.insert(summary), "{path:?} needs its own summary");
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{path:?} {} has no help", arg.get_id());
            }
            for help in [command.render_help(), command.render_long_help()] {
                let help = help.to_string();
                assert_eq!(help.lines().find(|line| line.chars().count() > 100), None, "{path:?}");
            }
        }
    }
}
