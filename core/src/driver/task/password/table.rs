//! Decides which credentials a dial needs: those of the fleet, or those of its broker.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::Context;

use super::{BrokerFiles, FILE_INTERVAL, Password, Provider, SETTING, parse};
use crate::config::{ConfigError, Credentials, Endpoint};
use crate::driver::secret_file::SecretFile;
use crate::engine::Engine;
use crate::id::ConnId;
use crate::options::{CredentialsSource, Options};
use crate::time::{Mono, Now};

pub(crate) struct Passwords {
    source: CredentialsSource,
    /// The credentials of all brokers, unless each has its own.
    fleet: Option<Password>,
    /// An entry begins with the first dial of its address.
    brokers: BTreeMap<Endpoint, Password>,
    /// The brokers of the configuration. A host name needs its credentials even after its addresses have replaced it.
    configured: Vec<Endpoint>,
    replica_of: Option<Endpoint>,
}

impl Passwords {
    /// Opens the source that `options` name, if any. A single file's password is put into them.
    pub(crate) fn open(options: &mut Options) -> Result<Option<Box<Self>>, ConfigError> {
        let connection = &options.settings().connection;
        let (Some(source), replica_of) = (connection.credentials.clone(), connection.replica_of.clone()) else {
            return Ok(None);
        };
        let fleet = match &source {
            CredentialsSource::File { user, path } if !path.is_dir() => {
                let file = SecretFile::open(SETTING, path)?;
                let current = Some(Arc::new(parse(user, &file)?));
                let source = Provider::File { user: user.clone(), file, folder: None, read_at: None };
                Some(Password { current, ..Password::new(source, FILE_INTERVAL, None) })
            }
            CredentialsSource::Callback { callback, every } => {
                Some(Password::new(Provider::Callback(callback.clone()), *every, None))
            }
            CredentialsSource::File { .. } | CredentialsSource::BrokerCallback { .. } => None,
        };
        options.config_mut().credentials = fleet.as_ref().and_then(|fleet| fleet.current.clone());
        let configured = options.config().brokers.clone();
        Ok(Some(Box::new(Self { source, fleet, brokers: BTreeMap::new(), configured, replica_of })))
    }

    /// The credentials for the servers behind a host name, if they are known.
    pub(crate) fn of(&self, name: &Endpoint) -> Option<&Arc<Credentials>> {
        self.fleet.as_ref().or_else(|| self.brokers.get(name))?.current.as_ref()
    }

    /// Whether the lookups of a host name must wait, because counting its servers needs credentials that are not known yet.
    pub(crate) fn are_missing_for(&self, name: &Endpoint) -> bool {
        self.fleet.as_ref().or_else(|| self.brokers.get(name)).is_some_and(|password| password.current.is_none())
    }

    pub(crate) fn deadline(&self) -> Option<Mono> {
        self.fleet.iter().chain(self.brokers.values()).map(Password::deadline).min()
    }

    /// Returns whether a dial may start. Without credentials it waits or fails.
    pub(crate) fn admits(&mut self, conn: ConnId, to: &Endpoint, engine: &mut Engine, now: Now) -> bool {
        if let Some(fleet) = &mut self.fleet {
            return fleet.admits(conn, to, engine, now);
        }
        if engine.access_of(to).has_own_login() {
            return true;
        }
        let name = self.replica_of.as_ref().unwrap_or_else(|| engine.configured_as(to));
        let password = self.brokers.entry(to.clone()).or_insert_with(|| of_broker(&self.source, to, name));
        password.admits(conn, to, engine, now)
    }

    pub(crate) fn hang_up(&mut self, conn: ConnId) {
        for password in self.fleet.iter_mut().chain(self.brokers.values_mut()) {
            password.held.retain(|(held, _)| *held != conn);
        }
    }

    /// Reads the credentials that are due. Returns the dials that have waited for them.
    pub(crate) fn poll(&mut self, engine: &mut Engine, now: Now, cx: &mut Context<'_>) -> Vec<(ConnId, Endpoint)> {
        if engine.take_auth_failure() {
            self.fleet.iter_mut().for_each(|fleet| fleet.schedule.hurry());
            for (address, password) in &mut self.brokers {
                // An address without a broker belongs to a visit, which may be the one that was refused.
                if engine.take_auth_failure_of(address).unwrap_or(true) {
                    password.schedule.hurry();
                }
            }
        }
        // Credentials that nothing uses are dropped instead of being read again.
        self.brokers.retain(|address, password| {
            now.mono < password.deadline()
                || !password.held.is_empty()
                || self.configured.contains(address)
                || engine.has_link_to(address)
        });
        let passwords = self.fleet.iter_mut().chain(self.brokers.values_mut());
        passwords.flat_map(|password| password.poll(engine, now, cx)).collect()
    }
}

/// `name` is `address`, or the configured broker or bootstrap address that stands for it.
fn of_broker(source: &CredentialsSource, address: &Endpoint, name: &Endpoint) -> Password {
    let (source, every) = match source {
        CredentialsSource::File { user, path } => {
            let (file, folder) = (SecretFile::unread(SETTING, path), Some(BrokerFiles::new(path, address, name)));
            (Provider::File { user: user.clone(), file, folder, read_at: None }, FILE_INTERVAL)
        }
        CredentialsSource::BrokerCallback { callback, every } => {
            (Provider::Callback(callback.for_broker(name.clone())), *every)
        }
        CredentialsSource::Callback { callback, every } => (Provider::Callback(callback.clone()), *every),
    };
    Password::new(source, every, Some(address.clone()))
}
