//! Checks the layering of `core/src`, which `docs/architecture.md` describes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// A module may import only modules in later rows. Each child of `machine` counts as a module, so no machine imports another.
const LAYERS: &[&[&str]] = &[
    &["fuzz"],
    &["driver"],
    &["engine"],
    &["machine"],
    &["session"],
    &["effect"],
    &["diagnostic"],
    &["output"],
    &["op"],
    &["call", "namespace"],
    &["list", "options"],
    &["roster", "topic", "url"],
    &["access", "command", "send"],
    &["config", "key", "parse"],
    &["mutant", "name", "position", "reply", "router", "stats", "timers"],
    &["announce"],
    &["audit", "id", "json", "redact", "rng", "script", "sync", "text", "time", "tls"],
];

/// The order of the children of `driver`, with the same rule.
const DRIVER_LAYERS: &[&[&str]] = &[
    &["app", "testing"],
    &["probes", "worker"],
    &["tasks"],
    &["recurring"],
    &["admin"],
    &["connect", "connection"],
    &["task"],
    &["client", "controls"],
    &["message"],
    &["settings", "telemetry"],
    &["alarm", "env", "tls"],
    &["net", "secret_file"],
    &["sockets"],
    &["inbox", "ready", "reports"],
    &["certificates", "error", "fleet", "resp", "source", "wakers"],
];

/// The methods that lead from a handle to an upper layer of the driver. A call needs no import, but counts as one.
const ENTRY_METHODS: &[(&str, &str)] = &[("admin", "admin"), ("recur", "recurring")];

/// What each name in the driver's root stands for, relative to that root. The name of a glob import is `*`.
static DRIVER_EXPORTS: LazyLock<BTreeMap<&str, Vec<&str>>> = LazyLock::new(|| {
    let tokens = tokens(include_str!("../../src/driver.rs"));
    let mut exports = BTreeMap::new();
    for at in (0..tokens.len()).filter(|at| tokens[*at] == "use") {
        for (name, path) in use_tree(&mut &tokens[at + 1..], Vec::new()) {
            assert!(exports.insert(name, path).is_none(), "the driver's root imports `{name}` twice");
        }
    }
    exports
});

#[test]
fn modules_import_only_lower_layers() {
    let mut files = Vec::new();
    read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &[], &mut files);
    assert!(files.len() > 100, "only {} source files were found", files.len());
    let violations: Vec<String> =
        files.iter().flat_map(|(module, source)| violations(&module.join("::"), source)).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn the_check_finds_each_kind_of_violation() {
    let count = |module, source| violations(module, source).len();
    assert_eq!(count("key", "use crate::topic::is_name;"), 1);
    assert_eq!(count("key", "use crate::{time, topic};"), 1);
    assert_eq!(count("key", "fn f(_: &crate::Engine) {}"), 1);
    assert_eq!(count("topic::trace", "use super::super::op::Send;"), 1);
    assert_eq!(count("machine::call::caller", "use crate::machine::list::Lists;"), 1);
    assert_eq!(count("machine::draining", "use super::fleet::Fleet;"), 1);
    assert_eq!(count("machine::call::caller", "use super::server::Held; use crate::effect::{Cx, Effect};"), 0);
    assert_eq!(count("key", "/// See [`crate::topic`]."), 0);
}

