//! Checks the layering of `core/src`, which `docs/architecture.md` describes.

use std::fs;
use std::path::Path;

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

#[test]
fn modules_import_only_lower_layers() {
    let mut files = Vec::new();
    read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &[], &mut files);
    assert!(files.len() > 100, "only {} source files were found", files.len());
    let violations: Vec<String> = files.iter().flat_map(|(module, source)| violations(module, source)).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn the_check_finds_each_kind_of_violation() {
    let count =
        |module: &str, source| violations(&module.split("::").map(String::from).collect::<Vec<_>>(), source).len();
    assert_eq!(count("key", "use crate::topic::is_name;"), 1);
    assert_eq!(count("key", "use crate::{time, topic};"), 1);
    assert_eq!(count("key", "fn f(_: &crate::Engine) {}"), 1);
    assert_eq!(count("topic::trace", "use super::super::op::Send;"), 1);
    assert_eq!(count("machine::call::caller", "use crate::machine::list::Lists;"), 1);
    assert_eq!(count("machine::draining", "use super::fleet::Fleet;"), 1);
    assert_eq!(count("machine::call::caller", "use super::server::Held; use crate::effect::{Cx, Effect};"), 0);
    assert_eq!(count("key", "/// See [`crate::topic`]."), 0);
}

/// Collects the module path and text of each source file, except the crate root and unit tests.
fn read_sources(folder: &Path, parent: &[String], files: &mut Vec<(Vec<String>, String)>) {
    for entry in fs::read_dir(folder).expect("a source folder") {
        let path = entry.expect("a directory entry").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a UTF-8 file name");
        let module: Vec<String> = parent.iter().cloned().chain((name != "mod").then(|| name.into())).collect();
        if name == "tests" || module == ["lib"] {
            continue;
        } else if path.is_dir() {
            read_sources(&path, &module, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push((module, fs::read_to_string(&path).expect("a source file")));
        }
    }
}

fn violations(module: &[String], source: &str) -> Vec<String> {
    let code = source.split("\nmod tests {").next().unwrap_or_default();
    let code: String = code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let importer = unit(module);
    let own = layer(&module[0]).unwrap_or_else(|| panic!("add module `{}` to LAYERS", module[0]));
    // A path without a layer comes from `super::` in an inline module, and refers to an item of the same file.
    imports(module, &code)
        .filter(|path| path.first().and_then(|top| layer(top)).is_some_and(|layer| layer <= own))
        .filter(|path| unit(path) != importer)
        .map(|path| format!("{} imports {}", module.join("::"), path.join("::")))
        .collect()
}

/// The absolute form of each path in `code` that starts with `crate::` or `super::`.
fn imports<'a>(module: &'a [String], code: &'a str) -> impl Iterator<Item = Vec<String>> + 'a {
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    starts.filter(|(at, _)| !code[..*at].ends_with("::")).flat_map(move |(at, _)| {
        let rest = &code[at..];
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').unwrap_or(rest.len());
        let mut path = module.to_vec();
        for segment in rest[..end].split("::").filter(|segment| !segment.is_empty()) {
            match segment {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                _ => path.push(segment.into()),
            }
        }
        match rest[end..].strip_prefix('{').and_then(|group| group.split_once('}')) {
            Some((group, _)) => {
                let names = group.split(',').filter_map(|item| item.trim().split(':').next());
                names.filter(|name| !name.is_empty()).map(|name| [&path[..], &[name.into()]].concat()).collect()
            }
            None => vec![path],
        }
    })
}

/// The top-level module or the machine that contains `path`.
fn unit(path: &[String]) -> &[String] {
    &path[..path.len().min(if path[0] == "machine" { 2 } else { 1 })]
}

fn layer(module: &str) -> Option<usize> {
    // The crate root re-exports two types.
    let module = match module {
        "Engine" => "engine",
        "Output" => "output",
        other => other,
    };
    LAYERS.iter().position(|row| row.contains(&module))
}
