//! Files that hold passwords, certificates and keys.
//!
//! Each may be in UTF-8, or in UTF-16 with a byte order mark.

use alloc::string::ToString;
use alloc::vec::Vec;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::sockets::out_of_descriptors;
use crate::config::ConfigError;
use crate::text::Decoder;
use crate::tls::is_contents;

/// A bundle of all public root certificates has about 250 KiB.
const LIMIT: u64 = 4 << 20;

pub(super) const NO_DESCRIPTOR: &str = "this process is out of file descriptors; raise its limit (`ulimit -n`)";

/// A file and its contents as last read.
#[derive(Clone)]
pub(super) struct SecretFile {
    setting: &'static str,
    path: PathBuf,
    contents: Vec<u8>,
}

impl SecretFile {
    /// Reads the file. Errors name `setting` and the path.
    pub(super) fn open(setting: &'static str, path: &Path) -> Result<Self, ConfigError> {
        if is_contents(path) {
            return Err(ConfigError::new(setting, "", "expected the path of a file, not its contents"));
        }
        let mut file = Self::unread(setting, path);
        file.contents = file.read()?;
        Ok(file)
    }

    /// A file that counts as empty until it is read.
    pub(super) fn unread(setting: &'static str, path: &Path) -> Self {
        Self { setting, path: path.into(), contents: Vec::new() }
    }

    /// Reads the file at `path` in place of this one, and returns whether the contents differ.
    pub(super) fn reload_from(&mut self, path: &Path) -> Result<bool, ConfigError> {
        let new = Self::open(self.setting, path)?;
        Ok(core::mem::replace(self, new).contents != self.contents)
    }

    /// Reads the file again and returns whether it has changed. A pipe, such as `<(command)`, can be read only once.
    pub(super) fn reload(&mut self) -> Result<bool, ConfigError> {
        if self.path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(false);
        }
        let contents = match self.read() {
            // The file is not at fault, and the caller reads it again later.
            Err(error) if error.must == NO_DESCRIPTOR => return Ok(false),
            read => read?,
        };
        Ok(core::mem::replace(&mut self.contents, contents) != self.contents)
    }

    /// The contents, converted to UTF-8 if the file has a byte order mark.
    pub(super) fn contents(&self) -> &[u8] {
        &self.contents
    }

    pub(super) fn error(&self, problem: &'static str) -> ConfigError {
        ConfigError::new(self.setting, &self.path.display().to_string(), problem)
    }

    fn read(&self) -> Result<Vec<u8>, ConfigError> {
        let mut contents = Vec::new();
        let file = File::open(&self.path).map(|file| Decoder::new(BufReader::new(file)));
        match file.and_then(|text| text.take(LIMIT + 1).read_to_end(&mut contents)) {
            Ok(length) if length as u64 > LIMIT => Err(self.error("the file is larger than 4 MiB")),
            Ok(_) => Ok(contents),
            Err(error) => Err(self.error(match error.kind() {
                io::ErrorKind::NotFound => "the file does not exist",
                io::ErrorKind::PermissionDenied => "permission to read the file is denied",
                io::ErrorKind::InvalidData => "the file does not match its byte order mark; save it as UTF-8",
                io::ErrorKind::IsADirectory => "this is a directory",
                _ if out_of_descriptors(&error).is_some() => NO_DESCRIPTOR,
                _ => "the file cannot be read",
            })),
        }
    }
}

/// Editors and `echo` add line ends and blank lines. Spaces on the password's own line are kept, because they may belong to it.
pub(crate) fn without_line_end(password: &str) -> &str {
    let password = password.trim_start_matches('\u{feff}');
    let text_end = password.trim_end().len();
    password[text_end..].find(['\r', '\n']).map_or(password, |at| &password[..text_end + at])
}
