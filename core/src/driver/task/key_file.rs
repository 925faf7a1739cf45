//! Reads the keys for announcements from a file, and again when the file changes.

use alloc::boxed::Box;
use alloc::format;
use core::time::Duration;
use std::path::Path;

use crate::announce::Keys;
use crate::config::ConfigError;
use crate::diagnostic::Diagnostic;
use crate::driver::secret_file::SecretFile;
use crate::engine::Engine;
use crate::options::{KeySource, Options};
use crate::time::Mono;

const SETTING: &str = "announce_key_file";
const INTERVAL: Duration = Duration::from_secs(1);
/// A missing file whose name has this many hexadecimal digits in a row is probably a key.
const KEY_DIGITS_MIN: usize = 32;

impl Keys {
    /// Reads a key file once. [`Keys::parse`] describes the format.
    ///
    /// # Errors
    ///
    /// The file cannot be read or is invalid. The error names the file and the line, and contains no key material.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        parse(&open(path.as_ref())?)
    }
}

pub(super) struct KeyFile {
    file: SecretFile,
    next: Mono,
    /// The problem that was last reported, until the file is valid again.
    problem: Option<ConfigError>,
}

impl KeyFile {
    /// Reads the file that `options` name, if any, and puts its keys into them.
    pub(super) fn open(options: &mut Options) -> Result<Option<Box<Self>>, ConfigError> {
        let Some(KeySource::File(path)) = options.key_source() else { return Ok(None) };
        let file = open(path)?;
        options.settings_mut().announce_keys = Some(KeySource::Keys(parse(&file)?));
        Ok(Some(Box::new(Self { file, next: Mono::default(), problem: None })))
    }

    /// Gives the engine the new keys if the file has changed. This needs no timer: keys matter only when a datagram or a roster
    /// arrives or an announcement is due, and each wakes the driver.
    pub(super) fn poll(&mut self, engine: &mut Engine, now: Mono) {
        if now < self.next {
            return;
        }
        self.next = now + INTERVAL;
        let reloaded = self.file.reload();
        if reloaded == Ok(false) && self.problem.is_none() {
            return;
        }
        match reloaded.and_then(|_| parse(&self.file)) {
            Ok(keys) => {
                let message = format!("reloaded the announcement key file: {} key(s)", keys.count());
                engine.set_announce_keys(keys);
                engine.report(match self.problem.take() {
                    Some(_) => Diagnostic::warning("announce_keys_reloaded", message),
                    None => Diagnostic::info("announce_keys_reloaded", message),
                });
            }
            Err(error) if self.problem.as_ref() == Some(&error) => {}
            Err(error) => {
                let message = format!("keeping the previous announcement keys: {}: {}", error.value, error.must);
                engine.report(Diagnostic::warning("announce_keys_reload_failed", message));
                self.problem = Some(error);
            }
        }
    }
}

fn open(path: &Path) -> Result<SecretFile, ConfigError> {
    let text = path.to_string_lossy();
    let is_key = !text.contains(['/', '\\'])
        && text.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= KEY_DIGITS_MIN);
    if is_key && !path.exists() {
        return Err(ConfigError::new(SETTING, "", "expected the path of a file, not the key itself"));
    }
    SecretFile::open(SETTING, path)
}

fn parse(file: &SecretFile) -> Result<Keys, ConfigError> {
    Keys::parse(file.contents()).map_err(|why| {
        let error = file.error(why.problem());
        match why.line() {
            Some(line) => ConfigError { value: format!("{}, line {line}", error.value), ..error },
            None => error,
        }
    })
}
