//! The supported server versions that are installed: in the subfolders of `FLOTA_SERVERS`, or the default server.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

/// Each supported server, and how its `--version` begins.
const SUPPORTED: [(&str, &str); 4] = [
    ("Redis 6.2", "Redis server v=6.2."),
    ("Redis 7.0", "Redis server v=7.0."),
    ("Redis 8", "Redis server v=8."),
    ("Valkey 9", "Valkey server v=9."),
];

pub(crate) struct Version {
    /// The output of `--version`, up to the number.
    pub(crate) name: String,
    pub(crate) program: PathBuf,
}

/// The default server comes first, whatever its version.
pub(crate) fn installed() -> &'static [Version] {
    static INSTALLED: LazyLock<Vec<Version>> = LazyLock::new(|| {
        let folders = std::env::var_os("FLOTA_SERVERS").and_then(|root| std::fs::read_dir(root).ok());
        let folders = folders.into_iter().flatten().map(|entry| entry.unwrap().path());
        let programs =
            folders.flat_map(|folder| ["bin/redis-server", "bin/valkey-server"].map(|name| folder.join(name)));
        let mut found: Vec<Version> = Vec::new();
        for version in std::iter::once(super::program().into()).chain(programs).filter_map(version_of) {
            if found.iter().all(|known| known.name != version.name) {
                found.push(version);
            }
        }
        found
    });
    &INSTALLED
}

/// The names of the supported servers that are not installed.
pub(crate) fn missing() -> Vec<&'static str> {
    let is_installed = |prefix| installed().iter().any(|version| version.name.starts_with(prefix));
    SUPPORTED.into_iter().filter(|(_, prefix)| !is_installed(*prefix)).map(|(name, _)| name).collect()
}

fn version_of(program: PathBuf) -> Option<Version> {
    let output =
        String::from_utf8(super::exclusively(|| Command::new(&program).arg("--version").output()).ok()?.stdout).ok()?;
    Some(Version { name: output.split_once(" sha=")?.0.into(), program })
}
