//! Keeps the credentials of the fleet or of each broker up to date, from password files or the application's callback.

mod folder;
mod schedule;
mod table;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;
use core::task::{Context, Poll};
use core::time::Duration;
use std::panic::catch_unwind;
use std::sync::{Mutex, PoisonError};

use self::folder::BrokerFiles;
use self::schedule::Schedule;
pub(super) use self::table::Passwords;
use crate::config::{ConfigError, Credentials, Endpoint};
use crate::diagnostic::Diagnostic;
use crate::diagnostic::remedy::{CALLBACK_FAILED, NO_PASSWORD_FILE};
use crate::driver::secret_file::{SecretFile, without_line_end};
use crate::engine::{DialStage, Engine};
use crate::id::ConnId;
use crate::options::{Callback, PendingCredentials};
use crate::output::{Closed, ClosedReason};
use crate::time::{Mono, Now};

const SETTING: &str = "password_file";
const FILE_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter than the engine's limit for a dial that waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// One set of credentials, and when to read it again.
struct Password {
    source: Provider,
    /// The address that the credentials are for. `None` for those of the whole fleet.
    broker: Option<Endpoint>,
    schedule: Schedule,
    /// `None` until the first read has succeeded.
    current: Option<Arc<Credentials>>,
    /// The running call and its deadline. The mutex is never locked: it keeps the driver `Sync`.
    call: Option<(Mutex<PendingCredentials>, Mono)>,
    /// The dials that wait for the first credentials.
    held: Vec<(ConnId, Endpoint)>,
    /// Why the last read has failed.
    failure: Option<String>,
}

enum Provider {
    File { user: String, file: SecretFile, folder: Option<BrokerFiles>, read_at: Option<Mono> },
    Callback(Callback),
}

impl Password {
    fn new(source: Provider, every: Duration, broker: Option<Endpoint>) -> Self {
        let schedule = Schedule::new(every);
        Self { source, broker, schedule, current: None, call: None, held: Vec::new(), failure: None }
    }

    fn deadline(&self) -> Mono {
        self.call.as_ref().map_or(self.schedule.next(), |(_, until)| *until)
    }

    /// Reads the file before a dial, and returns whether the dial may start. Without credentials it waits or fails.
    fn admits(&mut self, conn: ConnId, to: &Endpoint, engine: &mut Engine, now: Now) -> bool {
        self.read_file(engine, now);
        match (&self.current, &self.failure) {
            (Some(current), _) => {
                // The engine keeps a broker's credentials no longer than the broker or the visit.
                self.broker.iter().for_each(|broker| engine.set_credentials_of(now, broker, current));
                return true;
            }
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

    /// Reads the credentials if that is due. Returns the dials that have waited for this read.
    fn poll(&mut self, engine: &mut Engine, now: Now, cx: &mut Context<'_>) -> Vec<(ConnId, Endpoint)> {
        if self.call.is_none() && now.mono < self.schedule.next() {
            return Vec::new();
        }
        if let Provider::Callback(callback) = &self.source {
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
        let Provider::File { user, file, folder, read_at } = &mut self.source else { return };
        if read_at.replace(now.mono) == Some(now.mono) {
            return;
        }
        let had_password = self.current.as_ref().is_some_and(|current| !current.password.is_empty());
        let reloaded = match folder {
            Some(folder) => folder.find().and_then(|path| file.reload_from(path)),
            None => file.reload(),
        };
        let result = match reloaded.and_then(|has_changed| Ok((parse(user, file)?, has_changed))) {
            Ok((new, _)) if !had_password || !new.password.is_empty() => Ok(new),
            // `command > file` empties the file while the command runs.
            Ok((_, true)) => return self.schedule.on_read(now.mono),
            Ok((_, false)) => Err(file.error("the file is empty")),
            Err(error) => Err(error),
        };
        let what = if folder.is_some() { format!("{NO_PASSWORD_FILE} from ") } else { String::new() };
        self.on_read(result.map_err(|error| format!("{what}{}: {}", error.value, error.must)), engine, now);
    }

    fn on_read(&mut self, result: Result<Credentials, String>, engine: &mut Engine, now: Now) {
        self.schedule.on_read(now.mono);
        let had_failed = self.failure.take().is_some();
        match result {
            Ok(new) if self.current.as_deref() == Some(&new) => {}
            Ok(new) => {
                let new = Arc::new(new);
                if self.current.replace(new.clone()).is_some() {
                    self.report(
                        Diagnostic::info("password_reloaded", "the password has changed; logging in again"),
                        engine,
                    );
                }
                match &self.broker {
                    Some(broker) => engine.set_credentials_of(now, broker, &new),
                    None => engine.set_credentials(now, Some(new)),
                }
            }
            Err(why) => {
                // A broker that has no credentials yet is reported when its dial fails.
                if !had_failed && (self.broker.is_none() || self.current.is_some()) {
                    let effect = if self.current.is_some() { "keeping the previous password" } else { "cannot log in" };
                    self.report(Diagnostic::warning("password_reload_failed", format!("{effect}: {why}")), engine);
                }
                self.failure = Some(why);
                self.schedule.hurry();
            }
        }
    }

    fn report(&self, diagnostic: Diagnostic, engine: &mut Engine) {
        engine.report(diagnostic.with_broker(self.broker.clone()));
    }
}

fn parse(user: &str, file: &SecretFile) -> Result<Credentials, ConfigError> {
    let text = core::str::from_utf8(file.contents()).map_err(|_| file.error("the file is not UTF-8"))?;
    Ok(Credentials { user: user.into(), password: without_line_end(text).into() })
}
