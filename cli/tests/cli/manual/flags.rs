//! The flags, variables and command lines of the manual.

use std::collections::BTreeMap;
use std::process::Command;

use regex::Regex;

use super::{Names, assert_lists, captures, column, pages, read, repository, sources};
use crate::support::run;

/// Captures a flag that a line of help defines.
const DEFINED_FLAG: &str = r"(?m)^  (?:-\w,|   ) (--[\w-]+)";

#[test]
fn the_reference_lists_every_connection_flag() {
    let help = help_of("flota topics");
    let shared = help.split_once("Finding brokers:").unwrap().1.split_once("Logging:").unwrap().0;
    let flags = captures(DEFINED_FLAG, shared);
    assert_lists("docs/configuration.md", &column(&read("docs/configuration.md"), "flag"), &flags, &flags);
}

#[test]
fn the_reference_lists_every_variable_of_a_client() {
    let source = sources(&["core/src/driver/env.rs", "core/src/driver/env"]).concat();
    let variables = captures(r#""([A-Z]+(?:_[A-Z]+)+)""#, &source);
    assert_lists("docs/configuration.md", &variables_of("docs/configuration.md"), &variables, &variables);
}

#[test]
fn the_image_page_lists_every_variable_of_the_entrypoint() {
    let script = read("deploy/entrypoint/values.sh");
    let patterns = script.split_once("known=(").unwrap().1.split_once(')').unwrap().0.replace('\n', " ");
    let expanded = Command::new("bash").args(["-c", &format!("echo {patterns}")]).output().unwrap().stdout;
    let accepted = captures(r"(\w+)", &String::from_utf8(expanded).unwrap());
    let mut listed = variables_of("docs/broker-image.md");
    // The entrypoint checks only names with these prefixes, and passes the others to the announcer.
    listed.retain(|name| name.starts_with("FLOTA_") || name.starts_with("IMQ_") && !name.starts_with("IMQ_REDIS_TLS"));
    assert_lists("docs/broker-image.md", &listed, &accepted, &accepted);
}

/// A span such as `flota dlq replay --all` names a command and its flags. A bare flag in a table belongs to any command.
#[test]
fn every_flag_in_a_table_or_a_named_command_exists() {
    let mut flags = BTreeMap::new();
    collect_flags("flota", &mut flags);
    let all: Names = flags.values().flatten().cloned().collect();
    let flags_in = |text: &str| captures(r"(?:^|[ `])(--[\w-]+)", text);
    for page in pages() {
        let text = read(&page);
        for span in captures(r"`(flota [^`]+)`", &text.replace('\n', " ")) {
            let names_it = |command: &&String| format!("{span} ").starts_with(&format!("{command} "));
            let command = flags.keys().filter(names_it).max_by_key(|command| command.len()).unwrap();
            let is_command = |word: &str| word.starts_with(|first: char| first.is_ascii_lowercase());
            assert!(command != "flota" || !is_command(&span["flota ".len()..]), "{page}: `{span}` is no command");
            assert!(flags_in(&span).is_subset(&flags[command]), "{page}: `{span}` has an unknown flag");
        }
        let in_tables = flags_in(&Vec::from_iter(column(&text, "flag")).join(" "));
        assert!(in_tables.is_subset(&all), "{page} has the unknown flags {:?}", &in_tables - &all);
    }
}

#[test]
fn every_command_line_in_an_example_parses() {
    let block = Regex::new(r"(?ms)^ *```(?:sh|console)\n(.*?)```").unwrap();
    // A command starts a line or follows an operator, and ends at an unquoted operator, redirection or comment.
    let command = r#"(?m)(?:^ *(?:\$ )?(?:\w+=\S+ )*|[|;] |\$\(|&& |then )flota ((?:'[^']*'|"[^"]*"|[^|;&<>)#\n'"])+)"#;
    let mut checked = 0;
    for page in pages() {
        for block in block.captures_iter(&read(&page)) {
            for line in captures(command, &block[1].replace("\\\n", " ").replace(" 2>", " >")) {
                // The shell would expand this variable.
                let line = line.replace("$id", "01a2c050-f300-76f5-89fa-b92776d4fe15");
                let mut words = shlex::split(&line).unwrap();
                // The parser rejects an unknown flag or a bad value before it reaches this flag, which runs nothing.
                words.push("--help".into());
                let said = run(&words.iter().map(String::as_str).collect::<Vec<_>>(), b"");
                assert!(said.code() == 0 && said.text().contains("Usage: "), "{page}: flota {line}: {}", said.err);
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "found only {checked} command lines below {}", repository().display());
}

fn variables_of(page: &str) -> Names {
    captures(r"\b([A-Z]+(?:_[A-Z]+)+)\b", &Vec::from_iter(column(&read(page), "variable")).join(" "))
}

/// Adds the flags of `command` and of each of its subcommands.
fn collect_flags(command: &str, flags: &mut BTreeMap<String, Names>) {
    let help = help_of(command);
    flags.insert(command.into(), captures(DEFINED_FLAG, &help));
    let subcommands = help.split_once("Commands:\n").map_or("", |(_, rest)| rest.split("\n\n").next().unwrap());
    for name in captures(r"(?m)^  (\w+) ", subcommands).iter().filter(|name| *name != "help") {
        collect_flags(&format!("{command} {name}"), flags);
    }
}

fn help_of(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').skip(1).chain(["--help"]).collect();
    run(&words, b"").succeeded().text()
}