#[test]
fn the_check_resolves_each_way_to_name_a_module_of_the_driver() {
    for (module, source, expected) in [
        ("message", "use super::client::Feed;", 1),
        ("controls::gate", "use crate::driver::client::Feed;", 1),
        ("message", "use crate::{time::{Mono, Now}, driver::{inbox::{self, Ticket}, task::turn, admin}};", 2),
        ("message", "use crate::driver::Client as Handle;", 1),
        ("fleet", "fn f() -> super::Error {}", 1),
        ("client::topic", "use self::super::super::Letters;", 1),
        ("client", "use crate::driver::app::Error;", 1),
        ("recurring", "use super::*;", 1),
        ("recurring", "use crate::driver::{self as root};", 1),
        ("client::list", "fn f(&self) { self.client.admin().topics() }", 1),
        ("message", "mod inner { use super::Client; use super::super::Topic; } use super::Group;", 2),
        ("message", "mod tests { use crate::driver::Client; } use super::Group;", 1),
        ("message", r#"f('"', "redis://\"", super::KEPT, "super::KEPT");"#, 1),
        ("message", r##"f::<'a>(r#"\"{"#, '\'', super::KEPT);"##, 1),
        ("admin::tail", "use crate::driver::{Client, Error, Letters, Position}; pub(in crate::driver) fn f() {}", 0),
    ] {
        assert_eq!(violations(&format!("driver::{module}"), source).len(), expected, "{module}: {source}");
    }
}

/// Collects the module path and text of each source file, except the crate root and unit tests.
fn read_sources(folder: &Path, parent: &[String], files: &mut Vec<(Vec<String>, String)>) {
    for entry in fs::read_dir(folder).expect("a source folder") {
        let path = entry.expect("a directory entry").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a UTF-8 file name");
        let module: Vec<String> = parent.iter().cloned().chain([name.into()]).collect();
        if name == "tests" || module == ["lib"] {
            continue;
        } else if path.is_dir() {
            read_sources(&path, &module, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push((module, fs::read_to_string(&path).expect("a source file")));
        }
    }
}

fn violations(module: &str, source: &str) -> Vec<String> {
    let importer: Vec<&str> = module.split("::").collect();
    let own = layer(&importer).unwrap_or_else(|| panic!("add module `{module}` to its list of layers"));
    // A path without a layer names a whole root, through which anything could be reached.
    let is_allowed = |path: &[&str]| unit(path) == unit(&importer) || layer(path).is_some_and(|layer| layer > own);
    let paths = imports(&importer, &tokens(source)).into_iter().map(behind_export);
    paths.filter(|path| !is_allowed(path)).map(|path| format!("{module} imports {}", path.join("::"))).collect()
}

/// The absolute form of each path that starts with `crate`, `super` or `self`, except in inline `tests` modules.
fn imports<'a>(file: &[&'a str], mut tokens: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut found = Vec::new();
    // For each open brace, the name of the inline module that it begins.
    let mut blocks: Vec<Option<&str>> = Vec::new();
    let mut next_module = None;
    while let [_, rest @ ..] = tokens {
        match tokens {
            ["mod", name, "{", ..] => next_module = Some(*name),
            ["{", ..] => blocks.push(next_module.take()),
            ["}", ..] => _ = blocks.pop(),
            _ if blocks.contains(&Some("tests")) => {}
            ["pub", "(", "in", path @ ..] => {
                tokens = path;
                use_tree(&mut tokens, Vec::new());
                continue;
            }
            ["crate" | "super" | "self", "::", ..] | ["crate" | "super", "as", ..] => {
                let module: Vec<&str> = file.iter().chain(blocks.iter().flatten()).copied().collect();
                found.extend(use_tree(&mut tokens, Vec::new()).iter().map(|(_, path)| absolute(&module, path)));
                continue;
            }
            [".", method, "(", ..] => {
                found.extend(ENTRY_METHODS.iter().filter(|(name, _)| name == method).map(|(_, to)| vec!["driver", to]));
            }
            _ => {}
        }
        tokens = rest;
    }
    found
}

/// Consumes a path with its nested groups. Returns each complete path with the name that it binds.
fn use_tree<'a>(tokens: &mut &[&'a str], mut path: Vec<&'a str>) -> Vec<(&'a str, Vec<&'a str>)> {
    let first = *tokens.split_off_first().expect("the rest of a path");
    if first == "{" {
        let mut leaves = Vec::new();
        while !skip(tokens, "}") {
            leaves.extend(use_tree(tokens, path.clone()));
            skip(tokens, ",");
        }
        return leaves;
    }
    path.push(first);
    if skip(tokens, "::") {
        return use_tree(tokens, path);
    }
    let name = if skip(tokens, "as") { tokens.split_off_first().expect("a name") } else { first };
    vec![(name, path)]
}

fn skip(tokens: &mut &[&str], token: &str) -> bool {
    tokens.first() == Some(&token) && tokens.split_off_first().is_some()
}

fn absolute<'a>(module: &[&'a str], path: &[&'a str]) -> Vec<&'a str> {
    let mut absolute = module.to_vec();
    for segment in path {
        match *segment {
            "crate" => absolute.clear(),
            "super" => _ = absolute.pop(),
            "self" | "*" => {}
            name => absolute.push(name),
        }
    }
    absolute
}

/// Replaces a path through a re-export of the crate's or the driver's root with the path of the definition.
fn behind_export(path: Vec<&str>) -> Vec<&str> {
    match path[..] {
        ["Engine", ..] => vec!["engine", "Engine"],
        ["Output", ..] => vec!["output", "Output"],
        ["driver", name, ..] if layer(&path).is_none() => {
            let export = DRIVER_EXPORTS.get(name).or(DRIVER_EXPORTS.get("*"));
            export.map_or(path, |export| absolute(&["driver"], export))
        }
        _ => path,
    }
}

/// The top-level module, the machine or the child of `driver` that contains `path`.
fn unit<'a>(path: &'a [&'a str]) -> &'a [&'a str] {
    &path[..path.len().min(if matches!(path, ["machine" | "driver", ..]) { 2 } else { 1 })]
}

/// The rows of `path` in [`LAYERS`] and [`DRIVER_LAYERS`]. The driver's root precedes its children.
fn layer(path: &[&str]) -> Option<(usize, Option<usize>)> {
    let row = |layers: &[&[&str]], name: &str| layers.iter().position(|row| row.contains(&name));
    let in_driver = if let ["driver", child, ..] = path { Some(row(DRIVER_LAYERS, child)?) } else { None };
    Some((row(LAYERS, path.first()?)?, in_driver))
}

/// Splits source text into words, literals, `::` and single characters. Line comments are left out.
fn tokens(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            ':' if rest.starts_with("::") => 2,
            '"' => quoted_length(rest, first),
            // Otherwise it begins a lifetime.
            '\'' if rest.starts_with("'\\") || rest.chars().nth(2) == Some('\'') => quoted_length(rest, first),
            _ if matches!(&rest[..word], "r" | "br") && rest[word..].trim_start_matches('#').starts_with('"') => {
                let quote = rest.find('"').expect("an opening quote");
                let end = format!("\"{}", &rest[word..quote]);
                quote + 1 + rest[quote + 1..].find(&end).expect("a closing quote") + end.len()
            }
            _ => word.max(first.len_utf8()),
        };
        tokens.extend(Some(&rest[..length]).filter(|token| !token.starts_with("//")));
        rest = rest[length..].trim_start();
    }
    tokens
}

fn quoted_length(text: &str, quote: char) -> usize {
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return at + 1;
        } else if character == '\\' {
            characters.next();
        }
    }
    text.len()
}
