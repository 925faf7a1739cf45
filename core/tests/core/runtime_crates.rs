//! What a runtime crate may be: sockets and timers, and nothing of what is said over them.

use std::fs;
use std::path::Path;

/// More of them would be a part of the driver that is written once for each runtime.
const MOST_LINES: usize = 300;

#[test]
fn runtimes_are_small_and_know_nothing_of_the_protocol() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (runtime, may_use) in [
        ("runtime-tokio", ["bytes", "flota-core", "tokio", "tokio-util"]),
        ("runtime-async-std", ["async-io", "async-std", "bytes", "flota-core"]),
    ] {
        let folder = workspace.join(runtime);
        let code = code(&folder.join("src"));
        assert!(code.len() <= MOST_LINES, "{runtime} has {} lines of code", code.len());
        // Commands and keys are texts, and times are made of numbers.
        let told = |line: &&String| line.contains('"') || line.contains("Duration::from");
        assert_eq!(code.iter().find(told), None, "{runtime}: this belongs into flota-core");

        let manifest = fs::read_to_string(folder.join("Cargo.toml")).expect("a manifest");
        let section = manifest.split("\n[").find_map(|section| section.strip_prefix("dependencies]"));
        let lines = section.expect("dependencies").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let uses: Vec<&str> = lines.filter_map(|line| line.split(['.', ' ']).next()).collect();
        assert_eq!(uses, may_use, "dependencies of {runtime}");
    }
}

/// What the guide to embedding shows is a page or two, not a project.
#[test]
fn embedding_examples_stay_small() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for example in ["examples/src/bin", "core/no-std-proof/src"] {
        for entry in fs::read_dir(workspace.join(example)).expect("a folder of examples") {
            let path = entry.expect("an entry").path();
            let lines = fs::read_to_string(&path).expect("a source file").lines().count();
            assert!(lines <= MOST_LINES, "{} has {lines} lines", path.display());
        }
    }
}

/// Lines that are neither empty nor comments, attributes or tests.
fn code(folder: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            lines.extend(code(&path));
            continue;
        }
        let text = fs::read_to_string(&path).expect("a source file");
        let (code, _) = text.split_once("#[cfg(test)]").unwrap_or((&text, ""));
        let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//") && !line.starts_with("#[");
        lines.extend(code.lines().map(str::trim).filter(is_code).map(String::from));
    }
    lines
}
