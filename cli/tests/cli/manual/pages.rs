//! Every page is part of the book, and every page that a program names exists.

use super::{Names, assert_lists, captures, files, pages, read, repository};

/// The pages that the messages, help and API docs of released programs name.
const RELEASED: [&str; 13] = [
    "architecture",
    "broadcast-backends",
    "broker-image",
    "diagnostics",
    "doctor",
    "embedding",
    "health",
    "kubernetes",
    "metrics",
    "monitoring",
    "performance",
    "tracing",
    "wire",
];

#[test]
fn the_summary_lists_every_page() {
    let mut pages = Names::from_iter(files("docs", ".md").iter().map(|page| page["docs/".len()..].to_string()));
    pages.remove("SUMMARY.md");
    assert_lists("docs/SUMMARY.md", &captures(r"\]\((.+)\)", &read("docs/SUMMARY.md")), &pages, &pages);
}

#[test]
fn the_rust_examples_of_every_page_are_compiled() {
    let compiled = captures(r#""\.\./\.\./([\w/-]+\.md)""#, &read("examples/src/lib.rs"));
    for page in pages() {
        let text = read(&page);
        assert!(compiled.contains(&page) || !text.contains("```rust"), "examples/src/lib.rs omits {page}");
        assert!(!text.contains("```rust,ignore"), "{page} has an example that is not compiled");
    }
}

#[test]
fn every_page_that_a_program_names_exists() {
    let folders = ["benches/src", "broadcast/src", "cli/src", "core/src", "deploy", "runtime-tokio/src", "sim/src"];
    let programs = folders.iter().flat_map(|folder| [".rs", ".sh", ".yaml"].map(|suffix| files(folder, suffix)));
    let mut named: Names = programs.flatten().flat_map(|file| captures(r"docs/([\w/-]+)\.md", &read(&file))).collect();
    named.extend(RELEASED.map(String::from));
    named.retain(|page| !repository().join(format!("docs/{page}.md")).exists());
    assert!(named.is_empty(), "these pages are missing: {named:?}");
    assert!(read("docs/broker-image.md").contains("\n## Base images\n"), "the entrypoint names this section");
}
