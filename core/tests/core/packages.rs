//! Each published crate is complete on its own. `.ci/run package` also builds the packages.

use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn published_crates_have_licenses_a_readme_and_docs_rs_metadata() {
    for folder in published_crates() {
        for license in ["LICENSE-MIT", "LICENSE-APACHE"] {
            let copy = folder.join(license);
            assert!(read(&copy) == read(&folder.join("..").join(license)), "{} differs", copy.display());
        }
        let readme = read(&folder.join("README.md"));
        assert!(!readme.contains("](../"), "the README of {} links outside the package", folder.display());
        assert!(read(&folder.join("Cargo.toml")).contains("[package.metadata.docs.rs]"), "{}", folder.display());
    }
}

#[test]
fn published_crates_include_no_file_from_outside() {
    let mut checked = 0;
    for folder in published_crates() {
        for source in rust_files(&folder.join("src")) {
            let text = read(&source);
            let marks = ["include_str!(\"", "include_bytes!(\"", "include!(\"", "#[path = \""];
            for path in marks.iter().flat_map(|mark| text.split(mark).skip(1)).filter_map(|rest| rest.split('"').next())
            {
                let included = source.with_file_name(path).canonicalize().expect("an included file");
                assert!(included.starts_with(&folder), "{} includes {path}", source.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "the Lua scripts of the core should have been found");
}

fn published_crates() -> Vec<PathBuf> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the workspace");
    let is_published = |folder: &PathBuf| {
        fs::read_to_string(folder.join("Cargo.toml")).is_ok_and(|manifest| !manifest.contains("publish = false"))
    };
    let crates: Vec<PathBuf> = entries(&workspace).into_iter().filter(is_published).collect();
    assert_eq!(crates.len(), 7, "{crates:?}");
    crates
}

fn rust_files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        entries(path).iter().flat_map(|entry| rust_files(entry)).collect()
    } else {
        path.extension().filter(|extension| *extension == "rs").map(|_| path.into()).into_iter().collect()
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("a directory entry").path()).collect()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
