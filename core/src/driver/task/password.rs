//! Keeps the fleet's credentials up to date, from a password file or the application's callback.

mod schedule;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;
use core::task::{Context, Poll};
use core::time::Duration;
use std::panic::catch_unwind;
use std::sync::{Mutex, PoisonError};

use self::schedule::Schedule;
use crate::config::{ConfigError, Credentials, Endpoint};
use crate::diagnostic::Diagnostic;
use crate::diagnostic::remedy::CALLBACK_FAILED;
use crate::driver::secret_file::SecretFile;
use crate::engine::{DialStage, Engine};
use crate::id::ConnId;
use crate::options::{Callback, CredentialsSource, Options, PendingCredentials};
use crate::output::{Closed, ClosedReason};
use crate::time::{Mono, Now};

const FILE_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter than the engine's limit for a dial that waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Password {
    source: Source,
    schedule: Schedule,
    /// `None` until the first call has succeeded.
    current: Option<Arc<Credentials>>,
    /// The running call and its deadline. The mutex is never locked: it keeps the driver `Sync`.
    call: Option<(Mutex<PendingCredentials>, Mono)>,
    /// The dials that wait for the first credentials.
    held: Vec<(ConnId, Endpoint)>,
    /// Why the last read has failed.
    failure: Option<String>,
}

enum Source {
    File { user: String, file: SecretFile, read_at: Option<Mono> },
    Callback(Callback),
}

impl Password {
    /// Opens the source that `options` name, if any. A file's password is put into them.
    pub(super) fn open(options: &mut Options) -> Result<Option<Box<Self>>, ConfigError> {
        let (source, every, current) = match options.settings().connection.credentials.clone() {
            None => return Ok(None),
            Some(CredentialsSource::File { user, path }) => {
                let file = SecretFile::open("password_file", &path)?;
                let current = Arc::new(parse(&user, &file)?);
                (Source::File { user, file, read_at: None }, FILE_INTERVAL, Some(current))
            }
            Some(CredentialsSource::Callback { callback, every }) => (Source::Callback(callback), every, None),
        };
        options.config_mut().credentials.clone_from(&current);
        let schedule = Schedule::new(every);
        Ok(Some(Box::new(Self { source, schedule, current, call: None, held: Vec::new(), failure: None })))
    }

    pub(super) fn current(&self) -> Option<&Arc<Credentials>> {
        self.current.as_ref()
    }

    pub(super) fn deadline(&self) -> Mono {
        self.call.as_ref().map_or(self.schedule.next(), |(_, until)| *until)
    }

    /// Reads the file before a dial, and returns whether the dial may start. Without credentials it waits or fails.
    pub(super) fn admits(&mut self, conn: ConnId, to: &Endpoint, engine: &mut Engine, now: Now) -> bool {
        self.read_file(engine, now);
        match (&self.current, &self.failure) {
            (Some(_), _) => return true,
            (None, Some(why)) => {
                engine.handle_closed(now, conn, Closed { reason: ClosedReason::Io, detail: why.clone() })
            }
            (None, None) => {
                engine.handle_dial_stage(now, conn, DialStage::Resolving);
                self.held.push((conn, to.clone()));
            }
        }
        false
    }

    pub(super) fn hang_up(&mut self, conn: ConnId) {
        self.held.retain(|(held, _)| *held != conn);
    }

    /// Reads the credentials if that is due. Returns the dials that have waited for this read.
    pub(super) fn poll(&mut self, engine: &mut Engine, now: Now, cx: &mut Context<'_>) -> Vec<(ConnId, Endpoint)> {
        if engine.take_auth_failure() {
            self.schedule.hurry();
        }
        if self.call.is_none() && now.mono < self.schedule.next() {
            return Vec::new();
        }
        if let Source::Callback(callback) = &self.source {
            let (call, until) = self.call.get_or_insert_with(|| (Mutex::new(callback.call()), now.mono + CALL_TIMEOUT));
            let call = call.get_mut().unwrap_or_else(PoisonError::into_inner);
            let result = match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx))) {
                Ok(Poll::Ready(result)) => result.map_err(|error| error.to_string()),
                Ok(Poll::Pending) if now.mono < *until => return Vec::new(),
                Ok(Poll::Pending) => Err(format!("it did not return within {} s", CALL_TIMEOUT.as_secs())),
                Err(_) => Err("it panicked".into()),
            };
            self.call = None;
            self.on_read(result.map_err(|why| format!("{CALLBACK_FAILED}: {why}")), engine, now);
        } else {
            self.read_file(engine, now);
        }
        self.held.iter().for_each(|(conn, _)| engine.handle_dial_stage(now, *conn, DialStage::Connecting));
        core::mem::take(&mut self.held)
    }

    fn read_file(&mut self, engine: &mut Engine, now: Now) {
        let Source::File { user, file, read_at } = &mut self.source else { return };
        if read_at.replace(now.mono) == Some(now.mono) {
            return;
        }
        let had_password = self.current.as_ref().is_some_and(|current| !current.password.is_empty());
        let result = match file.reload().and_then(|has_changed| Ok((parse(user, file)?, has_changed))) {
            Ok((new, _)) if !had_password || !new.password.is_empty() => Ok(new),
            // `command > file` empties the file while the command runs.
            Ok((_, true)) => return self.schedule.on_read(now.mono),
            Ok((_, false)) => Err(file.error("the file is empty")),
            Err(error) => Err(error),
        };
        self.on_read(result.map_err(|error| format!("{}: {}", error.value, error.must)), engine, now);
    }

    fn on_read(&mut self, result: Result<Credentials, String>, engine: &mut Engine, now: Now) {
        self.schedule.on_read(now.mono);
        let had_failed = self.failure.take().is_some();
        match result {
            Ok(new) if self.current.as_deref() == Some(&new) => {}
            Ok(new) => {
                if self.current.replace(Arc::new(new)).is_some() {
                    engine.report(Diagnostic::info("password_reloaded", "the password has changed; logging in again"));
                }
                engine.set_credentials(now, self.current.clone());
            }
            Err(why) => {
                if !had_failed {
                    let effect = if self.current.is_some() { "keeping the previous password" } else { "cannot log in" };
                    engine.report(Diagnostic::warning("password_reload_failed", format!("{effect}: {why}")));
                }
                self.failure = Some(why);
                self.schedule.hurry();
            }
        }
    }
}

fn parse(user: &str, file: &SecretFile) -> Result<Credentials, ConfigError> {
    let text = core::str::from_utf8(file.contents()).map_err(|_| file.error("the file is not UTF-8"))?;
    Ok(Credentials { user: user.into(), password: without_line_end(text).into() })
}

/// Editors and `echo` add line ends and blank lines. Spaces on the password's own line are kept, because they may belong to it.
pub(crate) fn without_line_end(password: &str) -> &str {
    let password = password.trim_start_matches('\u{feff}');
    let text_end = password.trim_end().len();
    password[text_end..].find(['\r', '\n']).map_or(password, |at| &password[..text_end + at])
}
