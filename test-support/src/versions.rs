//! Finds the installed servers: the default server, those in the subfolders of `FLOTA_SERVERS`, and those in `PATH`.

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

/// An installed server.
#[derive(Debug)]
pub struct Version {
    /// The output of `--version`, up to the number.
    pub name: String,
    /// The executable.
    pub program: PathBuf,
}

/// One server of each installed version. The default server comes first.
pub fn installed() -> &'static [Version] {
    static INSTALLED: LazyLock<Vec<Version>> = LazyLock::new(|| {
        let folders = std::env::var_os("FLOTA_SERVERS").and_then(|root| std::fs::read_dir(root).ok());
        let mut folders: Vec<_> =
            folders.into_iter().flatten().map(|entry| entry.unwrap().path().join("bin")).collect();
        folders.sort();
        // A bare name is looked up in `PATH`.
        folders.push(PathBuf::new());
        let programs =
            folders.iter().flat_map(|folder| ["redis-server", "valkey-server"].map(|name| folder.join(name)));
        let mut found: Vec<Version> = Vec::new();
        for version in std::iter::once(default_program().into()).chain(programs).filter_map(version_of) {
            if found.iter().all(|known| known.name != version.name) {
                found.push(version);
            }
        }
        found
    });
    &INSTALLED
}

/// The names of the supported servers that are not installed.
pub fn missing() -> Vec<&'static str> {
    let is_installed = |prefix| installed().iter().any(|version| version.name.starts_with(prefix));
    SUPPORTED.into_iter().filter(|(_, prefix)| !is_installed(*prefix)).map(|(name, _)| name).collect()
}

/// The server of most tests: `FLOTA_REDIS_SERVER`, or else `redis-server`.
pub(crate) fn default_program() -> String {
    std::env::var("FLOTA_REDIS_SERVER").unwrap_or_else(|_| "redis-server".into())
}

fn version_of(program: PathBuf) -> Option<Version> {
    let output = String::from_utf8(Command::new(&program).arg("--version").output().ok()?.stdout).ok()?;
    Some(Version { name: output.split_once(" sha=")?.0.into(), program })
}
