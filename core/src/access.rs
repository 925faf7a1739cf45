//! Per-broker connection settings, which come from broker URLs.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use crate::config::{Credentials, Endpoint};

/// How to log in to one broker. The default uses the fleet's credentials and database 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    login: Login,
    database: u32,
}

/// The user information of a URL.
#[derive(Clone, Default, PartialEq, Eq)]
#[cfg_attr(not(feature = "std"), allow(dead_code, reason = "URLs need std"))]
pub(crate) enum Login {
    #[default]
    Fleet,
    /// `USER:PASSWORD@` or `:PASSWORD@`.
    Own(Arc<Credentials>),
    /// `WORD@`: a user name if the fleet has a password, otherwise a password, as `redis-cli` reads it.
    Word(Arc<str>),
}

impl core::fmt::Debug for Login {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(if *self == Self::Fleet { "Fleet" } else { "Own(..)" })
    }
}

impl Access {
    #[cfg(feature = "std")]
    pub(crate) fn new(login: Login, database: u32) -> Self {
        Self { login, database }
    }

    #[cfg(feature = "std")]
    pub(crate) fn with_database(self, database: u32) -> Self {
        Self { database, ..self }
    }

    pub(crate) fn database(&self) -> u32 {
        self.database
    }

    /// Whether the URL has a user and a password, so that no other credentials apply.
    #[cfg(feature = "std")]
    pub(crate) fn has_own_login(&self) -> bool {
        matches!(self.login, Login::Own(_))
    }

    /// The credentials to send, given those of the fleet.
    pub(crate) fn credentials(&self, fleet: Option<&Arc<Credentials>>) -> Option<Arc<Credentials>> {
        let (user, password) = match (&self.login, fleet) {
            (Login::Fleet, _) => return fleet.cloned(),
            (Login::Own(own), _) => return Some(own.clone()),
            (Login::Word(user), Some(fleet)) => (&**user, fleet.password.as_str()),
            (Login::Word(password), None) => ("", &**password),
        };
        Some(Arc::new(Credentials { user: user.into(), password: password.into() }))
    }
}

/// The settings of configured brokers. A broker that is only announced never has an entry, so it never receives another
/// broker's password.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessTable(BTreeMap<Endpoint, Access>);

impl AccessTable {
    pub(crate) fn get(&self, broker: &Endpoint) -> Option<&Access> {
        self.0.get(broker)
    }

    #[cfg(feature = "std")]
    pub(crate) fn insert(&mut self, broker: Endpoint, access: Access) {
        self.0.insert(broker, access);
    }

    /// Keeps the meaning of each [`Login::Word`] when the fleet gets its password from a URL.
    #[cfg(feature = "std")]
    pub(crate) fn treat_words_as_passwords(&mut self) {
        for access in self.0.values_mut() {
            access.login = access.credentials(None).map_or(Login::Fleet, Login::Own);
        }
    }
}
