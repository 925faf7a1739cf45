//! Finds a broker's file in a folder of password files.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::SETTING;
use crate::config::{ConfigError, Endpoint};

/// The files that may hold one broker's password, in order of preference.
pub(super) struct BrokerFiles {
    folder: PathBuf,
    paths: Vec<PathBuf>,
}

impl BrokerFiles {
    /// The files of `address`, then those of the `name` that stands for it.
    pub(super) fn new(folder: &Path, address: &Endpoint, name: &Endpoint) -> Self {
        let names = [address].into_iter().chain((name != address).then_some(name)).flat_map(file_names);
        Self { folder: folder.into(), paths: names.map(|name| folder.join(name)).collect() }
    }

    /// The first file that exists. Links are followed, because Kubernetes replaces a Secret's files through them.
    pub(super) fn find(&self) -> Result<&Path, ConfigError> {
        let error = |path: &Path, problem| ConfigError::new(SETTING, &path.display().to_string(), problem);
        for path in &self.paths {
            match path.metadata() {
                Err(missing) if missing.kind() == ErrorKind::NotFound => {}
                // Opening a pipe would block the connections to all brokers.
                Ok(metadata) if !metadata.is_file() => return Err(error(path, "this is not a regular file")),
                _ => return Ok(path),
            }
        }
        if self.paths.is_empty() {
            return Err(error(&self.folder, "the broker's host name is not a valid file name"));
        }
        let paths: Vec<_> = self.paths.iter().map(|path| path.display().to_string()).collect();
        Err(ConfigError::new(SETTING, &paths.join(" or "), "the file does not exist"))
    }
}

/// `HOST_PORT` and `HOST`. A host name can come from the network, so one that could leave the folder or select a hidden file
/// has no files.
fn file_names(address: &Endpoint) -> Vec<String> {
    let host = match address {
        // Neither Windows nor the keys of a Kubernetes Secret allow a colon.
        Endpoint::Ip(address) => address.ip().to_canonical().to_string().replace(':', "-"),
        Endpoint::Name(host, _) => host.to_string(),
    };
    let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'));
    if !is_plain || host.is_empty() || host.starts_with('.') {
        return Vec::new();
    }
    // The file `a_6379` belongs to the host `a`.
    let ends_in_port = host.rsplit_once('_').is_some_and(|(_, end)| end.parse::<u16>().is_ok());
    [format!("{host}_{}", address.port())].into_iter().chain((!ends_in_port).then_some(host)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_valid_keys_of_a_kubernetes_secret() {
        let names = |address: &str| file_names(&address.parse().unwrap());
        assert_eq!(names("10.0.0.5:6379"), ["10.0.0.5_6379", "10.0.0.5"]);
        assert_eq!(names("[::ffff:10.0.0.5]:6379"), ["10.0.0.5_6379", "10.0.0.5"]);
        assert_eq!(names("[2001:DB8:0::7]:6380"), ["2001-db8--7_6380", "2001-db8--7"]);
        assert_eq!(names("cache-1.example.com:6379"), ["cache-1.example.com_6379", "cache-1.example.com"]);
        assert_eq!(names("cache_6379:1"), ["cache_6379_1"]);
    }

    #[test]
    fn no_host_name_selects_a_hidden_file_or_one_outside_the_folder() {
        for host in ["", ".", "..", "..data", "../secret", "a/../../secret", "/secret", "a\\b", "C:secret", "a\0"] {
            let address = Endpoint::Name(host.into(), 6379);
            let error = BrokerFiles::new(Path::new("tokens"), &address, &address).find().unwrap_err();
            assert_eq!(error.must, "the broker's host name is not a valid file name", "{host}");
        }
    }
}
