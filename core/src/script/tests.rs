#[cfg(not(loom))]
mod twins;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use std::path::{Path, PathBuf};
use std::{env, fs};

use sha1::{Digest, Sha1};

use super::{Lua, Script};

#[test]
fn digests_match_the_scripts() {
    let line = |row: &Lua| {
        let hex: String = Sha1::digest(row.text()).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("    \"{hex}\", // {row:?}\n")
    };
    let path = source_folder().join("script/digests.rs");
    let stored = fs::read_to_string(&path).unwrap();
    let (head, _) = stored.split_once("&[\n").unwrap();
    let expected = format!("{head}&[\n{}];\n", Lua::ALL.iter().map(line).collect::<String>());
    if stored != expected {
        assert!(env::var_os("FLOTA_BLESS").is_some(), "a script has changed; run `.ci/quick scripts`");
        fs::write(path, expected).unwrap();
    }
}

#[test]
fn each_variant_of_script_has_the_row_of_its_name() {
    for script in Script::ALL {
        assert_eq!(Lua::from(script).name(), format!("{script:?}"));
    }
}

#[test]
fn a_row_is_recognised_by_its_text_and_by_its_digest() {
    for row in Lua::ALL {
        assert_eq!(Lua::run_by(&["EVAL".into(), row.text().into()]), Some(*row));
        assert_eq!(Lua::run_by(&["EVALSHA".into(), row.sha1().into()]), Some(*row));
        assert_eq!(Lua::run_by(&["GET".into(), row.sha1().into()]), None);
    }
    assert_eq!(Lua::run_by(&["EVAL".into(), "return 1".into()]), None);
    assert_eq!(Lua::run_by(&["EVAL".into()]), None);
}

#[test]
fn every_lua_file_belongs_to_a_row() {
    let used: BTreeSet<_> =
        Lua::ALL.iter().flat_map(|row| row.files()).map(|file| source_folder().join(file)).collect();
    let found = BTreeSet::from_iter(files(&source_folder(), "lua"));
    let unused: Vec<_> = found.symmetric_difference(&used).collect();
    assert!(unused.is_empty(), "add a row to script/catalogue.rs, or delete {unused:?}");
}

#[test]
fn only_the_catalogue_includes_a_lua_file() {
    let includes = |path: &PathBuf| fs::read_to_string(path).unwrap().contains(".lua\")");
    let including: Vec<_> = files(&source_folder(), "rs").into_iter().filter(includes).collect();
    assert_eq!(including, [source_folder().join("script/catalogue.rs")]);
}

fn source_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn files(path: &Path, extension: &str) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path(), extension)).collect(),
        Err(_) => Vec::from_iter(path.extension().is_some_and(|of| of == extension).then(|| path.into())),
    }
}
