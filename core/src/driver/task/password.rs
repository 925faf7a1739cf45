//! Reads the fleet's password from a file, and again while a broker rejects it.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use crate::config::{ConfigError, Credentials};
use crate::diagnostic::Diagnostic;
use crate::driver::secret_file::SecretFile;
use crate::engine::Engine;
use crate::options::Options;
use crate::time::{Mono, Now};

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PasswordFile {
    user: String,
    file: SecretFile,
    /// The longest wait between two attempts to log in. The file may be updated at any time in between.
    backoff_cap: Duration,
    watch: Option<Watch>,
    failure_reported: bool,
}

struct Watch {
    next: Mono,
    until: Mono,
}

impl PasswordFile {
    /// Reads the file that `options` name, if any, and puts its password into them.
    pub(crate) fn open(options: &mut Options) -> Result<Option<Box<Self>>, ConfigError> {
        let Some((user, path)) = options.settings().connection.password_file.clone() else { return Ok(None) };
        let (file, backoff_cap) = (SecretFile::open("password_file", &path)?, options.config().timing.backoff_cap);
        let this = Self { user, file, backoff_cap, watch: None, failure_reported: false };
        options.config_mut().credentials = Some(this.credentials()?);
        Ok(Some(Box::new(this)))
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.watch.as_ref().map(|watch| watch.next)
    }

    /// Returns the new credentials if the file has changed. The engine already has them; drain its outputs afterwards.
    pub(crate) fn poll(&mut self, engine: &mut Engine, now: Now) -> Option<Arc<Credentials>> {
        if engine.take_auth_failure() {
            self.watch = Some(Watch { next: now.mono, until: now.mono + self.backoff_cap });
        }
        let until = self.watch.take_if(|watch| watch.next <= now.mono)?.until;
        self.watch = (now.mono < until).then(|| Watch { next: now.mono + INTERVAL, until });
        match self.file.reload().and_then(|changed| changed.then(|| self.credentials()).transpose()) {
            Ok(credentials) => {
                self.failure_reported = false;
                let credentials = credentials?;
                engine.set_credentials(now, Some(credentials.clone()));
                engine.report(Diagnostic::info("password_reloaded", "the password file has changed; logging in again"));
                Some(credentials)
            }
            Err(error) => {
                if !core::mem::replace(&mut self.failure_reported, true) {
                    let message = format!("keeping the previous password: {}: {}", error.value, error.must);
                    engine.report(Diagnostic::warning("password_reload_failed", message));
                }
                None
            }
        }
    }

    fn credentials(&self) -> Result<Arc<Credentials>, ConfigError> {
        let text = core::str::from_utf8(self.file.contents()).map_err(|_| self.file.error("the file is not UTF-8"))?;
        Ok(Arc::new(Credentials { user: self.user.clone(), password: without_line_end(text).into() }))
    }
}

/// Editors and `echo` add line ends and blank lines. Spaces on the password's own line are kept, because they may belong to it.
pub(crate) fn without_line_end(password: &str) -> &str {
    let password = password.trim_start_matches('\u{feff}');
    let text_end = password.trim_end().len();
    password[text_end..].find(['\r', '\n']).map_or(password, |at| &password[..text_end + at])
}
