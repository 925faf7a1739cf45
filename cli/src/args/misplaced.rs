//! Finds the command that was meant by one whose subcommand is missing or belongs to another command.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, CommandFactory};

use super::Cli;

/// Commands whose names differ only by the plural.
const TWINS: [[&str; 2]; 2] = [["topic", "topics"], ["job", "jobs"]];
/// What other programs call a subcommand that only reads.
const READS: [&str; 4] = ["list", "ls", "show", "get"];

/// Adds a tip to the error if a small change to the first words makes the command line valid.
pub(super) fn with_tip(mut error: clap::Error, given: &[OsString]) -> clap::Error {
    let is_misplaced = match error.kind() {
        ErrorKind::InvalidSubcommand => true,
        ErrorKind::ArgumentConflict | ErrorKind::UnknownArgument => error.get(ContextKind::SuggestedArg).is_none(),
        _ => false,
    };
    if let Some(meant) = is_misplaced.then(|| meant(given)).flatten() {
        let tip = format!("did you mean `{meant}`?");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The names of the first valid variation. They leave out the arguments, which can hold a password.
fn meant(given: &[OsString]) -> Option<String> {
    // No flag before the command takes a value.
    let at = given.iter().skip(1).position(|word| !word.as_encoded_bytes().starts_with(b"-"))? + 1;
    let (command, rest) = (given[at].to_str()?, &given[at + 1..]);
    let mut parser = Cli::command();
    if parser.find_subcommand(command).is_none() {
        let mut parents = parser.get_subcommands().filter(|parent| parent.find_subcommand(command).is_some());
        let only = parents.next().filter(|_| parents.next().is_none())?;
        return Some(format!("flota {} {command}", only.get_name()));
    }
    variations(command, rest).into_iter().find_map(|words| {
        let words = std::iter::once("flota".into()).chain(words);
        parser.try_get_matches_from_mut(words).ok().map(|matches| names(&matches))
    })
}

/// The command lines that a user may have meant, the most likely first.
fn variations(command: &str, rest: &[OsString]) -> Vec<Vec<OsString>> {
    let twin =
        TWINS.iter().find(|twins| twins.contains(&command)).and_then(|twins| twins.iter().find(|it| **it != command));
    let mut rests = Vec::new();
    // A word such as `list` is left out first, or it would be taken for the name of a topic.
    if rest.first().is_some_and(|word| READS.iter().any(|read| word == read)) {
        rests.push(rest[1..].to_vec());
    }
    if let [name, subcommand, more @ ..] = rest
        && Cli::command().find_subcommand(command).is_some_and(|it| it.find_subcommand(subcommand).is_some())
    {
        rests.push([subcommand, name].into_iter().chain(more).cloned().collect());
    }
    rests.push(rest.to_vec());
    let own = [vec![command], vec![command, "list"], vec![command, "show"]];
    let heads: Vec<_> = twin.map(|twin| vec![*twin]).into_iter().chain(own).collect();
    let join = |head: &[&str], rest: &[OsString]| head.iter().map(OsString::from).chain(rest.iter().cloned()).collect();
    rests.iter().flat_map(|rest| heads.iter().map(move |head| join(head, rest))).collect()
}

fn names(matches: &ArgMatches) -> String {
    let nested = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    nested.fold("flota".to_string(), |names, (name, _)| format!("{names} {name}"))
}
