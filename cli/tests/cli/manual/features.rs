//! The tables of cargo features.

use super::{assert_lists, captures, column, read};

#[test]
fn each_feature_table_lists_the_features_of_its_crate() {
    for (folder, places) in [
        ("broadcast", &["broadcast/README.md"][..]),
        ("cli", &["cli/README.md"]),
        ("core", &["core/src/lib.rs"]),
        ("runtime-async-std", &["runtime-async-std/src/lib.rs", "docs/configuration.md"]),
        ("runtime-tokio", &["runtime-tokio/src/lib.rs", "docs/configuration.md"]),
        ("model", &["model/README.md", "model/src/lib.rs"]),
        ("sim", &["sim/README.md", "sim/src/lib.rs"]),
    ] {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        let section = manifest.split("\n[").find(|section| section.starts_with("features]")).unwrap();
        let mut features = captures(r"(?m)^([\w-]+) = ", section);
        features.remove("default");
        for place in places {
            assert_lists(place, &column(&read(place), "feature"), &features, &features);
        }
    }
}
